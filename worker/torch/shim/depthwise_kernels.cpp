// The SIMD loops of the depthwise convolution that depthwise_kernels.h declares. This file is
// compiled once per instruction set, with CONVOY_KERNELS defined as the name of that build's table.
// A "tap" is one position of a filter.
#include "depthwise_kernels.h"

#include "vectors.h"

namespace {

using convoy::DepthwiseShape;

// The number of registers that hold sums. Eight keep two FMA units with a latency of four cycles
// busy.
constexpr int WIDEST = 8;
// The filter gradient works on bands of rows with about this many pixels, so that a band stays in
// the L1 cache for all taps.
constexpr ptrdiff_t BAND_PIXELS = 32;

// Along one axis, `count` pairs of positions to multiply, which start at index `first` of one array
// and index `second` of another.
struct Run {
  ptrdiff_t count, first, second;
};

// The distance, in values, from one pair to the next in each of the two arrays.
struct Steps {
  ptrdiff_t first, second;
};

// Sums the products of all pairs in a rectangle, per channel, and adds `start` unless it is null.
template <typename W>
INLINED void sum_products(const float* first, const float* second, ptrdiff_t rows, ptrdiff_t columns, Steps down, Steps right,
                          const float* start, float* out) {
  using V = typename W::V;
  V sums[W::N] = {};
  for (ptrdiff_t row = 0; row < rows; ++row, first += down.first, second += down.second) {
    const float *one = first, *other = second;
    for (ptrdiff_t column = 0; column < columns; ++column, one += right.first, other += right.second) {
      UNROLLED for (int i = 0; i < W::N; ++i) sums[i] += load<V>(one + i * lanes<V>()) * load<V>(other + i * lanes<V>());
    }
  }
  if (start != nullptr) {
    UNROLLED for (int i = 0; i < W::N; ++i) sums[i] += load<V>(start + i * lanes<V>());
  }
  UNROLLED for (int i = 0; i < W::N; ++i) store(out + i * lanes<V>(), sums[i]);
}

constexpr ptrdiff_t at_least(ptrdiff_t value, ptrdiff_t bound) { return value < bound ? bound : value; }
constexpr ptrdiff_t at_most(ptrdiff_t value, ptrdiff_t bound) { return value > bound ? bound : value; }

// Pairs the input pixels with the taps that produce output position `out`, along an axis of `size`
// pixels.
INLINED Run window(const DepthwiseShape& shape, ptrdiff_t out, ptrdiff_t size) {
  // `origin` is the pixel under tap 0, which is negative in the padding. `tap` is the first tap
  // that lies inside the image.
  const ptrdiff_t origin = out * shape.stride - shape.padding, tap = at_least(-origin, 0);
  return {at_most(shape.side, size - origin) - tap, origin + tap, tap};
}

// Pairs the output positions that read `pixel`, last one first, with the taps through which they
// read it.
template <ptrdiff_t STRIDE>
INLINED Run readers(const DepthwiseShape& shape, ptrdiff_t pixel, ptrdiff_t out_size) {
  // `first` and `last` are the output positions whose filter covers the pixel. Going back by one
  // output position advances the tap by STRIDE.
  const ptrdiff_t padded = pixel + shape.padding, last = at_most(padded / STRIDE, out_size - 1);
  const ptrdiff_t first = at_least(padded - shape.side + STRIDE, 0) / STRIDE;
  return {last - first + 1, last, padded - last * STRIDE};
}

// Pairs the output positions from `begin` to `end` with the input pixels under `tap`, omitting
// those outside an axis of `size` pixels.
template <ptrdiff_t STRIDE>
INLINED Run reach(const DepthwiseShape& shape, ptrdiff_t tap, ptrdiff_t begin, ptrdiff_t end, ptrdiff_t size) {
  // Output position i reads pixel `i * STRIDE + offset`. Narrow the range to where that pixel
  // exists.
  const ptrdiff_t offset = tap - shape.padding;
  begin = at_least(begin, (STRIDE - 1 - offset) / STRIDE);
  return {at_most(end, (size - offset + STRIDE - 1) / STRIDE) - begin, begin, begin * STRIDE + offset};
}

void forward(const float* image, const float* filters, const float* bias, const DepthwiseShape& given, float* out) {
  const DepthwiseShape shape = given;
  const ptrdiff_t channels = shape.channels, pixel = shape.pixel_step;
  for (ptrdiff_t y = 0; y < shape.out_height; ++y) {
    const Run rows = window(shape, y, shape.height);
    by_channels<WIDEST>(channels, [&](auto width, size_t c) {
      for (ptrdiff_t x = 0; x < shape.out_width; ++x) {
        const Run columns = window(shape, x, shape.width);
        sum_products<decltype(width)>(image + rows.first * shape.row_step + columns.first * pixel + c,
                                      filters + (rows.second * shape.side + columns.second) * channels + c, rows.count, columns.count,
                                      {shape.row_step, shape.side * channels}, {pixel, channels}, bias + c,
                                      out + y * shape.out_row_step + x * pixel + c);
      }
    });
  }
}

template <ptrdiff_t STRIDE>
void input_gradient_with(const float* gradient, const float* filters, const DepthwiseShape shape, float* out) {
  const ptrdiff_t channels = shape.channels, pixel = shape.pixel_step;
  for (ptrdiff_t y = 0; y < shape.height; ++y) {
    const Run rows = readers<STRIDE>(shape, y, shape.out_height);
    by_channels<WIDEST>(channels, [&](auto width, size_t c) {
      for (ptrdiff_t x = 0; x < shape.width; ++x) {
        const Run columns = readers<STRIDE>(shape, x, shape.out_width);
        sum_products<decltype(width)>(gradient + rows.first * shape.out_row_step + columns.first * pixel + c,
                                      filters + (rows.second * shape.side + columns.second) * channels + c, rows.count, columns.count,
                                      {-shape.out_row_step, STRIDE * shape.side * channels}, {-pixel, STRIDE * channels},
                                      nullptr, out + y * shape.row_step + x * pixel + c);
      }
    });
  }
}

template <ptrdiff_t STRIDE>
void filter_gradient_with(const float* gradient, const float* image, const DepthwiseShape shape, float* sums) {
  const ptrdiff_t channels = shape.channels, pixel = shape.pixel_step, band = at_least(BAND_PIXELS / shape.out_width, 1);
  for (ptrdiff_t y = 0; y < shape.out_height; y += band) {
    by_channels<WIDEST>(channels, [&](auto width, size_t c) {
      for (ptrdiff_t down = 0; down < shape.side; ++down) {
        const Run rows = reach<STRIDE>(shape, down, y, at_most(y + band, shape.out_height), shape.height);
        for (ptrdiff_t right = 0; right < shape.side && rows.count > 0; ++right) {
          const Run columns = reach<STRIDE>(shape, right, 0, shape.out_width, shape.width);
          float* const sum = sums + (down * shape.side + right) * channels + c;
          sum_products<decltype(width)>(gradient + rows.first * shape.out_row_step + columns.first * pixel + c,
                                        image + rows.second * shape.row_step + columns.second * pixel + c, rows.count, columns.count,
                                        {shape.out_row_step, STRIDE * shape.row_step}, {pixel, STRIDE * pixel}, sum, sum);
        }
      }
    });
  }
}

void input_gradient(const float* gradient, const float* filters, const DepthwiseShape& shape, float* out) {
  (shape.stride == 1 ? input_gradient_with<1> : input_gradient_with<2>)(gradient, filters, shape, out);
}

void filter_gradient(const float* gradient, const float* image, const DepthwiseShape& shape, float* sums) {
  (shape.stride == 1 ? filter_gradient_with<1> : filter_gradient_with<2>)(gradient, image, shape, sums);
}

}  // namespace

namespace convoy {
extern const DepthwiseKernels CONVOY_KERNELS = {forward, input_gradient, filter_gradient};
}
