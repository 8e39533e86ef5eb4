// CPU BatchNorm fused with the operations that follow it (a residual addition and an activation, or
// pooling and ReLU), forward and backward. The inner loops are in normalise_kernels.h.
#pragma once
#include <ATen/core/Tensor.h>

#include "normalise_kernels.h"

namespace convoy {

// A BatchNorm layer. Each tensor has one value per channel.
struct BatchNorm {
  at::Tensor weight, bias, running_mean, running_var;
  double momentum, epsilon;
  // Whether it uses the statistics of the batch, and not the running ones.
  bool is_training;
};

// The statistics that a batch is normalised with: f32, one value per channel.
struct Statistics {
  at::Tensor mean, inverse_deviation;
  // Whether they were computed from the batch, so that gradients flow through them.
  bool are_own;
};

// Gradients of `x`, of weight and bias, and of what was added to the normalised values.
struct NormGradients {
  at::Tensor x, weight, bias, residual;
};

// In training, returns the batch's statistics and updates the running ones. Otherwise returns the
// running statistics.
Statistics measure(const at::Tensor& x, const BatchNorm& norm);

// What the backward pass of `normalise` needs. `out` is set only with ReLU.
struct Normalised {
  at::Tensor x, weight, bias, out;
  Statistics statistics;
  Activation activation;
  bool has_residual;
};

// Computes activation(norm(x) + residual). `residual` may be undefined, and must be with SiLU.
at::Tensor normalise(const at::Tensor& x, const at::Tensor& residual, const BatchNorm& norm, const Statistics& statistics,
                     Activation activation);
NormGradients normalise_backward(const at::Tensor& gradient, const Normalised& forward);

// `out` is the pooled result, `picks` says which pixel of its window each value came from, and
// `picked` is that pixel's value in `x`. The sums of the backward pass need only those pixels.
struct Pooled {
  at::Tensor out, picks, picked;
};

// max(0, max_pool2d(norm(x), 2)).
Pooled norm_pool_relu(const at::Tensor& x, const BatchNorm& norm, const Statistics& statistics);
NormGradients norm_pool_relu_backward(const at::Tensor& gradient, const Pooled& pooled, const at::Tensor& x,
                                      const at::Tensor& weight, const Statistics& statistics);

}  // namespace convoy
