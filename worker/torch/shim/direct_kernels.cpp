// The SIMD loops of the matrix-product convolution that direct_kernels.h declares. The build
// defines CONVOY_KERNELS as the name of the exported table. A "panel" is a group of PANEL columns
// that fits in registers; see product.h.
#include "direct_kernels.h"

#include "product.h"

namespace {

using convoy::Matrix;
using convoy::PatchShape;

// How many rows of a panel (16 KiB) stay in the L1 cache while all rows of the other factor are
// processed.
constexpr size_t DEPTH = 256;
// How many columns of a transposed product's right factor stay in the L2 cache.
constexpr size_t BREADTH = 256;

// An inline copy. Rows are often so short that calling memcpy would take longer.
INLINED void copy(const float* from, size_t count, float* to) {
  if (count < LANES) {
    UNROLLED for (size_t i = 0; i < LANES; ++i) {
      if (i < count) to[i] = from[i];
    }
    return;
  }
  for (size_t i = 0; i + LANES < count; i += LANES) store(to + i, load(from + i));
  // The last vector ends at `count`, so it may overlap the one before.
  store(to + count - LANES, load(from + count - LANES));
}

void pack(Matrix from, float* packed) {
  for (size_t row = 0; row < from.rows; ++row) {
    const float* const values = from.values + row * from.stride;
    size_t first = 0;
    float* to = packed + row * PANEL;
    for (; first + PANEL <= from.columns; first += PANEL, to += from.rows * PANEL) {
      store(to, load(values + first)), store(to + LANES, load(values + first + LANES));
    }
    if (first == from.columns) continue;
    // The last panel is incomplete, so pad it with zeros.
    store(to, Floats{}), store(to + LANES, Floats{});
    copy(values + first, from.columns - first, to);
  }
}

void pack_all_transposed(Matrix from, float* packed) {
  for (size_t first = 0; first < from.rows; first += PANEL, packed += from.columns * PANEL) {
    const float* const values = from.values + first * from.stride;
    // The first `whole` columns are transposed with vectors, which needs a full panel of rows. The
    // rest is copied value by value, with zeros for missing rows.
    const size_t rows = smaller(PANEL, from.rows - first), whole = rows == PANEL ? from.columns / LANES * LANES : 0;
    pack_transposed(values, from.stride, whole, packed);
    for (size_t k = whole; k < from.columns; ++k) {
      for (size_t i = 0; i < PANEL; ++i) packed[k * PANEL + i] = i < rows ? values[i * from.stride + k] : 0;
    }
  }
}

// For each patch, calls `inside(pointer into the patch, index in the images, count)` for each
// contiguous run of its values that lies inside the image. If part of the patch lies in the
// padding, calls `at_edge(patch)` first.
template <typename Edge, typename Inside>
INLINED void by_runs(const PatchShape shape, size_t first, Matrix patches, Edge at_edge, Inside inside) {
  const auto clamp = [&](ptrdiff_t taps) { return taps < 0 ? 0 : taps > shape.side ? shape.side : taps; };
  ptrdiff_t x = first % shape.out_width, y = first / shape.out_width % shape.out_height, image = first / shape.out_width / shape.out_height;
  for (size_t row = 0; row < patches.rows; ++row) {
    float* const patch = patches.values + row * patches.stride;
    const ptrdiff_t top = y * shape.stride - shape.padding, left = x * shape.stride - shape.padding;
    // The filter rows from `above` to `below` lie inside the image. In each of them, so do `taps`
    // columns, starting at column `before`.
    const ptrdiff_t above = clamp(-top), below = clamp(shape.height - top), before = clamp(-left), taps = clamp(shape.width - left) - before;
    if (below - above < shape.side || taps < shape.side) at_edge(patch);
    for (ptrdiff_t down = above; down < below; ++down) {
      const ptrdiff_t pixel = (image * shape.height + top + down) * shape.width + left + before;
      inside(patch + (down * shape.side + before) * shape.channels, pixel * shape.channels, taps * shape.channels);
    }
    // Advance to the next output pixel, row by row and image by image.
    if (++x < shape.out_width) continue;
    x = 0;
    if (++y == shape.out_height) y = 0, ++image;
  }
}

void gather(const float* images, const PatchShape& shape, size_t first, Matrix patches) {
  by_runs(
      shape, first, patches, [=](float* patch) { __builtin_memset(patch, 0, patches.columns * sizeof(float)); },
      [=](float* run, size_t index, size_t count) { copy(images + index, count, run); });
}

void scatter(Matrix patches, const PatchShape& shape, size_t first, float* images) {
  by_runs(
      shape, first, patches, [](float*) {},
      [=](const float* run, size_t index, size_t count) {
        by_channels<1>(count, [=](auto width, size_t i) {
          using V = typename decltype(width)::V;
          store(images + index + i, load<V>(images + index + i) + load<V>(run + i));
        });
      });
}

// Like Sums::write, but also handles a last panel of `out` that has fewer than PANEL columns.
template <typename S>
INLINED void write(const S& sums, const Matrix& out, size_t row, size_t column, bool adds) {
  float* const to = out.values + row * out.stride + column;
  if (column + PANEL <= out.columns) return sums.write(to, out.stride, adds);
  float whole[S::COUNT * PANEL];
  sums.write(whole, PANEL, false);
  by_channels<1>(out.columns - column, [&](auto width, size_t c) {
    using V = typename decltype(width)::V;
    for (size_t i = 0; i < S::COUNT; ++i) {
      float* const value = to + i * out.stride + c;
      store(value, adds ? load<V>(value) + load<V>(whole + i * PANEL + c) : load<V>(whole + i * PANEL + c));
    }
  });
}

void product(Matrix left, const float* right, const float* bias, Matrix out) {
  // The shared dimension is processed in pieces of DEPTH. The first piece writes `out` and includes
  // the bias, and later ones add to it.
  for (size_t first = 0; first < left.columns; first += DEPTH) {
    const size_t count = smaller(DEPTH, left.columns - first);
    for (size_t column = 0; column < out.columns; column += PANEL) {
      const float* const panel = right + column * left.columns + first * PANEL;
      by_rows(out.rows, [&](auto sums, size_t row) {
        const float* const rows = left.values + row * left.stride + first;
#pragma GCC unroll 4
        for (size_t k = 0; k < count; ++k) sums.add([&](size_t i) { return rows[i * left.stride + k]; }, panel + k * PANEL);
        if (first == 0 && bias != nullptr) sums.add([](size_t) { return 1.0f; }, bias + column);
        write(sums, out, row, column, first > 0);
      });
    }
  }
}

void transposed_product(const float* left, const float* right, size_t rows, bool adds, Matrix out) {
  for (size_t begin = 0; begin < out.columns; begin += BREADTH) {
    for (size_t first = 0; first < out.rows; first += PANEL) {
      for (size_t column = begin; column < smaller(begin + BREADTH, out.columns); column += PANEL) {
        by_rows(smaller(PANEL, out.rows - first), [&](auto sums, size_t row) {
          const float *const factors = left + first * rows + row, *const panel = right + column * rows;
#pragma GCC unroll 4
          for (size_t k = 0; k < rows; ++k) sums.add([=](size_t i) { return factors[k * PANEL + i]; }, panel + k * PANEL);
          write(sums, out, first + row, column, adds);
        });
      }
    }
  }
}

}  // namespace

namespace convoy {
extern const DirectKernels CONVOY_KERNELS = {PANEL, pack, pack_all_transposed, gather, scatter, product, transposed_product};
}
