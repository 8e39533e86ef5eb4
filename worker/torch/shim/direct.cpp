// CPU convolutions of any filter size and stride, computed as matrix products (im2col). A "patch"
// is the input values under the filter for one output pixel, and forms one matrix row. This file
// splits the work into blocks; the inner loops are in direct_kernels.h.
#include <ATen/ATen.h>
#include <ATen/Parallel.h>

#include <algorithm>
#include <utility>

#include "capability.h"
#include "convolution.h"
#include "direct_kernels.h"

namespace convoy {
namespace direct {

// The number of patches per block, chosen so that a piece of each stays in the L2 cache.
constexpr size_t BLOCK_PATCHES = 192;

// Used only with AVX2, where they were measured to be faster. With AVX-512, oneDNN has other
// kernels.
const DirectKernels* kernels() {
#ifdef CONVOY_X86
  if (capability() == Capability::AVX2) return &direct_avx2;
#endif
  return nullptr;
}

// Rounds up to a whole number of panels, the groups of columns that the kernels work on.
size_t whole_panels(size_t columns) { return (columns + kernels()->panel - 1) / kernels()->panel * kernels()->panel; }

// Views a dense tensor as a matrix: images have one row per pixel, and a weight one row per output
// channel.
Matrix matrix(const at::Tensor& dense, size_t columns) {
  return {const_cast<float*>(dense.const_data_ptr<float>()), dense.numel() / columns, columns, columns};
}

// The block of rows that starts at `first` and stops at `end` at the latest.
Matrix block_of(Matrix all, size_t first, size_t end) {
  return {all.values + first * all.stride, std::min(BLOCK_PATCHES, end - first), all.columns, all.stride};
}

size_t blocks_of(const Matrix& all) { return (all.rows + BLOCK_PATCHES - 1) / BLOCK_PATCHES; }

// The patches of some images, one block at a time.
class Patches {
 public:
  Patches(const at::Tensor& x, const at::Tensor& out, const at::Tensor& weight, Geometry geometry)
      : shape{x.size(1), x.size(2), x.size(3), out.size(2), out.size(3), weight.size(2), geometry.stride, geometry.padding},
        pixels(matrix(x, x.size(1))),
        length(shape.side * shape.side * shape.channels),
        // Pad each row by one cache line, so that rows don't all map to the same cache set.
        stride(whole_panels(length) + kernels()->panel),
        memory(floats(are_pixels() ? 0 : BLOCK_PATCHES * stride)) {}

  // The memory of the block of `count` patches that starts at `first`.
  Matrix block(size_t first, size_t count) const {
    return are_pixels() ? block_of(pixels, first, first + count) : Matrix{memory.mutable_data_ptr<float>(), count, length, stride};
  }

  Matrix gather(size_t first, size_t count) const {
    if (!are_pixels()) kernels()->gather(pixels.values, shape, first, block(first, count));
    return block(first, count);
  }

  // Adds what was written to the block to the images, which `clear` has prepared.
  void scatter(size_t first, size_t count) const {
    if (!are_pixels()) kernels()->scatter(block(first, count), shape, first, pixels.values);
  }

  void clear(size_t first_image, size_t end) const {
    const size_t each = shape.height * shape.width * shape.channels;
    if (!are_pixels()) std::fill(pixels.values + first_image * each, pixels.values + end * each, 0.0f);
  }

 private:
  // In a plain 1x1 convolution each patch is just a pixel, so nothing needs to be copied.
  bool are_pixels() const { return shape.side == 1 && shape.stride == 1 && shape.padding == 0; }

  const PatchShape shape;
  const Matrix pixels;
  const size_t length, stride;
  const at::Tensor memory;
};

Matrix filters_of(const at::Tensor& weight) { return matrix(weight, weight.numel() / weight.size(0)); }

bool suits(const at::Tensor&, const at::Tensor&, Geometry geometry) { return kernels() != nullptr && geometry.groups == 1 && geometry.dilation == 1; }

void forward(const at::Tensor& x, const at::Tensor& weight, const at::Tensor& bias, Geometry geometry, at::Tensor& out) {
  const Matrix filters = filters_of(weight), results = matrix(out, out.size(1));
  // results = patches * transpose(filters) + bias. `right` and `added` hold the packed filters and
  // bias.
  const at::Tensor right = floats(whole_panels(filters.rows) * filters.columns), added = floats(whole_panels(filters.rows));
  kernels()->pack_transposed(filters, right.mutable_data_ptr<float>());
  kernels()->pack(matrix(bias, filters.rows), added.mutable_data_ptr<float>());
  at::parallel_for(0, blocks_of(results), 1, [&](int64_t begin, int64_t end) {
    const Patches patches(x, out, weight, geometry);
    for (size_t first = begin * BLOCK_PATCHES; first < end * BLOCK_PATCHES; first += BLOCK_PATCHES) {
      const Matrix block = block_of(results, first, results.rows);
      kernels()->product(patches.gather(first, block.rows), right.const_data_ptr<float>(), added.const_data_ptr<float>(), block);
    }
  });
}

void input_gradient(const at::Tensor& gradient, const at::Tensor& weight, Geometry geometry, at::Tensor& out) {
  // The gradient of the patches is `given * filters`, where `given` is the output gradient.
  // Scattering it back onto the pixels gives the input gradient.
  const Matrix filters = filters_of(weight), given = matrix(gradient, gradient.size(1));
  const at::Tensor right = floats(filters.rows * whole_panels(filters.columns));
  kernels()->pack(filters, right.mutable_data_ptr<float>());
  // Patches overlap, so give each thread whole images to avoid concurrent writes.
  // `each` is the number of patches per image.
  const size_t images = out.size(0), each = given.rows / images;
  at::parallel_for(0, images, 1, [&](int64_t begin, int64_t end) {
    const Patches patches(out, gradient, weight, geometry);
    size_t cleared = begin;
    for (size_t first = begin * each; first < end * each; first += BLOCK_PATCHES) {
      const Matrix block = block_of(given, first, end * each);
      // Zero each image just before the first block that adds to it.
      const size_t reached = (first + block.rows + each - 1) / each;
      patches.clear(std::exchange(cleared, reached), reached);
      kernels()->product(block, right.const_data_ptr<float>(), nullptr, patches.block(first, block.rows));
      patches.scatter(first, block.rows);
    }
  });
}

void weight_gradient(const at::Tensor& gradient, const at::Tensor& x, Geometry geometry, at::Tensor& out) {
  // The weight gradient is transpose(given) * patches, summed over all blocks. `given` is the
  // output gradient.
  const Matrix given = matrix(gradient, gradient.size(1));
  sum_parts(blocks_of(given), out, [&](size_t begin, size_t end, const at::Tensor& sum) {
    const Patches patches(x, gradient, out, geometry);
    const Matrix sums = filters_of(sum);
    const at::Tensor left = floats(BLOCK_PATCHES * whole_panels(sums.rows)), right = floats(BLOCK_PATCHES * whole_panels(sums.columns));
    for (size_t index = begin; index < end; ++index) {
      const Matrix block = block_of(given, index * BLOCK_PATCHES, given.rows);
      kernels()->pack(block, left.mutable_data_ptr<float>());
      kernels()->pack(patches.gather(index * BLOCK_PATCHES, block.rows), right.mutable_data_ptr<float>());
      kernels()->transposed_product(left.const_data_ptr<float>(), right.const_data_ptr<float>(), block.rows, index > begin, sums);
    }
  });
}

}  // namespace direct

const ConvolutionMethod DIRECT = {direct::suits, direct::forward, direct::input_gradient, direct::weight_gradient};

}  // namespace convoy
