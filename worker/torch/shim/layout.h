// Checks and conversions for the tensor layouts that Convoy's own kernels require.
#pragma once
#include <ATen/core/Tensor.h>
#include <c10/core/GradMode.h>

namespace convoy {

// Whether `x` is a dense, non-empty f32 CPU tensor in torch.channels_last format.
inline bool is_channels_last(const at::Tensor& x) {
  return x.device().is_cpu() && x.layout() == at::kStrided && x.scalar_type() == at::kFloat && x.dim() == 4 && x.numel() > 0 &&
         x.is_contiguous(at::MemoryFormat::ChannelsLast);
}

// Whether `values` is a contiguous f32 vector with one value per channel of `x`, on its device.
inline bool is_per_channel(const at::Tensor& values, const at::Tensor& x) {
  return values.device() == x.device() && values.scalar_type() == at::kFloat && values.is_contiguous() && values.dim() == 1 &&
         values.size(0) == x.size(1);
}

// Whether both tensors store their elements in the same order. The stride of a dimension of size 1
// is irrelevant.
inline bool lie_alike(const at::Tensor& one, const at::Tensor& other) {
  for (int64_t axis = 0; axis < one.dim(); ++axis) {
    if (one.size(axis) != 1 && one.stride(axis) != other.stride(axis)) return false;
  }
  return true;
}

// Converts an incoming gradient to channels-last format. It rejects double backward, which would
// give wrong values because the kernels' backward passes are not recorded by autograd.
inline at::Tensor arriving(const at::Tensor& gradient) {
  TORCH_CHECK(!c10::GradMode::is_enabled(), "Convoy's fused CPU layers do not support a second derivative");
  TORCH_CHECK(gradient.scalar_type() == at::kFloat, "expected an f32 gradient, but got ", gradient.scalar_type());
  return gradient.contiguous(at::MemoryFormat::ChannelsLast);
}

}  // namespace convoy
