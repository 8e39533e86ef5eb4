// Declares the inner loops of a convolution that is computed as a matrix product (im2col), over
// channels-last f32 memory. Each output pixel has one matrix row, its "patch": the `side * side *
// channels` input values that it is computed from.
#pragma once
#include <cstddef>

namespace convoy {

// The shape of the images, and of their convolution with filters of size `side` by `side`.
struct PatchShape {
  ptrdiff_t channels, height, width, out_height, out_width, side, stride, padding;
};

// A row-major matrix whose rows start `stride` values apart.
struct Matrix {
  float* values;
  size_t rows, columns, stride;
};

struct DirectKernels {
  // The number of columns per panel. Packed matrices are `[columns / panel][rows][panel]`, padded
  // with zeros beyond the last column.
  size_t panel;
  void (*pack)(Matrix from, float* packed);
  void (*pack_transposed)(Matrix from, float* packed);
  // Copies patches to the rows of `patches`, starting at patch `first`, counted over all images.
  void (*gather)(const float* images, const PatchShape& shape, size_t first, Matrix patches);
  // The reverse of `gather`: adds the patches to the pixels that they came from.
  void (*scatter)(Matrix patches, const PatchShape& shape, size_t first, float* images);
  // out = left * right + bias, where `right` is packed and `bias` is null or has whole panels.
  void (*product)(Matrix left, const float* right, const float* bias, Matrix out);
  // Writes or adds transpose(left) * right to `out`, where both are packed and have `rows` rows.
  void (*transposed_product)(const float* left, const float* right, size_t rows, bool adds, Matrix out);
};

extern const DirectKernels direct_avx2;

}  // namespace convoy
