// The fused calls that worker/graph-training/src/model/fuse.rs substitutes into a network's list of ATen
// calls. Each uses Convoy's own kernels if they support the tensors, and otherwise makes the
// libtorch calls that it replaced. `taken` holds the arguments.
#pragma once
#include <ATen/core/ivalue.h>

#include <vector>

namespace convoy {

// Takes the arguments of aten::batch_norm, then a residual to add (or None), and an Activation.
at::Tensor fused_norm(const std::vector<c10::IValue>& taken);
// Takes the arguments of aten::batch_norm, and applies a 2x2 max-pool and a ReLU to its result.
at::Tensor fused_norm_pool_relu(const std::vector<c10::IValue>& taken);
// Takes images, weight, bias or None, and one number each for stride, padding, dilation and groups.
at::Tensor fused_convolve(const std::vector<c10::IValue>& taken);

}  // namespace convoy
