// The SIMD loops of the fused BatchNorm that normalise_kernels.h declares. This file is compiled
// once per instruction set, with CONVOY_KERNELS defined as the name of that build's table.
#include "normalise_kernels.h"

#include "vectors.h"

namespace {

using convoy::Activation;
using convoy::Affine;
using convoy::Arriving;
using convoy::NO_PIXEL;
using convoy::Slopes;
using convoy::Windows;

typedef uint8_t Bytes __attribute__((vector_size(LANES)));

// A "pick" is the index of the largest pixel in a 2x2 pooling window, stored in one byte.
inline Ints load_picks(const uint8_t* from, Floats) {
  Bytes bytes;
  __builtin_memcpy(&bytes, from, sizeof bytes);
  return __builtin_convertvector(bytes, Ints);
}
inline int32_t load_picks(const uint8_t* from, float) { return *from; }
inline void store_picks(uint8_t* to, Ints from) {
  const Bytes bytes = __builtin_convertvector(from, Bytes);
  __builtin_memcpy(to, &bytes, sizeof bytes);
}
inline void store_picks(uint8_t* to, int32_t from) { *to = static_cast<uint8_t>(from); }

void moments(const float* x, size_t rows, size_t channels, float* mean, float* squares) {
  by_channels<4>(channels, [=](auto width, size_t channel) {
    using V = typename decltype(width)::V;
    constexpr int N = decltype(width)::N;
    V sums[N] = {}, odd[N] = {}, middle[N];
    const float* first = x + channel;
    const auto value = [=](size_t row, int i) { return load<V>(first + row * channels + i * lanes<V>()); };
    // Two passes: the first finds the mean (`middle`), and the second reuses `sums` and `odd` for
    // the squared deviations. Even and odd rows are summed separately, to hide the latency of
    // dependent additions.
    for (size_t row = 0; row + 1 < rows; row += 2) {
      for (int i = 0; i < N; ++i) sums[i] += value(row, i), odd[i] += value(row + 1, i);
    }
    for (int i = 0; i < N; ++i) {
      if (rows % 2 == 1) sums[i] += value(rows - 1, i);
      middle[i] = (sums[i] + odd[i]) / static_cast<float>(rows);
      sums[i] = odd[i] = V{};
    }
    for (size_t row = 0; row + 1 < rows; row += 2) {
      for (int i = 0; i < N; ++i) {
        const V a = value(row, i) - middle[i], b = value(row + 1, i) - middle[i];
        sums[i] += a * a, odd[i] += b * b;
      }
    }
    for (int i = 0; i < N; ++i) {
      if (rows % 2 == 1) {
        const V a = value(rows - 1, i) - middle[i];
        sums[i] += a * a;
      }
      store(mean + channel + i * lanes<V>(), middle[i]);
      store(squares + channel + i * lanes<V>(), sums[i] + odd[i]);
    }
  });
}

// ReLU. A NaN passes through, since the comparison is false for it.
template <typename V>
inline V clamped(V value) {
  return value <= 0.0f ? V{} : value;
}

// Returns 2^n, where the integer n is in the low bits of `shifted`; see SHIFT below.
inline Floats power_of_two(Floats shifted) { return bits<Floats>((bits<Ints>(shifted) + 127) << 23); }
inline float power_of_two(float shifted) { return bits<float>((bits<uint32_t>(shifted) + 127) << 23); }

// Computes 1 / (1 + e^-y). With -y = n ln 2 + r, e^r is approximated by its Taylor series up to
// r^6, with an error of at most 1.2e-7.
template <typename V>
INLINED V sigmoid(V y) {
  // `y` is clamped to this bound. Beyond it the result is 1, or so small that products with it
  // would be subnormal.
  constexpr float BOUND = 60.0f;
  // 1.5 * 2^23. Adding it rounds a value to an integer, which ends up in the low bits.
  constexpr float SHIFT = 12582912.0f;
  constexpr float LOG2_E = 1.44269504f, LN_2_HIGH = 0.693359375f, LN_2_LOW = -2.12194440e-4f;
  y = y < BOUND ? y : V{} + BOUND;
  y = y > -BOUND ? y : V{} - BOUND;
  const V shifted = SHIFT - y * LOG2_E, n = shifted - SHIFT, r = -y - n * LN_2_HIGH - n * LN_2_LOW;
  const V series = 1 + r * (1 + r * (1.0f / 2 + r * (1.0f / 6 + r * (1.0f / 24 + r * (1.0f / 120 + r * (1.0f / 720))))));
  return 1 / (1 + series * power_of_two(shifted));
}

template <Activation ACTIVATION>
void apply_with(const float* x, const float* residual, float* out, size_t rows, size_t channels, Affine affine) {
  for (size_t row = 0; row < rows; ++row) {
    by_channels<1>(channels, [=](auto width, size_t channel) {
      using V = typename decltype(width)::V;
      const size_t i = row * channels + channel;
      V y = load<V>(x + i) * load<V>(affine.scale + channel) + load<V>(affine.shift + channel);
      if (residual != nullptr) y += load<V>(residual + i);
      if (ACTIVATION == Activation::RELU) y = clamped(y);
      if (ACTIVATION == Activation::SILU) y *= sigmoid(y);
      store(out + i, y);
    });
  }
}

void apply(const float* x, const float* residual, float* out, size_t rows, size_t channels, Affine affine, Activation activation) {
  switch (activation) {
    case Activation::NONE: return apply_with<Activation::NONE>(x, residual, out, rows, channels, affine);
    case Activation::RELU: return apply_with<Activation::RELU>(x, residual, out, rows, channels, affine);
    case Activation::SILU: return apply_with<Activation::SILU>(x, residual, out, rows, channels, affine);
  }
}

template <Activation ACTIVATION>
void sums_with(const Arriving arriving, size_t begin, size_t end, size_t channels, float* sums, float* products) {
  for (size_t row = begin; row < end; ++row) {
    by_channels<1>(channels, [=](auto width, size_t c) {
      using V = typename decltype(width)::V;
      const size_t i = row * channels + c;
      const V x = load<V>(arriving.x + i);
      V dy = load<V>(arriving.gradient + i);
      if (ACTIVATION == Activation::RELU) dy = load<V>(arriving.out + i) <= 0.0f ? V{} : dy;
      if (ACTIVATION == Activation::SILU) {
        const V y = x * load<V>(arriving.affine.scale + c) + load<V>(arriving.affine.shift + c), share = sigmoid(y);
        dy *= share * (1 + y * (1 - share));
      }
      if (arriving.dy != nullptr) store(arriving.dy + i, dy);
      store(sums + c, load<V>(sums + c) + dy);
      store(products + c, load<V>(products + c) + dy * (x - load<V>(arriving.mean + c)));
    });
  }
}

void sums(const Arriving& arriving, size_t begin, size_t end, size_t channels, float* sums, float* products) {
  switch (arriving.activation) {
    case Activation::NONE: return sums_with<Activation::NONE>(arriving, begin, end, channels, sums, products);
    case Activation::RELU: return sums_with<Activation::RELU>(arriving, begin, end, channels, sums, products);
    case Activation::SILU: return sums_with<Activation::SILU>(arriving, begin, end, channels, sums, products);
  }
}

// The gradient coefficients of one channel, or of one register of channels.
template <typename V>
struct Slope {
  V mean, gain, slope, offset;

  Slope(const Slopes& slopes, size_t channel)
      : mean(load<V>(slopes.mean + channel)),
        gain(load<V>(slopes.gain + channel)),
        slope(load<V>(slopes.slope + channel)),
        offset(load<V>(slopes.offset + channel)) {}

  V of(V x) const { return (x - mean) * slope + offset; }
};

void gradient(const float* dy, const float* x, float* dx, size_t rows, size_t channels, Slopes slopes) {
  for (size_t row = 0; row < rows; ++row) {
    by_channels<1>(channels, [=](auto width, size_t channel) {
      using V = typename decltype(width)::V;
      const size_t i = row * channels + channel;
      const Slope<V> slope(slopes, channel);
      store(dx + i, load<V>(dy + i) * slope.gain + slope.of(load<V>(x + i)));
    });
  }
}

// The offsets, in elements, of the two input rows that one pooled row covers.
struct PixelRows {
  size_t top, bottom;

  PixelRows(size_t pooled, const Windows& windows) {
    const size_t image = pooled / windows.pooled_height(), row = pooled % windows.pooled_height();
    const size_t values = windows.width * windows.channels;
    top = (image * windows.height + 2 * row) * values;
    bottom = top + values;
  }
};

// Calls `body(Width, index of the pooled value, indexes of its four input values, channel)` for
// each window in the pooled rows from `pooled` to `pooled_end`.
template <typename Body>
inline void by_windows(size_t pooled, size_t pooled_end, const Windows& windows, Body body) {
  const size_t channels = windows.channels, columns = windows.pooled_width();
  for (size_t row = pooled; row < pooled_end; ++row) {
    const PixelRows rows(row, windows);
    for (size_t column = 0; column < columns; ++column) {
      const size_t left = 2 * column * channels;
      by_channels<1>(channels, [&](auto width, size_t c) {
        const size_t top = rows.top + left + c, bottom = rows.bottom + left + c;
        const size_t pixels[4] = {top, top + channels, bottom, bottom + channels};
        body(width, (row * columns + column) * channels + c, pixels, c);
      });
    }
  }
}

void pool(const float* x, float* out, uint8_t* picks, float* picked, size_t pooled, size_t pooled_end, Windows windows,
          Affine affine) {
  by_windows(pooled, pooled_end, windows, [=](auto width, size_t value, const size_t(&pixels)[4], size_t channel) {
    using V = typename decltype(width)::V;
    using Picks = decltype(load_picks(picks, V{}));
    const V scale = load<V>(affine.scale + channel), shift = load<V>(affine.shift + channel);
    V source = load<V>(x + pixels[0]), largest = source * scale + shift;
    Picks pick = {};
    for (int i = 1; i < 4; ++i) {
      const V pixel = load<V>(x + pixels[i]), y = pixel * scale + shift;
      // As in libtorch's pooling, ties go to the first pixel, and NaN counts as the largest.
      const auto larger = (y > largest) | (y != y);
      largest = larger ? y : largest;
      source = larger ? pixel : source;
      pick = larger ? Picks{} + i : pick;
    }
    store(out + value, clamped(largest));
    store(picked + value, source);
    store_picks(picks + value, largest <= 0.0f ? Picks{} + NO_PIXEL : pick);
  });
}

void pool_gradient(const float* gradient, const uint8_t* picks, const float* x, float* dx, size_t pooled, size_t pooled_end,
                   Windows windows, Slopes slopes) {
  by_windows(pooled, pooled_end, windows, [=](auto width, size_t value, const size_t(&pixels)[4], size_t channel) {
    using V = typename decltype(width)::V;
    const Slope<V> slope(slopes, channel);
    const auto pick = load_picks(picks + value, V{});
    const V dy = load<V>(gradient + value) * slope.gain;
    for (int i = 0; i < 4; ++i) {
      store(dx + pixels[i], (pick == i ? dy : V{}) + slope.of(load<V>(x + pixels[i])));
    }
  });
  // With an odd width or height, the last column or row is in no window. Its gradient comes only
  // through the batch statistics.
  const auto alone = [=](size_t first, size_t count) {
    for (size_t pixel = first; pixel < first + count * windows.channels; pixel += windows.channels) {
      by_channels<1>(windows.channels, [=](auto width, size_t channel) {
        using V = typename decltype(width)::V;
        const size_t i = pixel + channel;
        store(dx + i, Slope<V>(slopes, channel).of(load<V>(x + i)));
      });
    }
  };
  for (size_t row = pooled; row < pooled_end; ++row) {
    const PixelRows rows(row, windows);
    const size_t last_column = (windows.width - 1) * windows.channels;
    if (windows.width % 2 == 1) alone(rows.top + last_column, 1), alone(rows.bottom + last_column, 1);
    const bool is_last = (row + 1) % windows.pooled_height() == 0;
    if (is_last && windows.height % 2 == 1) alone(rows.bottom + windows.width * windows.channels, windows.width);
  }
}

}  // namespace

namespace convoy {
extern const NormaliseKernels CONVOY_KERNELS = {moments, apply, sums, gradient, pool, pool_gradient};
}
