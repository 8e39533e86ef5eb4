// BatchNorm with an addition and an activation on GPUs, by the kernels of worker/kernels.
#pragma once
#include "normalise.h"

namespace convoy {

// Computes activation(norm(x) + residual), with autograd support. `residual` may be undefined, and
// must be with SiLU. The result is undefined if the kernels are off or don't support the tensors.
at::Tensor gpu_norm(const at::Tensor& x, const at::Tensor& residual, const BatchNorm& layer, Activation activation);

}  // namespace convoy
