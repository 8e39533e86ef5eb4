// Deterministic backward passes for operators whose CUDA kernels add gradients atomically.
#pragma once
#include <ATen/core/dispatch/Dispatcher.h>

namespace convoy {

// Calls an operator as `callBoxed` does.
using BoxedCall = void (*)(const c10::OperatorHandle&, torch::jit::Stack&);

// How to call `op` so that its gradient has the same bits each time; null if there is no such way,
// or no need. It changes nothing on CPUs, without gradients, or where determinism is off.
//
// worker/network/src/varying.rs warns of the operators that this does not cover.
BoxedCall deterministic_call(const c10::OperatorHandle& op);

}  // namespace convoy
