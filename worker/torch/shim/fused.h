// The calls that worker/training/src/model/fuse.rs puts into a program. Each uses our kernels where
// they take the tensors, and otherwise makes the calls of libtorch that it stands for.
#pragma once
#include <ATen/core/ivalue.h>

#include <vector>

namespace convoy {

// Takes what aten::batch_norm takes, what is added to its result or None, and an Activation.
at::Tensor fused_norm(const std::vector<c10::IValue>& taken);
// Takes what aten::batch_norm takes; a max-pool of 2x2 and a ReLU follow.
at::Tensor fused_norm_pool_relu(const std::vector<c10::IValue>& taken);
// Takes images, weight, bias or None, and one number each for stride, padding, dilation and groups.
at::Tensor fused_convolve(const std::vector<c10::IValue>& taken);

}  // namespace convoy
