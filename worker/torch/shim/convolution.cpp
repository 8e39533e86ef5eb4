// Wraps Convoy's CPU convolution methods (convolution.h) in an autograd function, and exposes it
// through the C interface.
#include "convolution.h"

#include <ATen/autocast_mode.h>
#include <torch/csrc/autograd/custom_function.h>

#include <optional>
#include <tuple>

#include "guarded.h"
#include "layout.h"
#include "shim.h"

namespace {

using at::Tensor;
using convoy::Geometry;
using torch::autograd::AutogradContext;
using torch::autograd::variable_list;

// Far larger than any real network's dilation, and small enough that size arithmetic can't
// overflow.
constexpr int64_t MAX_DILATION = 1024;

// In order of preference: the first method that suits a convolution is used.
const convoy::ConvolutionMethod* const METHODS[] = {&convoy::WINOGRAD, &convoy::DEPTHWISE, &convoy::DIRECT};

const convoy::ConvolutionMethod* method_for(const Tensor& x, const Tensor& weight, Geometry geometry) {
  const auto* found = std::find_if(std::begin(METHODS), std::end(METHODS), [&](auto* method) { return method->suits(x, weight, geometry); });
  return found == std::end(METHODS) ? nullptr : *found;
}

Tensor empty_channels_last(at::IntArrayRef shape) { return at::empty(shape, at::kFloat, at::MemoryFormat::ChannelsLast); }

struct Convolution : torch::autograd::Function<Convolution> {
  static Tensor forward(AutogradContext* context, const Tensor& x, const Tensor& weight, const std::optional<Tensor>& bias,
                        Geometry geometry) {
    context->save_for_backward({x, weight});
    context->saved_data["kind"] = std::tuple(geometry.stride, geometry.padding, geometry.dilation, geometry.groups, bias.has_value());
    const auto side = [&](int axis) { return (x.size(axis) + 2 * geometry.padding - geometry.reach(weight.size(axis))) / geometry.stride + 1; };
    Tensor out = empty_channels_last({x.size(0), weight.size(0), side(2), side(3)});
    const Tensor added = bias ? bias->contiguous() : at::zeros({weight.size(0)}, at::kFloat);
    method_for(x, weight, geometry)->forward(x, weight.contiguous(at::MemoryFormat::ChannelsLast), added, geometry, out);
    return out;
  }

  static variable_list backward(AutogradContext* context, const variable_list& gradients) {
    const variable_list saved = context->get_saved_variables();
    const Tensor &x = saved[0], &weight = saved[1], gradient = convoy::arriving(gradients[0]);
    const auto [stride, padding, dilation, groups, has_bias] =
        context->saved_data["kind"].to<std::tuple<int64_t, int64_t, int64_t, int64_t, bool>>();
    const Geometry geometry{stride, padding, dilation, groups};
    const auto* method = method_for(x, weight, geometry);
    // One gradient for each argument of `forward`: x, weight, bias and geometry (which has none).
    variable_list found(4);
    if (context->needs_input_grad(0)) {
      found[0] = empty_channels_last(x.sizes());
      method->input_gradient(gradient, weight.contiguous(at::MemoryFormat::ChannelsLast), geometry, found[0]);
    }
    if (context->needs_input_grad(1)) {
      found[1] = empty_channels_last(weight.sizes());
      method->weight_gradient(gradient, x, geometry, found[1]);
    }
    if (has_bias && context->needs_input_grad(2)) found[2] = gradient.sum({0, 2, 3});
    return found;
  }
};

bool is_cpu_f32(const Tensor& tensor) { return tensor.device().is_cpu() && tensor.layout() == at::kStrided && tensor.scalar_type() == at::kFloat; }

// Validates the arguments, since the kernels check nothing. Anything unsupported or invalid is left
// to libtorch, which computes it or reports the error.
bool fit_together(const Tensor& x, const Tensor& weight, const Tensor* bias, Geometry geometry) {
  if (!convoy::is_channels_last(x) || !is_cpu_f32(weight) || weight.dim() != 4 || weight.numel() == 0) return false;
  // An image with one channel or one pixel is contiguous in both memory formats. As in libtorch,
  // the strides then decide the format of the result.
  if (x.suggest_memory_format() != at::MemoryFormat::ChannelsLast && weight.suggest_memory_format() != at::MemoryFormat::ChannelsLast) {
    return false;
  }
  if (bias != nullptr && (!is_cpu_f32(*bias) || bias->dim() != 1 || bias->size(0) != weight.size(0))) return false;
  const auto [stride, padding, dilation, groups] = geometry;
  if (dilation < 1 || dilation > MAX_DILATION) return false;
  const int64_t reach = geometry.reach(weight.size(2)), shorter = std::min(x.size(2), x.size(3));
  return weight.size(2) == weight.size(3) && stride > 0 && padding >= 0 && padding < reach && reach <= shorter + 2 * padding &&
         groups > 0 && x.size(1) % groups == 0 && x.size(1) / groups == weight.size(1);
}

}  // namespace

extern "C" char* convoy_convolve(at::Tensor* x, at::Tensor* weight, at::Tensor* bias, int64_t stride, int64_t padding, int64_t dilation,
                                 int64_t groups, at::Tensor** out) {
  return convoy::guarded([&] {
    *out = nullptr;
    const Geometry geometry{stride, padding, dilation, groups};
    if (at::autocast::is_autocast_enabled(at::kCPU) || !fit_together(*x, *weight, bias, geometry)) return;
    if (method_for(*x, *weight, geometry) == nullptr) return;
    *out = new Tensor(Convolution::apply(*x, *weight, bias == nullptr ? std::nullopt : std::optional<Tensor>(*bias), geometry));
  });
}
