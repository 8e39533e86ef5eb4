// Recurrent networks with dropout between their layers, on GPUs.
#pragma once
#include "deterministic.h"

namespace convoy {

// How to call `op` one layer at a time, with plain dropout between the layers; null unless it is an
// LSTM, a GRU or a plain RNN. It changes nothing on CPUs, or where no dropout is applied.
//
// cuDNN's own dropout has a state that libtorch rebuilds after each seeding, waiting for the GPU,
// and every shard is seeded.
BoxedCall recurrent_call(const c10::OperatorHandle& op);

}  // namespace convoy
