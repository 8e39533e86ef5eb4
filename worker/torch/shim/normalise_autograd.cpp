// Wraps the fused BatchNorm of normalise.h in autograd functions, and exposes them through the C
// interface.
#include <ATen/ATen.h>
#include <ATen/autocast_mode.h>
#include <torch/csrc/autograd/custom_function.h>

#include <optional>
#include <tuple>

#include "gpu_norm.h"
#include "guarded.h"
#include "layout.h"
#include "normalise.h"
#include "shim.h"

namespace {

using at::Tensor;
using convoy::Activation;
using convoy::arriving;
using convoy::BatchNorm;
using convoy::NormGradients;
using convoy::Pooled;
using convoy::Statistics;
using torch::autograd::AutogradContext;
using torch::autograd::variable_list;

// `weight` and `bias` are passed separately from `norm`, because autograd tracks only tensors that
// are direct arguments.
struct Norm : torch::autograd::Function<Norm> {
  static Tensor forward(AutogradContext* context, const Tensor& x, const Tensor& weight, const Tensor& bias,
                        const std::optional<Tensor>& residual, const BatchNorm* norm, Activation activation) {
    const Statistics statistics = convoy::measure(x, *norm);
    Tensor out = convoy::normalise(x, residual.value_or(Tensor()), *norm, statistics, activation);
    // Save the output only if ReLU needs it, so that later calls may otherwise modify it in place.
    const Tensor needed = activation == Activation::RELU ? out : Tensor();
    context->save_for_backward({x, weight, bias, needed, statistics.mean, statistics.inverse_deviation});
    context->saved_data["kind"] = std::tuple(statistics.are_own, static_cast<int64_t>(activation), residual.has_value());
    return out;
  }

  static variable_list backward(AutogradContext* context, const variable_list& gradients) {
    const variable_list saved = context->get_saved_variables();
    const auto [are_own, activation, has_residual] = context->saved_data["kind"].to<std::tuple<bool, int64_t, bool>>();
    const convoy::Normalised forward{
        saved[0], saved[1], saved[2], saved[3], {saved[4], saved[5], are_own}, static_cast<Activation>(activation), has_residual};
    NormGradients found = convoy::normalise_backward(arriving(gradients[0]), forward);
    return {found.x, found.weight, found.bias, found.residual, {}, {}};
  }
};

struct NormPoolRelu : torch::autograd::Function<NormPoolRelu> {
  static Tensor forward(AutogradContext* context, const Tensor& x, const Tensor& weight, const Tensor&, const BatchNorm* norm) {
    const Statistics statistics = convoy::measure(x, *norm);
    const Pooled pooled = convoy::norm_pool_relu(x, *norm, statistics);
    context->save_for_backward(
        {x, weight, pooled.out, pooled.picks, pooled.picked, statistics.mean, statistics.inverse_deviation});
    context->saved_data["are_own"] = statistics.are_own;
    return pooled.out;
  }

  static variable_list backward(AutogradContext* context, const variable_list& gradients) {
    const variable_list saved = context->get_saved_variables();
    const Statistics statistics{saved[5], saved[6], context->saved_data["are_own"].toBool()};
    NormGradients found =
        convoy::norm_pool_relu_backward(arriving(gradients[0]), Pooled{saved[2], saved[3], saved[4]}, saved[0], saved[1], statistics);
    return {found.x, found.weight, found.bias, {}};
  }
};

BatchNorm tensors_of(const convoy_batch_norm& norm) {
  return {*norm.weight, *norm.bias, *norm.running_mean, *norm.running_var, norm.momentum, norm.epsilon, norm.is_training};
}

// Whether the CPU kernels support these tensors.
bool are_taken(const Tensor& x, const convoy_batch_norm& norm) {
  if (at::autocast::is_autocast_enabled(at::kCPU) || !convoy::is_channels_last(x)) return false;
  // One value per channel has no variance. Leave that case to libtorch, which reports the error.
  if (norm.is_training && x.numel() == x.size(1)) return false;
  for (const Tensor* values : {norm.weight, norm.bias, norm.running_mean, norm.running_var}) {
    if (!convoy::is_per_channel(*values, x)) return false;
  }
  return true;
}

}  // namespace

extern "C" {

char* convoy_norm(at::Tensor* x, convoy_batch_norm norm, at::Tensor* residual, int64_t activation, at::Tensor** out) {
  return convoy::guarded([&] {
    *out = nullptr;
    // SiLU with a residual is unsupported, because its gradient is computed from `x` alone.
    if (residual != nullptr && static_cast<Activation>(activation) == Activation::SILU) return;
    const auto added = residual == nullptr ? std::nullopt : std::optional<Tensor>(*residual);
    const BatchNorm layer = tensors_of(norm);
    if (x->is_cuda()) {
      const Tensor result = convoy::gpu_norm(*x, added.value_or(Tensor()), layer, static_cast<Activation>(activation));
      if (result.defined()) *out = new Tensor(result);
      return;
    }
    if (!are_taken(*x, norm)) return;
    if (residual != nullptr && (!convoy::is_channels_last(*residual) || residual->sizes() != x->sizes())) return;
    *out = new Tensor(Norm::apply(*x, layer.weight, layer.bias, added, &layer, static_cast<Activation>(activation)));
  });
}

char* convoy_norm_pool_relu(at::Tensor* x, convoy_batch_norm norm, at::Tensor** out) {
  return convoy::guarded([&] {
    *out = nullptr;
    if (!are_taken(*x, norm) || x->size(2) < 2 || x->size(3) < 2) return;
    const BatchNorm layer = tensors_of(norm);
    *out = new Tensor(NormPoolRelu::apply(*x, layer.weight, layer.bias, &layer));
  });
}

}  // extern "C"
