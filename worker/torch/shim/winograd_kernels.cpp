// The SIMD loops of the Winograd convolution; winograd_kernels.h explains the method and its
// notation. This file is compiled once per instruction set, with CONVOY_KERNELS defined as the name
// of that build's table.
#include "winograd_kernels.h"

#include "product.h"

namespace {

using namespace convoy;

// Channel counts must be multiples of this. With AVX2, a panel that is half padding is still faster
// than the alternative in direct.cpp.
constexpr size_t CHANNEL_STEP = LANES == 8 ? LANES : PANEL;

// The polynomials are evaluated at 0, +-A, +-B and infinity. These points give less rounding error
// than the usual 1 and 2; see Barabasz et al., "Error Analysis and Improving the Accuracy of
// Winograd Convolution for Deep Neural Networks" (2020). Their powers are exact in f32.
constexpr float A = 0.625f, B = 1.5f, AA = A * A, BB = B * B;
// One over the product of each point's distances from the others.
constexpr float AT_0 = 1 / (AA * BB), AT_A = 1 / (2 * AA * (AA - BB)), AT_B = 1 / (2 * BB * (BB - AA));

// Each rule multiplies a column of FROM vectors by one of the transform matrices, giving TO
// vectors.
struct InputRule {
  static constexpr size_t FROM = 6, TO = 6;
  static INLINED void apply(const Floats* d, Floats* r) {
    const Floats even_a = d[4] - BB * d[2], odd_a = d[3] - BB * d[1], even_b = d[4] - AA * d[2], odd_b = d[3] - AA * d[1];
    r[0] = AA * BB * d[0] + (d[4] - (AA + BB) * d[2]);
    r[1] = even_a + A * odd_a, r[2] = even_a - A * odd_a;
    r[3] = even_b + B * odd_b, r[4] = even_b - B * odd_b;
    r[5] = AA * BB * d[1] + (d[5] - (AA + BB) * d[3]);
  }
};

struct OutputRule {
  static constexpr size_t FROM = 6, TO = 4;
  static INLINED void apply(const Floats* m, Floats* y) {
    const Floats even_a = m[1] + m[2], odd_a = m[1] - m[2], even_b = m[3] + m[4], odd_b = m[3] - m[4];
    y[0] = m[0] + even_a + even_b;
    y[1] = A * odd_a + B * odd_b;
    y[2] = AA * even_a + BB * even_b;
    y[3] = A * AA * odd_a + (B * BB * odd_b + m[5]);
  }
};

// The transpose of OutputRule.
struct OutputGradientRule {
  static constexpr size_t FROM = 4, TO = 6;
  static INLINED void apply(const Floats* y, Floats* m) {
    const Floats even_a = y[0] + AA * y[2], odd_a = y[1] + AA * y[3], even_b = y[0] + BB * y[2], odd_b = y[1] + BB * y[3];
    m[0] = y[0];
    m[1] = even_a + A * odd_a, m[2] = even_a - A * odd_a;
    m[3] = even_b + B * odd_b, m[4] = even_b - B * odd_b;
    m[5] = y[3];
  }
};

struct FilterRule {
  static constexpr size_t FROM = 3, TO = 6;
  static INLINED void apply(const Floats* g, Floats* u) {
    const Floats even_a = AT_A * (g[0] + AA * g[2]), even_b = AT_B * (g[0] + BB * g[2]);
    u[0] = AT_0 * g[0];
    u[1] = even_a + AT_A * A * g[1], u[2] = even_a - AT_A * A * g[1];
    u[3] = even_b + AT_B * B * g[1], u[4] = even_b - AT_B * B * g[1];
    u[5] = g[2];
  }
};

// The transpose of FilterRule.
struct FilterGradientRule {
  static constexpr size_t FROM = 6, TO = 3;
  static INLINED void apply(const Floats* u, Floats* g) {
    const Floats even_a = AT_A * (u[1] + u[2]), even_b = AT_B * (u[3] + u[4]);
    g[0] = AT_0 * u[0] + (even_a + even_b);
    g[1] = AT_A * A * (u[1] - u[2]) + AT_B * B * (u[3] - u[4]);
    g[2] = AA * even_a + (BB * even_b + u[5]);
  }
};

// Applies the rule to the columns and then to the rows of a square. `read(i)` and `write(i, value)`
// count its vectors row by row.
template <typename Rule, typename Read, typename Write>
INLINED void transform(Read read, Write write) {
  constexpr size_t FROM = Rule::FROM, TO = Rule::TO;
  Floats halfway[TO][FROM], given[FROM], made[TO];
  UNROLLED for (size_t j = 0; j < FROM; ++j) {
    UNROLLED for (size_t i = 0; i < FROM; ++i) given[i] = read(i * FROM + j);
    Rule::apply(given, made);
    UNROLLED for (size_t i = 0; i < TO; ++i) halfway[i][j] = made[i];
  }
  UNROLLED for (size_t i = 0; i < TO; ++i) {
    Rule::apply(halfway[i], made);
    UNROLLED for (size_t j = 0; j < TO; ++j) write(i * TO + j, made[j]);
  }
}

// Fills `pixels` with pointers to the SIDE by SIDE pixels centred on a tile. Those beyond the
// image's edge point to `outside`.
template <size_t SIDE, typename Value>
INLINED void locate(Value* images, size_t channels, Tiling tiling, size_t tile, Value* outside, Value* (&pixels)[SIDE * SIDE]) {
  constexpr size_t MARGIN = (SIDE - TILE) / 2;
  const size_t columns = (tiling.width + TILE - 1) / TILE, rows = (tiling.height + TILE - 1) / TILE;
  const size_t top = tile / columns % rows * TILE - MARGIN, left = tile % columns * TILE - MARGIN;
  Value* const image = images + tile / columns / rows * tiling.height * tiling.width * channels;
  UNROLLED for (size_t i = 0; i < SIDE; ++i) {
    UNROLLED for (size_t j = 0; j < SIDE; ++j) {
      // A negative coordinate wraps to a large unsigned number, so it fails this test too.
      const bool is_inside = top + i < tiling.height && left + j < tiling.width;
      pixels[i * SIDE + j] = is_inside ? image + ((top + i) * tiling.width + left + j) * channels : outside;
    }
  }
}

// The distance, in values, between the matrices of consecutive points (the 36 positions of a
// transformed tile) if each has `rows` rows.
constexpr size_t point_stride(size_t rows) { return (rows + 1) * PANEL; }

template <typename Rule>
void transform_tiles(Padded images, TileBlock block, size_t begin, size_t end, Transformed out) {
  const size_t stride = point_stride(block.count);
  for (size_t tile = begin; tile < end; ++tile) {
    const float* pixels[Rule::FROM * Rule::FROM];
    locate<Rule::FROM>(images.values, images.channels, block.tiling, block.first + tile, images.zeros, pixels);
    for (size_t c = 0; c < out.channels; c += LANES) {
      float* const to = out.values + c / PANEL * POINTS * stride + tile * PANEL + c % PANEL;
      if (c < images.channels) {
        transform<Rule>([&](size_t i) { return load(pixels[i] + c); }, [&](size_t i, Floats value) { store(to + i * stride, value); });
      } else {
        for (size_t point = 0; point < POINTS; ++point) store(to + point * stride, Floats{});
      }
    }
  }
}

// Computes G g G' for `count` input channels from `first` on, and one panel of output channels.
// `spare` is scratch space for transposing the filters so that their output channels are adjacent.
void transform_filters(const Filters& filters, size_t channel, size_t first, size_t count, float* spare, float* out) {
  const ptrdiff_t inputs = filters.inputs;
  // Flipped filters are read in place, backwards from the last of their 9 taps, since the channels
  // that are computed are already adjacent. Other filters are first transposed into `spare`.
  const float* from = filters.values + (first * 9 + 8) * inputs + channel;
  ptrdiff_t row_stride = 9 * inputs, tap_stride = -inputs;
  if (!filters.is_flipped) {
    from = spare, row_stride = PANEL, tap_stride = point_stride(CHUNK);
    for (size_t tap = 0; tap < 9; ++tap) {
      pack_transposed(filters.values + (channel * 9 + tap) * inputs + first, 9 * inputs, count, spare + tap * tap_stride);
    }
  }
  for (size_t row = 0; row < count; ++row, from += row_stride, out += PANEL) {
    for (size_t c = 0; c < PANEL; c += LANES) {
      transform<FilterRule>([&](ptrdiff_t i) { return load(from + i * tap_stride + c); },
                            [&](size_t i, Floats value) { store(out + i * point_stride(CHUNK) + c, value); });
    }
  }
}

void write_results(const float* products, TileBlock block, size_t channel, Results out) {
  const size_t stride = point_stride(block.count);
  // Results beyond the image's edge are written here and discarded.
  float outside[PANEL];
  for (size_t tile = 0; tile < block.count; ++tile) {
    float* pixels[TILE * TILE];
    locate<TILE>(out.values + channel, out.channels, block.tiling, block.first + tile, outside, pixels);
    for (size_t c = 0; c < smaller(PANEL, out.channels - channel); c += LANES) {
      const float* const from = products + tile * PANEL + c;
      const Floats bias = load(out.bias + channel + c);
      transform<OutputRule>([&](size_t i) { return load(from + i * stride); },
                            [&](size_t i, Floats value) { store(pixels[i] + c, value + bias); });
    }
  }
}

void convolve(Transformed images, TileBlock block, Filters filters, size_t channel, float* scratch, Results out) {
  const size_t stride = point_stride(block.count);
  // `scratch` holds the products for each point, then the transformed filters of one chunk
  // (`factors`), then the spare space for transforming them.
  float* const factors = scratch + POINTS * stride;
  for (size_t first = 0; first < images.channels; first += CHUNK) {
    const size_t count = smaller(CHUNK, images.channels - first);
    transform_filters(filters, channel, first, count, factors + POINTS * point_stride(CHUNK), factors);
    // One matrix product per point: transformed tiles times transformed filters.
    for (size_t point = 0; point < POINTS; ++point) {
      by_rows(block.count, [&](auto sums, size_t row) {
        const float* left = images.values + (first / PANEL * POINTS + point) * stride + row * PANEL;
        const float* right = factors + point * point_stride(CHUNK);
        for (size_t done = 0; done < count; done += PANEL, left += POINTS * stride, right += PANEL * PANEL) {
#pragma GCC unroll 4
          for (size_t k = 0; k < PANEL; ++k) sums.add([=](size_t i) { return left[i * PANEL + k]; }, right + k * PANEL);
        }
        sums.write(scratch + point * stride + row * PANEL, PANEL, first > 0);
      });
    }
  }
  write_results(scratch, block, channel, out);
}

void filter_gradient(Transformed images, Transformed gradient, size_t count, size_t channel, float* scratch, bool adds, float* out) {
  const size_t stride = point_stride(count), inputs = images.channels;
  for (size_t first = 0; first < gradient.channels; first += PANEL) {
    // For one panel of outputs, each point's product is transpose(gradient) * images, summed over
    // the tiles. The loop after this one transforms the 36 products back to the 3x3 taps.
    for (size_t point = 0; point < POINTS; ++point) {
      const float* const right = images.values + (channel / PANEL * POINTS + point) * stride;
      by_rows(PANEL, [&](auto sums, size_t row) {
        const float* const left = gradient.values + (first / PANEL * POINTS + point) * stride + row;
#pragma GCC unroll 4
        for (size_t k = 0; k < count; ++k) sums.add([=](size_t i) { return left[k * PANEL + i]; }, right + k * PANEL);
        sums.write(scratch + point * point_stride(PANEL) + row * PANEL, PANEL, false);
      });
    }
    for (size_t i = 0; i < PANEL * PANEL; i += LANES) {
      float* const to = out + (first + i / PANEL) * 9 * inputs + channel + i % PANEL;
      transform<FilterGradientRule>([&](size_t point) { return load(scratch + point * point_stride(PANEL) + i); },
                                    [&](size_t tap, Floats value) { store(to + tap * inputs, adds ? load(to + tap * inputs) + value : value); });
    }
  }
}

}  // namespace

namespace convoy {
extern const WinogradKernels CONVOY_KERNELS = {
    PANEL, CHANNEL_STEP, transform_tiles<InputRule>, transform_tiles<OutputGradientRule>, convolve, filter_gradient};
}
