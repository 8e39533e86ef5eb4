// Depthwise convolutions (one filter per channel) on the CPU. This file splits the work over images
// and threads; the inner loops are in depthwise_kernels.h.
#include <ATen/ATen.h>
#include <ATen/Parallel.h>

#include <algorithm>
#include <vector>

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

// The subgrid of every `dilation`th pixel of an image in both directions. A dilated convolution
// equals an undilated one on each such grid.
struct Grid {
  DepthwiseShape shape;
  // The offset of the grid's first value. It applies to both the image and the result, because
  // dilation is supported only when they have the same size.
  int64_t offset;
};

std::vector<Grid> grids_of(const at::Tensor& x, const at::Tensor& out, const at::Tensor& weight, Geometry geometry) {
  const int64_t step = geometry.dilation, channels = x.size(1);
  // How many of an axis's `size` pixels a grid has if it starts at pixel `first`.
  const auto count = [&](int64_t size, int64_t first) { return (size - first + step - 1) / step; };
  std::vector<Grid> grids;
  for (int64_t top = 0; top < std::min(step, x.size(2)); ++top) {
    for (int64_t left = 0; left < std::min(step, x.size(3)); ++left) {
      const DepthwiseShape shape{channels, count(x.size(2), top), count(x.size(3), left), count(out.size(2), top), count(out.size(3), left),
                                 weight.size(2), geometry.stride, geometry.padding / step,
                                 step * channels, step * x.size(3) * channels, step * out.size(3) * channels};
      grids.push_back({shape, (top * x.size(3) + left) * channels});
    }
  }
  return grids;
}

// A view of the weight as `[side, side, channels]`.
at::Tensor by_taps(const at::Tensor& weight) { return weight.squeeze(1).permute({1, 2, 0}); }

// The number of values per image. `stride(0)` can't be used, since it is arbitrary in a batch of
// one.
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
  const bool keeps_size = geometry.stride == 1 && weight.size(2) % 2 == 1 && geometry.reach(weight.size(2)) == 2 * geometry.padding + 1;
  if (geometry.dilation > 1 && !keeps_size) return false;
  return kernels() != nullptr && channels > 1 && geometry.groups == channels && weight.size(0) == channels && geometry.stride <= 2;
}

void forward(const at::Tensor& x, const at::Tensor& weight, const at::Tensor& bias, Geometry geometry, at::Tensor& out) {
  const std::vector<Grid> grids = grids_of(x, out, weight, geometry);
  const at::Tensor filters = by_taps(weight).contiguous();
  each_image(x, out, [&](const float* image, float* result) {
    for (const auto& [shape, offset] : grids) {
      kernels()->forward(image + offset, filters.const_data_ptr<float>(), bias.const_data_ptr<float>(), shape, result + offset);
    }
  });
}

void input_gradient(const at::Tensor& gradient, const at::Tensor& weight, Geometry geometry, at::Tensor& out) {
  const std::vector<Grid> grids = grids_of(out, gradient, weight, geometry);
  const at::Tensor filters = by_taps(weight).contiguous();
  each_image(gradient, out, [&](const float* image, float* result) {
    for (const auto& [shape, offset] : grids) kernels()->input_gradient(image + offset, filters.const_data_ptr<float>(), shape, result + offset);
  });
}

void weight_gradient(const at::Tensor& gradient, const at::Tensor& x, Geometry geometry, at::Tensor& out) {
  const std::vector<Grid> grids = grids_of(x, gradient, out, geometry);
  at::Tensor sums = at::empty({out.size(2), out.size(2), x.size(1)}, at::kFloat);
  sum_parts(x.size(0), sums, [&](size_t begin, size_t end, const at::Tensor& sum) {
    std::fill_n(sum.mutable_data_ptr<float>(), sum.numel(), 0.0f);
    for (size_t image = begin; image < end; ++image) {
      for (const auto& [shape, offset] : grids) {
        kernels()->filter_gradient(gradient.const_data_ptr<float>() + image * image_size(gradient) + offset,
                                   x.const_data_ptr<float>() + image * image_size(x) + offset, shape, sum.mutable_data_ptr<float>());
      }
    }
  });
  by_taps(out).copy_(sums);
}

}  // namespace depthwise

const ConvolutionMethod DEPTHWISE = {depthwise::suits, depthwise::forward, depthwise::input_gradient, depthwise::weight_gradient};

}  // namespace convoy
