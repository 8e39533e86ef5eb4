// Avoids cuDNN's built-in dropout in multi-layer recurrent networks on GPUs.
#pragma once
#include "deterministic.h"

namespace convoy {

// Returns a call that runs `op` one layer at a time, with ordinary dropout between the layers, or
// null unless `op` is an LSTM, a GRU or a plain RNN. The call behaves exactly like `op` on CPUs, or
// where no dropout is applied.
//
// cuDNN's own dropout would be slow here. libtorch rebuilds its state, waiting for the GPU,
// whenever the generator is seeded, and Convoy seeds it for every micro-batch.
BoxedCall recurrent_call(const c10::OperatorHandle& op);

}  // namespace convoy
