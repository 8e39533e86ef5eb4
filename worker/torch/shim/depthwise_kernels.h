// Declares the inner loops of a depthwise convolution (one filter per channel), over channels-last
// f32 memory.
#pragma once
#include <cstddef>

namespace convoy {

// The shape of one image, and of its convolution with filters of size `side` by `side`.
struct DepthwiseShape {
  ptrdiff_t channels, height, width, out_height, out_width, side, stride, padding;
  // The distances, in values, between adjacent pixels, between image rows, and between result rows.
  ptrdiff_t pixel_step, row_step, out_row_step;
};

// Filters and their gradients are `[side][side][channels]`.
struct DepthwiseKernels {
  // Each of these two writes the result for one image.
  void (*forward)(const float* image, const float* filters, const float* bias, const DepthwiseShape& shape, float* out);
  void (*input_gradient)(const float* gradient, const float* filters, const DepthwiseShape& shape, float* out);
  // Adds one image's contribution to the filter gradient in `sums`.
  void (*filter_gradient)(const float* gradient, const float* image, const DepthwiseShape& shape, float* sums);
};

extern const DepthwiseKernels depthwise_avx2;
extern const DepthwiseKernels depthwise_avx512;

}  // namespace convoy
