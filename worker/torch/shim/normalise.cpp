// Implements the fused BatchNorm of normalise.h. A channels-last tensor is treated as a matrix with
// one row per pixel. This file splits the rows into blocks for the threads and combines their sums;
// the inner loops are in normalise_kernels.h.
#include "normalise.h"

#include <ATen/ATen.h>
#include <ATen/Parallel.h>

#include <algorithm>
#include <cmath>
#include <vector>

#include "capability.h"

namespace convoy {
namespace {

// The minimum rows per block. With fewer, the per-block sums would take about as much memory as the
// data.
constexpr size_t LEAST_ROWS = 32;
// The target number of values per block: 16 KiB, half of the smallest L1 cache in use.
constexpr size_t BLOCK_VALUES = 4096;

const NormaliseKernels& kernels() {
#ifdef CONVOY_X86
  if (capability() == Capability::AVX512) return normalise_avx512;
  if (capability() == Capability::AVX2) return normalise_avx2;
#endif
  return normalise_baseline;
}

struct Shape {
  size_t images, channels, height, width;

  explicit Shape(const at::Tensor& x)
      : images(x.size(0)), channels(x.size(1)), height(x.size(2)), width(x.size(3)) {}

  size_t rows() const { return images * height * width; }
  size_t pooled_rows() const { return images * (height / 2) * (width / 2); }
  Windows windows() const { return {height, width, channels}; }
};

// Splits rows into blocks of equal length, except for the last. The boundaries depend only on the
// tensor's shape, so that sums are the same for any number of threads.
struct Blocks {
  size_t rows, length;

  static Blocks of_pixels(const Shape& shape) { return of_rows(shape.rows(), shape.channels); }
  static Blocks of_pooled_pixels(const Shape& shape) { return of_rows(shape.pooled_rows(), shape.channels); }
  static Blocks of_rows(size_t rows, size_t channels) { return {rows, std::max(LEAST_ROWS, BLOCK_VALUES / channels)}; }

  // Here a row is one horizontal line of 2x2 pooling windows.
  static Blocks of_windows(const Shape& shape) {
    const size_t columns = shape.width / 2;
    const size_t pixels = std::max(LEAST_ROWS, BLOCK_VALUES / shape.channels);
    return {shape.images * (shape.height / 2), std::max<size_t>(1, pixels / columns)};
  }

  size_t count() const { return (rows + length - 1) / length; }

  // Calls `body(block, first row, end row)` for each block, in parallel.
  template <typename Body>
  void each(Body body) const {
    at::parallel_for(0, count(), 1, [&](int64_t begin, int64_t end) {
      for (size_t block = begin; block < static_cast<size_t>(end); ++block) {
        body(block, block * length, std::min(rows, (block + 1) * length));
      }
    });
  }
};

// Two partial results per block and channel. They are computed in parallel, then added in f64 in
// block order.
struct Partials {
  size_t channels;
  std::vector<float> first, second;

  Partials(size_t blocks, size_t channels) : channels(channels), first(blocks * channels), second(blocks * channels) {}

  static std::vector<double> total(const std::vector<float>& parts, size_t channels) {
    std::vector<double> sums(channels);
    for (size_t begin = 0; begin < parts.size(); begin += channels) {
      for (size_t c = 0; c < channels; ++c) sums[c] += parts[begin + c];
    }
    return sums;
  }
};

// Combines the blocks' means and sums of squared deviations, following Chan, Golub, LeVeque,
// "Algorithms for computing the sample variance" (1983). The total is the sum of the blocks' own
// squared deviations, plus each block mean's squared distance from the overall mean times the
// block's length.
void combine(const Partials& parts, const Blocks& blocks, std::vector<double>& mean, std::vector<double>& squares) {
  const size_t channels = parts.channels;
  const auto length = [&](size_t block) {
    return static_cast<double>(std::min(blocks.length, blocks.rows - block * blocks.length));
  };
  for (size_t block = 0; block < blocks.count(); ++block) {
    for (size_t c = 0; c < channels; ++c) mean[c] += length(block) * parts.first[block * channels + c];
  }
  for (size_t c = 0; c < channels; ++c) mean[c] /= static_cast<double>(blocks.rows);
  for (size_t block = 0; block < blocks.count(); ++block) {
    for (size_t c = 0; c < channels; ++c) {
      const double distance = parts.first[block * channels + c] - mean[c];
      squares[c] += parts.second[block * channels + c] + length(block) * distance * distance;
    }
  }
}

void move_running(float& kept, double momentum, double value) { kept = static_cast<float>(momentum * value + (1.0 - momentum) * kept); }

// Computes and owns the per-channel `scale` and `shift` of an Affine.
struct AffineValues {
  std::vector<float> scale, shift;

  AffineValues(const at::Tensor& weights, const at::Tensor& biases, const Statistics& statistics) {
    const float* const weight = weights.const_data_ptr<float>();
    const float* const bias = biases.const_data_ptr<float>();
    const float* const mean = statistics.mean.const_data_ptr<float>();
    const float* const inverse = statistics.inverse_deviation.const_data_ptr<float>();
    for (int64_t c = 0; c < weights.numel(); ++c) {
      scale.push_back(inverse[c] * weight[c]);
      shift.push_back(bias[c] - mean[c] * scale.back());
    }
  }

  Affine pointers() const { return {scale.data(), shift.data()}; }
};

// From the per-channel sums over dy, computes the gradients of weight and bias, and the
// coefficients for the gradient of x:
// dx = weight / deviation * (dy - mean(dy) - xhat * mean(dy * xhat)), xhat = (x - mean) / deviation.
struct SlopeValues {
  std::vector<float> gain, slope, offset;
  const float* mean;
  at::Tensor weight_gradient, bias_gradient;

  SlopeValues(const Partials& parts, size_t values, const at::Tensor& weight, const Statistics& statistics)
      : mean(statistics.mean.const_data_ptr<float>()),
        weight_gradient(at::empty_like(weight)),
        bias_gradient(at::empty_like(weight)) {
    const std::vector<double> sums = Partials::total(parts.first, parts.channels);
    const std::vector<double> products = Partials::total(parts.second, parts.channels);
    const float* const weights = weight.const_data_ptr<float>();
    const float* const inverses = statistics.inverse_deviation.const_data_ptr<float>();
    float *const of_weight = weight_gradient.data_ptr<float>(), *const of_bias = bias_gradient.data_ptr<float>();
    for (size_t c = 0; c < parts.channels; ++c) {
      const double inverse = inverses[c], scale = inverse * weights[c], count = static_cast<double>(values);
      of_weight[c] = static_cast<float>(products[c] * inverse);
      of_bias[c] = static_cast<float>(sums[c]);
      gain.push_back(static_cast<float>(scale));
      slope.push_back(statistics.are_own ? static_cast<float>(-scale * inverse * inverse * products[c] / count) : 0.0f);
      offset.push_back(statistics.are_own ? static_cast<float>(-scale * sums[c] / count) : 0.0f);
    }
  }

  Slopes pointers() const { return {mean, gain.data(), slope.data(), offset.data()}; }
};

// Computes each block's per-channel sums of dy and of dy * (x - mean).
Partials sums(const Arriving& arriving, const Blocks& blocks, size_t channels) {
  Partials parts(blocks.count(), channels);
  blocks.each([&](size_t block, size_t begin, size_t end) {
    kernels().sums(arriving, begin, end, channels, &parts.first[block * channels], &parts.second[block * channels]);
  });
  return parts;
}

const float* values_or_null(const at::Tensor& tensor) { return tensor.defined() ? tensor.const_data_ptr<float>() : nullptr; }

at::Tensor empty(at::IntArrayRef shape, const at::TensorOptions& options) {
  return at::empty(shape, options, at::MemoryFormat::ChannelsLast);
}

}  // namespace

Statistics measure(const at::Tensor& x, const BatchNorm& norm) {
  // The last field is `are_own`: the running statistics don't come from this batch.
  if (!norm.is_training) return {norm.running_mean.clone(), (norm.running_var + norm.epsilon).rsqrt_(), false};
  const Shape shape(x);
  const Blocks blocks = Blocks::of_pixels(shape);
  const float* const values = x.const_data_ptr<float>();
  const size_t channels = shape.channels;
  Partials parts(blocks.count(), channels);
  blocks.each([&](size_t block, size_t begin, size_t end) {
    kernels().moments(values + begin * channels, end - begin, channels, &parts.first[block * channels],
                      &parts.second[block * channels]);
  });
  std::vector<double> mean(channels), squares(channels);
  combine(parts, blocks, mean, squares);

  const auto count = static_cast<double>(shape.rows());
  const Statistics statistics{at::empty({x.size(1)}, x.options()), at::empty({x.size(1)}, x.options()), true};
  float *const means = statistics.mean.data_ptr<float>(), *const inverses = statistics.inverse_deviation.data_ptr<float>();
  float *const running_mean = norm.running_mean.data_ptr<float>(), *const running_var = norm.running_var.data_ptr<float>();
  for (size_t c = 0; c < channels; ++c) {
    means[c] = static_cast<float>(mean[c]);
    inverses[c] = static_cast<float>(1.0 / std::sqrt(squares[c] / count + norm.epsilon));
    move_running(running_mean[c], norm.momentum, mean[c]);
    move_running(running_var[c], norm.momentum, squares[c] / (count - 1.0));
  }
  return statistics;
}

at::Tensor normalise(const at::Tensor& x, const at::Tensor& residual, const BatchNorm& norm, const Statistics& statistics,
                     Activation activation) {
  const Shape shape(x);
  const AffineValues affine(norm.weight, norm.bias, statistics);
  at::Tensor out = at::empty_like(x);
  const float* const values = x.const_data_ptr<float>();
  const float* const added = values_or_null(residual);
  float* const results = out.data_ptr<float>();
  Blocks::of_pixels(shape).each([&](size_t, size_t begin, size_t end) {
    const size_t first = begin * shape.channels;
    kernels().apply(values + first, added == nullptr ? nullptr : added + first, results + first, end - begin, shape.channels,
                    affine.pointers(), activation);
  });
  return out;
}

NormGradients normalise_backward(const at::Tensor& gradient, const Normalised& forward) {
  const auto& [x, weight, bias, out, statistics, activation, has_residual] = forward;
  const Shape shape(x);
  const Blocks blocks = Blocks::of_pixels(shape);
  const AffineValues affine(weight, bias, statistics);
  const at::Tensor dx = empty(x.sizes(), x.options());
  // dy is the gradient before the activation; without an activation it is the incoming gradient.
  // With a residual, dy is also the residual's gradient and needs its own memory. Otherwise it is
  // temporary and can share the memory of dx.
  const at::Tensor dy = activation == Activation::NONE ? gradient : has_residual ? empty(x.sizes(), x.options()) : dx;
  const Arriving arriving{gradient.const_data_ptr<float>(), x.const_data_ptr<float>(), values_or_null(out),
                          statistics.mean.const_data_ptr<float>(), affine.pointers(), activation,
                          dy.is_same(gradient) ? nullptr : dy.data_ptr<float>()};
  const SlopeValues slopes(sums(arriving, blocks, shape.channels), shape.rows(), weight, statistics);
  const float* const passed = dy.const_data_ptr<float>();
  float* const results = dx.data_ptr<float>();
  blocks.each([&](size_t, size_t begin, size_t end) {
    const size_t first = begin * shape.channels;
    kernels().gradient(passed + first, arriving.x + first, results + first, end - begin, shape.channels, slopes.pointers());
  });
  return {dx, slopes.weight_gradient, slopes.bias_gradient, has_residual ? dy : at::Tensor()};
}

Pooled norm_pool_relu(const at::Tensor& x, const BatchNorm& norm, const Statistics& statistics) {
  const Shape shape(x);
  const AffineValues affine(norm.weight, norm.bias, statistics);
  const int64_t pooled[] = {x.size(0), x.size(1), x.size(2) / 2, x.size(3) / 2};
  Pooled made{empty(pooled, x.options()), empty(pooled, x.options().dtype(at::kByte)), empty(pooled, x.options())};
  const float* const values = x.const_data_ptr<float>();
  float* const results = made.out.data_ptr<float>();
  uint8_t* const pixels = made.picks.data_ptr<uint8_t>();
  float* const picked = made.picked.data_ptr<float>();
  Blocks::of_windows(shape).each([&](size_t, size_t begin, size_t end) {
    kernels().pool(values, results, pixels, picked, begin, end, shape.windows(), affine.pointers());
  });
  return made;
}

NormGradients norm_pool_relu_backward(const at::Tensor& gradient, const Pooled& pooled, const at::Tensor& x,
                                      const at::Tensor& weight, const Statistics& statistics) {
  const Shape shape(x);
  const float* const given = gradient.const_data_ptr<float>();
  // Only the pixels that the pooling picked have a nonzero dy, so sum over those alone.
  const Arriving arriving{given, pooled.picked.const_data_ptr<float>(), pooled.out.const_data_ptr<float>(),
                          statistics.mean.const_data_ptr<float>(), {}, Activation::RELU, nullptr};
  const Partials parts = sums(arriving, Blocks::of_pooled_pixels(shape), shape.channels);
  const SlopeValues slopes(parts, shape.rows(), weight, statistics);
  NormGradients gradients{empty(x.sizes(), x.options()), slopes.weight_gradient, slopes.bias_gradient, {}};
  const uint8_t* const pixels = pooled.picks.const_data_ptr<uint8_t>();
  const float* const values = x.const_data_ptr<float>();
  float* const dx = gradients.x.data_ptr<float>();
  Blocks::of_windows(shape).each([&](size_t, size_t begin, size_t end) {
    kernels().pool_gradient(given, pixels, values, dx, begin, end, shape.windows(), slopes.pointers());
  });
  return gradients;
}

}  // namespace convoy
