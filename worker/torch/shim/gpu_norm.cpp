// Implements gpu_norm.h. This file allocates the tensors and tells autograd about them. Rust
// launches the kernels, on the default stream as all of a graph's step.
#include "gpu_norm.h"

#include <ATen/ATen.h>
#include <torch/csrc/autograd/custom_function.h>

#include <optional>
#include <tuple>

#include "../../kernels/src/gpu/norm.h"
#include "layout.h"
#include "shim.h"

namespace convoy {
namespace {

// The channels of a thread, which loads them in pieces of 16 bytes.
constexpr int64_t GPU_NORM_LANES = 8;
constexpr uintptr_t GPU_NORM_ALIGNMENT = 16;

std::optional<convoy_gpu_norm> gpu_norm_kernels;

// The numbers are those of `Dtype` in worker/kernels/src/gpu.rs.
std::optional<unsigned> kernel_dtype(const at::Tensor& x) {
  if (x.scalar_type() == at::kFloat) return 0;
  if (x.scalar_type() == at::kHalf) return 1;
  if (x.scalar_type() == at::kBFloat16) return 2;
  return std::nullopt;
}

// Whether `x` lies in memory as an aligned matrix with a row for each pixel.
bool is_matrix_of_pixels(const at::Tensor& x) {
  return x.dim() == 4 && x.is_contiguous(at::MemoryFormat::ChannelsLast) &&
         reinterpret_cast<uintptr_t>(x.const_data_ptr()) % GPU_NORM_ALIGNMENT == 0;
}

bool fits_gpu_norm(const at::Tensor& x, const at::Tensor& residual, const BatchNorm& layer) {
  if (!kernel_dtype(x) || x.numel() == 0 || !is_matrix_of_pixels(x) || x.size(1) % GPU_NORM_LANES != 0) return false;
  // One value per channel has no variance. Leave that case to libtorch, which reports the error.
  if (layer.is_training && x.numel() == x.size(1)) return false;
  for (const at::Tensor& values : {layer.weight, layer.bias, layer.running_mean, layer.running_var}) {
    if (!is_per_channel(values, x)) return false;
  }
  if (!residual.defined()) return true;
  return residual.device() == x.device() && residual.dtype() == x.dtype() && residual.sizes() == x.sizes() &&
         is_matrix_of_pixels(residual);
}

at::Tensor empty_pixels_like(const at::Tensor& x) { return at::empty(x.sizes(), x.options(), at::MemoryFormat::ChannelsLast); }

template <class T = void>
T* address_or_null(const at::Tensor& tensor) {
  return tensor.defined() ? static_cast<T*>(tensor.data_ptr()) : nullptr;
}

// What both directions read. `statistics` has two rows: the means and the inverse deviations.
struct GpuNormState {
  at::Tensor x, weight, bias, statistics, mask;
  Activation activation;
  bool is_training;

  norm::Norm arguments() const {
    norm::Norm result{};
    result.channels = x.size(1);
    result.rows = x.numel() / x.size(1);
    result.dtype = *kernel_dtype(x);
    result.activation = static_cast<norm::Activation>(activation);
    result.is_training = is_training;
    result.x = x.const_data_ptr();
    result.mask = address_or_null<unsigned char>(mask);
    result.weight = weight.const_data_ptr<float>();
    result.bias = bias.const_data_ptr<float>();
    result.mean = statistics.data_ptr<float>();
    result.inverse_deviation = result.mean + result.channels;
    return result;
  }

  void launch(norm::Norm& arguments, bool is_backward) const {
    // libtorch reuses freed memory only for later work on the same stream.
    const at::Tensor scratch = at::empty({gpu_norm_kernels->scratch_length(&arguments)}, weight.options());
    arguments.scratch = scratch.data_ptr<float>();
    const char* const error = gpu_norm_kernels->launch(x.get_device(), &arguments, is_backward);
    TORCH_CHECK(error == nullptr, error);
  }
};

// `weight` and `bias` are passed separately from `layer`, because autograd tracks only tensors that
// are direct arguments.
struct GpuNorm : torch::autograd::Function<GpuNorm> {
  static at::Tensor forward(torch::autograd::AutogradContext* context, const at::Tensor& x, const at::Tensor& weight,
                            const at::Tensor& bias, const std::optional<at::Tensor>& residual, const BatchNorm* layer,
                            Activation activation) {
    GpuNormState state{x, weight, bias, at::empty({2, x.size(1)}, weight.options()), {}, activation, layer->is_training};
    if (activation == Activation::RELU) state.mask = at::empty({x.numel() / GPU_NORM_LANES}, x.options().dtype(at::kByte));
    at::Tensor out = empty_pixels_like(x);
    norm::Norm arguments = state.arguments();
    arguments.residual = address_or_null(residual.value_or(at::Tensor()));
    arguments.out = out.data_ptr();
    arguments.running_mean = layer->running_mean.data_ptr<float>();
    arguments.running_var = layer->running_var.data_ptr<float>();
    arguments.momentum = layer->momentum;
    arguments.epsilon = layer->epsilon;
    state.launch(arguments, /*is_backward=*/false);
    context->save_for_backward({x, weight, bias, state.statistics, state.mask});
    context->saved_data["kind"] = std::tuple(static_cast<int64_t>(activation), layer->is_training, residual.has_value());
    return out;
  }

  static torch::autograd::variable_list backward(torch::autograd::AutogradContext* context,
                                                 const torch::autograd::variable_list& gradients) {
    TORCH_CHECK(!c10::GradMode::is_enabled(), "Convoy's GPU kernels do not support a second derivative");
    const auto saved = context->get_saved_variables();
    const auto [activation, is_training, has_residual] = context->saved_data["kind"].to<std::tuple<int64_t, bool, bool>>();
    const GpuNormState state{saved[0], saved[1], saved[2], saved[3], saved[4], static_cast<Activation>(activation), is_training};
    at::Tensor out_gradient = gradients[0];
    if (!is_matrix_of_pixels(out_gradient)) out_gradient = out_gradient.clone(at::MemoryFormat::ChannelsLast);
    NormGradients found{empty_pixels_like(state.x), at::empty_like(state.weight), at::empty_like(state.bias), {}};
    if (has_residual) found.residual = empty_pixels_like(state.x);
    norm::Norm arguments = state.arguments();
    arguments.out_gradient = out_gradient.const_data_ptr();
    arguments.x_gradient = found.x.data_ptr();
    arguments.residual_gradient = address_or_null(found.residual);
    arguments.weight_gradient = found.weight.data_ptr<float>();
    arguments.bias_gradient = found.bias.data_ptr<float>();
    state.launch(arguments, /*is_backward=*/true);
    return {found.x, found.weight, found.bias, found.residual, {}, {}};
  }
};

}  // namespace

at::Tensor gpu_norm(const at::Tensor& x, const at::Tensor& residual, const BatchNorm& layer, Activation activation) {
  if (!gpu_norm_kernels || !fits_gpu_norm(x, residual, layer)) return {};
  const auto added = residual.defined() ? std::optional(residual) : std::nullopt;
  return GpuNorm::apply(x, layer.weight, layer.bias, added, &layer, activation);
}

}  // namespace convoy

extern "C" void convoy_use_gpu_norm(convoy_gpu_norm kernels) { convoy::gpu_norm_kernels = kernels; }
