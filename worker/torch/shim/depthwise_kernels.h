// Loops of a convolution in which each channel has a filter of its own, over channels-last f32 memory.
#pragma once
#include <cstddef>

namespace convoy {

// Of one image, and of the result of convolving it by filters of `side` by `side` taps.
struct DepthwiseShape {
  ptrdiff_t channels, height, width, out_height, out_width, side, stride, padding;
  // Values from one pixel to the next, and from one row to the next in the image and in the result.
  ptrdiff_t pixel_step, row_step, out_row_step;
};

// Filters and their gradients are `[side][side][channels]`.
struct DepthwiseKernels {
  // Each writes one image.
  void (*forward)(const float* image, const float* filters, const float* bias, const DepthwiseShape& shape, float* out);
  void (*input_gradient)(const float* gradient, const float* filters, const DepthwiseShape& shape, float* out);
  // Adds what one image gives to `sums`.
  void (*filter_gradient)(const float* gradient, const float* image, const DepthwiseShape& shape, float* sums);
};

extern const DepthwiseKernels depthwise_avx2;
extern const DepthwiseKernels depthwise_avx512;

}  // namespace convoy
