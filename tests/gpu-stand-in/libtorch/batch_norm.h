// The fused kernels of SyncBatchNorm, which the CPU lacks. They take host tensors, and demand the
// types and shapes that CUDA's do. Where those depend on the layout, the stricter demand applies.
#pragma once

#include <ATen/OpMathType.h>

#include <tuple>

#include "twins.h"

namespace stand_in {

inline void check_type(const Tensor& tensor, at::ScalarType type) {
  TORCH_CHECK(tensor.scalar_type() == type, "expected scalar type ", type, " but found ",
              tensor.scalar_type());
}

inline void check_array(const Tensor& tensor, at::ScalarType type, c10::IntArrayRef sizes) {
  check_type(tensor, type);
  TORCH_CHECK(tensor.sizes() == sizes, "expected sizes ", sizes, " but found ", tensor.sizes());
}

// The input of a kernel as [samples, channels, positions], in the type of its statistics.
class Channels {
 public:
  explicit Channels(const Tensor& input)
      : input_(input), type_(at::toOpMathType(input.scalar_type())) {
    TORCH_CHECK(input.is_floating_point(), "\"batch_norm_cuda\" not implemented for '",
                input.scalar_type(), "'");
    TORCH_CHECK(input.numel() > 0, "the fused kernels of BatchNorm take no empty input");
  }

  Tensor values() const { return values_of(input_); }

  // Also for a gradient, which must have the input's type and sizes.
  Tensor values_of(const Tensor& tensor) const {
    check_array(tensor, input_.scalar_type(), input_.sizes());
    return tensor.to(type_).reshape({input_.size(0), input_.size(1), -1});
  }

  // Checks a vector with a value for each channel, and makes it broadcast over `values`.
  Tensor column(const Tensor& vector, at::ScalarType expected) const {
    check_array(vector, expected, {input_.size(1)});
    return vector.to(type_).unsqueeze(1);
  }

  Tensor column(const Tensor& vector) const { return column(vector, type_); }

  // Weights and biases have either the input's type or that of the statistics.
  at::ScalarType parameter_type(const Tensor& parameter) const {
    return parameter.scalar_type() == input_.scalar_type() ? input_.scalar_type() : type_;
  }

  // The inverse of `values`.
  Tensor output(const Tensor& values, at::MemoryFormat format) const {
    return values.reshape(input_.sizes()).to(input_.scalar_type()).contiguous(format);
  }

 private:
  const Tensor input_;
  const at::ScalarType type_;
};

inline Tensor sum_by_channel(const Tensor& values) { return values.sum(c10::IntArrayRef{0, 2}); }
inline Tensor mean_by_channel(const Tensor& values) { return values.mean(c10::IntArrayRef{0, 2}); }

// Returns each channel's mean and inverse standard deviation.
inline std::tuple<Tensor, Tensor> batch_norm_stats(const Tensor& input, double eps) {
  const Tensor values = Channels(input).values();
  const Tensor mean = mean_by_channel(values);
  const Tensor variance = mean_by_channel(values.sub(mean.unsqueeze(1)).square()).add(eps);
  return {mean, variance.rsqrt().masked_fill(variance.eq(0), 0)};
}

// Combines the statistics of all ranks, one in each row, and updates the running ones. `input` only
// supplies a type. As on CUDA, the result is NaN if the first count is 0, or a row has only zeros.
inline std::tuple<Tensor, Tensor> batch_norm_gather_stats_with_counts(
    const Tensor& input, const Tensor& means, const Tensor& invstds,
    const OptionalTensor& running_mean, const OptionalTensor& running_var, double momentum,
    double eps, const Tensor& counts) {
  const auto running_type = (is_given(running_mean) ? *running_mean : input).scalar_type();
  const auto type = at::toOpMathType(running_type);
  const int64_t ranks = means.size(0), channels = means.size(1);
  check_array(means, type, {ranks, channels});
  check_array(invstds, type, {ranks, channels});
  check_array(counts, running_type, {ranks});

  Tensor mean = means.new_zeros({channels});
  // The sum of the squared distances from the mean.
  Tensor squares = means.new_zeros({channels});
  Tensor total = means.new_zeros({1});
  for (int64_t rank = 0; rank < ranks; ++rank) {
    const Tensor count = counts[rank].to(type);
    const Tensor share = count.div(total.add(count));
    const Tensor distance = means[rank].sub(mean);
    const Tensor variance = invstds[rank].reciprocal().square().sub(eps);
    squares = squares.addcmul(variance, count).addcmul(distance.square(), total.mul(share));
    mean = mean.addcmul(distance, share);
    total = total.add(count);
  }

  const auto update = [&](const OptionalTensor& running, const Tensor& value) {
    if (!is_given(running)) return;
    check_array(*running, running_type, {channels});
    running->copy_(running->to(type).lerp(value, momentum));
  };
  update(running_mean, mean);
  update(running_var, squares.div(total.sub(1)));
  return {mean, squares.div(total).add(eps).rsqrt()};
}

inline Tensor batch_norm_elemt(const Tensor& input, const OptionalTensor& weight,
                               const OptionalTensor& bias, const Tensor& mean,
                               const Tensor& invstd, double /*eps*/) {
  const Channels channels(input);
  const Tensor& first = is_given(weight) ? *weight : is_given(bias) ? *bias : input;
  const auto parameter_type = channels.parameter_type(first);
  Tensor values = channels.values().sub(channels.column(mean)).mul_(channels.column(invstd));
  if (is_given(weight)) values.mul_(channels.column(*weight, parameter_type));
  if (is_given(bias)) values.add_(channels.column(*bias, parameter_type));
  return channels.output(values, input.suggest_memory_format());
}

// Returns each channel's sums of the gradient and of its product with the centred input, and the
// gradients of the weight and the bias. Those that are not asked for are undefined.
inline std::tuple<Tensor, Tensor, Tensor, Tensor> batch_norm_backward_reduce(
    const Tensor& gradient, const Tensor& input, const Tensor& mean, const Tensor& invstd,
    const OptionalTensor& weight, bool needs_input, bool needs_weight, bool needs_bias) {
  const Channels channels(input);
  TORCH_CHECK(is_given(weight) || !(needs_weight || needs_bias),
              "the gradients of the weight and the bias take their type from the weight");
  if (is_given(weight)) channels.column(*weight, channels.parameter_type(*weight));
  channels.column(invstd);
  const Tensor values = channels.values_of(gradient);
  const Tensor sum = sum_by_channel(values);
  const Tensor product = sum_by_channel(channels.values().sub(channels.column(mean)).mul_(values));
  return {needs_input ? sum : Tensor(), needs_input ? product : Tensor(),
          needs_weight ? product.mul(invstd).to(weight->scalar_type()) : Tensor(),
          needs_bias ? sum.clone().to(weight->scalar_type()) : Tensor()};
}

// Returns the input's gradient. The sums are those of all ranks, and `counts` has one for each.
inline Tensor batch_norm_backward_elemt(const Tensor& gradient, const Tensor& input,
                                        const Tensor& mean, const Tensor& invstd,
                                        const OptionalTensor& weight, const Tensor& sum,
                                        const Tensor& product, const Tensor& counts) {
  const Channels channels(input);
  check_type(counts, at::kInt);
  // CUDA would read them without their strides, and give a wrong result.
  for (const Tensor& vector : {mean, invstd, sum, product, counts}) {
    TORCH_CHECK(vector.is_contiguous(), "batch_norm_backward_elemt takes contiguous vectors");
  }
  const Tensor total = counts.sum();
  Tensor factor = channels.column(invstd);
  const Tensor slope = factor.square().mul(channels.column(product)).div(total);
  if (is_given(weight)) factor = factor.mul(channels.column(*weight));
  const Tensor centred = channels.values().sub(channels.column(mean));
  Tensor values = channels.values_of(gradient).sub(channels.column(sum).div(total));
  values.addcmul_(centred, slope, -1).mul_(factor);
  const auto format = input.suggest_memory_format();
  const bool keeps_format = gradient.is_contiguous(format);
  return channels.output(values, keeps_format ? format : at::MemoryFormat::Contiguous);
}

}  // namespace stand_in
