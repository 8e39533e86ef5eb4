// Without cuDNN, LSTM and GRU on CUDA call fused cells, for which the CPU has no kernels.
#pragma once

#include <ATen/ops/cat_ops.h>

#include <tuple>

#include "twins.h"

namespace stand_in {

inline Tensor with_bias(const Tensor& gates, const OptionalTensor& bias) {
  return is_given(bias) ? gates.add(*bias) : gates;
}

inline Tensor one_minus(const Tensor& x) { return x.neg().add(1); }

// The derivatives, from the functions' results.
inline Tensor sigmoid_slope(const Tensor& y) { return y.mul(one_minus(y)); }
inline Tensor tanh_slope(const Tensor& y) { return one_minus(y.square()); }

inline Tensor side_by_side(at::TensorList parts) { return at::_ops::cat::call(parts, 1); }

// Returns the hidden state, the cell state, and the activated gates for the backward pass.
inline std::tuple<Tensor, Tensor, Tensor> lstm_cell(const Tensor& input_gates,
                                                    const Tensor& hidden_gates, const Tensor& cx,
                                                    const OptionalTensor& input_bias,
                                                    const OptionalTensor& hidden_bias) {
  const BelowAutograd below;
  const auto sums =
      with_bias(input_gates, input_bias).add(with_bias(hidden_gates, hidden_bias)).chunk(4, 1);
  const Tensor input = sums[0].sigmoid();
  const Tensor forget = sums[1].sigmoid();
  const Tensor candidate = sums[2].tanh();
  const Tensor output = sums[3].sigmoid();
  const Tensor cy = forget.mul(cx).addcmul(input, candidate);
  return {output.mul(cy.tanh()), cy, side_by_side({input, forget, candidate, output})};
}

// Returns the gradients of the gates, the old cell state and the biases.
inline std::tuple<Tensor, Tensor, Tensor> lstm_cell_backward(const OptionalTensor& grad_hy,
                                                             const OptionalTensor& grad_cy,
                                                             const Tensor& cx, const Tensor& cy,
                                                             const Tensor& gates, bool has_bias) {
  const BelowAutograd below;
  const auto parts = gates.chunk(4, 1);
  const Tensor &input = parts[0], &forget = parts[1], &candidate = parts[2], &output = parts[3];
  const Tensor squashed = cy.tanh();
  const Tensor grad_hidden = is_given(grad_hy) ? *grad_hy : cy.new_zeros(cy.sizes());
  Tensor grad_cell = grad_hidden.mul(output).mul(tanh_slope(squashed));
  if (is_given(grad_cy)) grad_cell = grad_cell.add(*grad_cy);
  const Tensor grad_gates = side_by_side({
      grad_cell.mul(candidate).mul(sigmoid_slope(input)),
      grad_cell.mul(cx).mul(sigmoid_slope(forget)),
      grad_cell.mul(input).mul(tanh_slope(candidate)),
      grad_hidden.mul(squashed).mul(sigmoid_slope(output)),
  });
  return {grad_gates, grad_cell.mul(forget), has_bias ? grad_gates.sum(0) : Tensor()};
}

// Returns the hidden state, and what the backward pass needs.
inline std::tuple<Tensor, Tensor> gru_cell(const Tensor& input_gates, const Tensor& hidden_gates,
                                           const Tensor& hx, const OptionalTensor& input_bias,
                                           const OptionalTensor& hidden_bias) {
  const BelowAutograd below;
  const auto input = with_bias(input_gates, input_bias).chunk(3, 1);
  const auto hidden = with_bias(hidden_gates, hidden_bias).chunk(3, 1);
  const Tensor reset = input[0].add(hidden[0]).sigmoid();
  const Tensor update = input[1].add(hidden[1]).sigmoid();
  const Tensor candidate = input[2].addcmul(reset, hidden[2]).tanh();
  return {candidate.addcmul(update, hx.sub(candidate)),
          side_by_side({reset, update, candidate, hx, hidden[2]})};
}

// Returns the gradients of the input gates, the hidden gates, the old state and both biases.
inline std::tuple<Tensor, Tensor, Tensor, Tensor, Tensor> gru_cell_backward(const Tensor& grad_hy,
                                                                            const Tensor& saved,
                                                                            bool has_bias) {
  const BelowAutograd below;
  const auto parts = saved.chunk(5, 1);
  const Tensor &reset = parts[0], &update = parts[1], &candidate = parts[2];
  const Tensor &hx = parts[3], &hidden_candidate = parts[4];
  const Tensor grad_candidate = grad_hy.mul(one_minus(update)).mul(tanh_slope(candidate));
  const Tensor grad_update = grad_hy.mul(hx.sub(candidate)).mul(sigmoid_slope(update));
  const Tensor grad_reset = grad_candidate.mul(hidden_candidate).mul(sigmoid_slope(reset));
  const Tensor grad_input = side_by_side({grad_reset, grad_update, grad_candidate});
  const Tensor grad_hidden = side_by_side({grad_reset, grad_update, grad_candidate.mul(reset)});
  return {grad_input, grad_hidden, grad_hy.mul(update), has_bias ? grad_input.sum(0) : Tensor(),
          has_bias ? grad_hidden.sum(0) : Tensor()};
}

}  // namespace stand_in
