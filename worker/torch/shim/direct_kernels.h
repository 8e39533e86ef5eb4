// Pieces of a convolution as a matrix product, over channels-last f32 memory. Each pixel of the result
// has a row, its patch: the `side * side * channels` values that it is made of.
#pragma once
#include <cstddef>

namespace convoy {

// Of the images, and of the result of convolving them by filters of `side` by `side` taps.
struct PatchShape {
  ptrdiff_t channels, height, width, out_height, out_width, side, stride, padding;
};

// Row by row, `stride` values apart.
struct Matrix {
  float* values;
  size_t rows, columns, stride;
};

struct DirectKernels {
  // Packed matrices are `[columns / panel][rows][panel]`, with zeros beyond the last column.
  size_t panel;
  void (*pack)(Matrix from, float* packed);
  void (*pack_transposed)(Matrix from, float* packed);
  // Copies the patches from number `first` on, over all images, to the rows of `patches`.
  void (*gather)(const float* images, const PatchShape& shape, size_t first, Matrix patches);
  // Adds them to the pixels that they came from.
  void (*scatter)(Matrix patches, const PatchShape& shape, size_t first, float* images);
  // out = left * right + bias, where `right` is packed and `bias` is null or has whole panels.
  void (*product)(Matrix left, const float* right, const float* bias, Matrix out);
  // Writes or adds left' * right to `out`, where both are packed and have `rows` rows.
  void (*transposed_product)(const float* left, const float* right, size_t rows, bool adds, Matrix out);
};

extern const DirectKernels direct_avx2;

}  // namespace convoy
