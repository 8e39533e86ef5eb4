// Convolutions with one filter for each channel, over the kernels of depthwise_kernels.h.
#include <ATen/ATen.h>
#include <ATen/Parallel.h>

#include <algorithm>

#include "capability.h"
#include "convolution.h"
#include "depthwise_kernels.h"

namespace convoy {
namespace depthwise {

const DepthwiseKernels* kernels() {
#ifdef CONVOY_X86
  if (capability() == Capability::AVX512) return &depthwise_avx512;
  if (capability() == Capability::AVX2) return &depthwise_avx2;
#endif
  return nullptr;
}

DepthwiseShape shape_of(const at::Tensor& x, const at::Tensor& out, const at::Tensor& weight, Geometry geometry) {
  return {x.size(1), x.size(2), x.size(3), out.size(2), out.size(3), weight.size(2), geometry.stride, geometry.padding};
}

// The weight's own memory, as `[side, side, channels]`.
at::Tensor by_taps(const at::Tensor& weight) { return weight.squeeze(1).permute({1, 2, 0}); }

// The stride of a dimension with one value means nothing, so it is not used.
int64_t image_size(const at::Tensor& images) { return images.numel() / images.size(0); }

// Calls `body(image of from, image of to)` for each image.
template <typename Body>
void each_image(const at::Tensor& from, at::Tensor& to, Body body) {
  const float* const source = from.const_data_ptr<float>();
  float* const target = to.mutable_data_ptr<float>();
  at::parallel_for(0, from.size(0), 1, [&](int64_t begin, int64_t end) {
    for (int64_t image = begin; image < end; ++image) body(source + image * image_size(from), target + image * image_size(to));
  });
}

bool suits(const at::Tensor& x, const at::Tensor& weight, Geometry geometry) {
  const int64_t channels = x.size(1);
  return kernels() != nullptr && channels > 1 && geometry.groups == channels && weight.size(0) == channels && geometry.stride <= 2;
}

void forward(const at::Tensor& x, const at::Tensor& weight, const at::Tensor& bias, Geometry geometry, at::Tensor& out) {
  const DepthwiseShape shape = shape_of(x, out, weight, geometry);
  const at::Tensor filters = by_taps(weight).contiguous();
  each_image(x, out, [&](const float* image, float* result) {
    kernels()->forward(image, filters.const_data_ptr<float>(), bias.const_data_ptr<float>(), shape, result);
  });
}

void input_gradient(const at::Tensor& gradient, const at::Tensor& weight, Geometry geometry, at::Tensor& out) {
  const DepthwiseShape shape = shape_of(out, gradient, weight, geometry);
  const at::Tensor filters = by_taps(weight).contiguous();
  each_image(gradient, out,
             [&](const float* image, float* result) { kernels()->input_gradient(image, filters.const_data_ptr<float>(), shape, result); });
}

void weight_gradient(const at::Tensor& gradient, const at::Tensor& x, Geometry geometry, at::Tensor& out) {
  const DepthwiseShape shape = shape_of(x, gradient, out, geometry);
  at::Tensor sums = at::empty({shape.side, shape.side, shape.channels}, at::kFloat);
  sum_parts(x.size(0), sums, [&](size_t begin, size_t end, const at::Tensor& sum) {
    std::fill_n(sum.mutable_data_ptr<float>(), sum.numel(), 0.0f);
    for (size_t image = begin; image < end; ++image) {
      kernels()->filter_gradient(gradient.const_data_ptr<float>() + image * image_size(gradient),
                                 x.const_data_ptr<float>() + image * image_size(x), shape, sum.mutable_data_ptr<float>());
    }
  });
  by_taps(out).copy_(sums);
}

}  // namespace depthwise

const ConvolutionMethod DEPTHWISE = {depthwise::suits, depthwise::forward, depthwise::input_gradient, depthwise::weight_gradient};

}  // namespace convoy
