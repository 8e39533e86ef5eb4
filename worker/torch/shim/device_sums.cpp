// Accumulates gradients on a GPU, as floats or as fixed-point integers like those of
// fixed_point.cpp. A hook holds on to each gradient that the backward pass produces, and a few
// `_foreach` calls then add many of them at once. See shim.h for the interface.
#include <ATen/ATen.h>
#include <ATen/core/grad_mode.h>
#include <torch/csrc/autograd/function.h>
#include <torch/csrc/autograd/function_hook.h>
#include <torch/csrc/autograd/variable.h>

#include <algorithm>
#include <cmath>
#include <limits>
#include <memory>
#include <utility>
#include <vector>

#include "guarded.h"
#include "layout.h"
#include "shim.h"

struct convoy_device_sums {
  using Tensors = std::vector<at::Tensor>;

  struct Parameter {
    // The parameter's view of the flat gradient buffer, with its own sizes and strides.
    at::Tensor place;
    // `floats` is that view flattened, `scratch` is the same memory viewed as integers, and `sum`
    // is the parameter's part of the integer sums.
    at::Tensor floats, scratch, sum;
    // Keeps the hook alive, since a tensor holds its gradient accumulator only weakly.
    std::shared_ptr<torch::autograd::Node> accumulator;
    // The gradient from the latest backward pass, until it is added.
    at::Tensor gradient;
    int exponent = 0;
    // True until the first addition; until then the memory holds stale values.
    bool fresh = true;
  };

  struct Keep final : torch::autograd::FunctionPreHook {
    explicit Keep(Parameter& parameter) : parameter(parameter) {}

    torch::autograd::variable_list operator()(const torch::autograd::variable_list& gradients) override {
      if (!gradients.empty()) parameter.gradient = gradients[0];
      // Return an undefined gradient, so that autograd accumulates nothing into `.grad`.
      return torch::autograd::variable_list(1);
    }

    Parameter& parameter;
  };

  // Never resized after the hooks are added: they point into it.
  std::vector<Parameter> parameters;
  // The flat memory of the gradients, and that of the integer sums if there are any.
  at::Tensor floats, integers;
  // The largest absolute values measured so far: one per parameter for each measured addition.
  Tensors magnitudes;
  at::Tensor zero;

  ~convoy_device_sums() {
    for (const auto& parameter : parameters) {
      if (parameter.accumulator == nullptr) continue;
      auto& hooks = parameter.accumulator->pre_hooks();
      const auto is_ours = [&](const auto& hook) {
        const auto* keep = dynamic_cast<const Keep*>(hook.get());
        return keep != nullptr && &keep->parameter == &parameter;
      };
      hooks.erase(std::remove_if(hooks.begin(), hooks.end(), is_ours), hooks.end());
    }
  }

  void attach(Parameter& parameter, const at::Tensor& tensor, const at::Tensor& place) {
    TORCH_CHECK(place.is_alias_of(floats) && place.is_non_overlapping_and_dense() && place.sizes() == tensor.sizes(),
                "invalid gradient buffer for a parameter of shape ", tensor.sizes(), "; the buffer has shape ", place.sizes());
    parameter.place = place;
    parameter.floats = floats.narrow(0, place.storage_offset(), place.numel());
    if (integers.defined()) {
      parameter.scratch = parameter.floats.view(at::kInt);
      parameter.sum = integers.narrow(0, place.storage_offset(), place.numel());
    }
    parameter.accumulator = torch::autograd::impl::grad_accumulator(tensor);
    TORCH_CHECK(parameter.accumulator != nullptr, "a parameter of shape ", tensor.sizes(), " takes no gradient");
    parameter.accumulator->add_pre_hook(std::make_unique<Keep>(parameter));
  }

  // The part of flat memory that holds the parameters first .. end, and the zeros between them.
  at::Tensor span(const at::Tensor& memory, size_t first, size_t end) const {
    int64_t from = memory.numel(), to = 0;
    for (size_t index = first; index < end; ++index) {
      const at::Tensor& own = parameters[index].floats;
      from = std::min(from, own.storage_offset());
      to = std::max(to, own.storage_offset() + own.numel());
    }
    return memory.narrow(0, from, to - from);
  }

  // Takes the held gradient, flattened in the element order of `place`, because `_foreach` calls
  // fall back to one kernel per tensor if strides differ. Returns an undefined tensor if there is
  // no gradient.
  static at::Tensor take(Parameter& parameter) {
    at::Tensor gradient = std::exchange(parameter.gradient, {});
    const at::Tensor& place = parameter.place;
    if (!gradient.defined() || place.numel() == 0) return {};
    if (gradient.layout() != at::kStrided) gradient = gradient.to_dense();
    if (!convoy::lie_alike(gradient, place)) gradient = at::empty_like(place).copy_(gradient);
    return gradient.as_strided({place.numel()}, {1});
  }

  // Appends the largest absolute value of each parameter in first .. end. `tensors` belong to the
  // parameters in `owners`; the other parameters get 0.
  void measure(const Tensors& tensors, const std::vector<size_t>& owners, size_t first, size_t end) {
    const size_t offset = magnitudes.size();
    magnitudes.resize(offset + end - first, zero);
    if (tensors.empty()) return;
    const Tensors norms = at::_foreach_norm(tensors, std::numeric_limits<double>::infinity());
    for (size_t index = 0; index < owners.size(); ++index) magnitudes[offset + owners[index] - first] = norms[index];
  }

  // Adds the held gradients of the parameters first .. end to their sums. Integers go straight to
  // `sum` the first time, and through `scratch` afterwards.
  void add(size_t first, size_t end) {
    const bool fresh = parameters[first].fresh;
    Tensors gradients, targets, missing;
    std::vector<size_t> owners;
    std::vector<at::Scalar> scales;
    for (size_t index = first; index < end; ++index) {
      Parameter& parameter = parameters[index];
      TORCH_CHECK(std::exchange(parameter.fresh, false) == fresh, "parameter ", index, " was left out of an addition");
      const at::Tensor& target = !integers.defined() ? parameter.floats : fresh ? parameter.sum : parameter.scratch;
      if (at::Tensor gradient = take(parameter); gradient.defined()) {
        gradients.push_back(std::move(gradient));
        targets.push_back(target);
        owners.push_back(index);
        scales.emplace_back(std::ldexp(1.0, parameter.exponent));
      } else if (fresh || integers.defined()) {
        // There is no gradient, so zero the target, which holds stale values. Only a float sum that
        // has already begun needs no change.
        missing.push_back(target);
      }
    }
    if (!missing.empty()) at::_foreach_zero_(missing);
    if (integers.defined()) measure(gradients, owners, first, end);
    if (gradients.empty()) return;
    if (!integers.defined()) return fresh ? at::_foreach_copy_(targets, gradients) : at::_foreach_add_(targets, gradients);
    // Scale out of place, since the backward pass may still use a gradient. Nothing is clamped,
    // because the caller discards sums whose magnitudes exceed the limit.
    gradients = at::_foreach_mul(gradients, scales);
    at::_foreach_round_(gradients);
    // Unlike the other `_foreach` operations, this one converts between types in a single launch.
    at::_foreach_copy_(targets, gradients);
    // The new integers are in `scratch`, which is the memory of `floats`. Add them to the sums.
    if (!fresh) span(integers, first, end).add_(span(floats, first, end).view(at::kInt));
  }

  void measure_floats(size_t first, size_t end) {
    Tensors sums;
    std::vector<size_t> owners;
    for (size_t index = first; index < end; ++index) {
      if (parameters[index].floats.numel() == 0) continue;
      sums.push_back(parameters[index].floats);
      owners.push_back(index);
    }
    measure(sums, owners, first, end);
  }
};

extern "C" {

char* convoy_device_sums_new(at::Tensor* const* parameters, at::Tensor* const* places, size_t count, at::Tensor* floats,
                             at::Tensor* integers, convoy_device_sums** out) {
  return convoy::guarded([&] {
    auto sums = std::make_unique<convoy_device_sums>();
    sums->floats = *floats;
    if (integers != nullptr) sums->integers = *integers;
    sums->zero = at::zeros({}, floats->options());
    sums->parameters.resize(count);
    for (size_t index = 0; index < count; ++index) sums->attach(sums->parameters[index], *parameters[index], *places[index]);
    *out = sums.release();
  });
}

void convoy_device_sums_free(convoy_device_sums* sums) { delete sums; }

void convoy_device_sums_begin(convoy_device_sums* sums, const int32_t* exponents) {
  sums->magnitudes.clear();
  for (auto& parameter : sums->parameters) {
    if (exponents != nullptr) parameter.exponent = *exponents++;
    parameter.gradient = at::Tensor();
    parameter.fresh = true;
  }
}

char* convoy_device_sums_add(convoy_device_sums* sums, size_t first, size_t end, bool measures_floats) {
  return convoy::guarded([&] {
    at::NoGradGuard no_grad;
    sums->add(first, end);
    if (measures_floats) sums->measure_floats(first, end);
  });
}

char* convoy_device_sums_take(convoy_device_sums* sums, size_t parameter, at::Tensor** out) {
  return convoy::guarded([&] {
    at::NoGradGuard no_grad;
    at::Tensor gradient = convoy_device_sums::take(sums->parameters.at(parameter));
    if (gradient.defined()) *out = new at::Tensor(std::move(gradient));
  });
}

char* convoy_device_sums_magnitudes(convoy_device_sums* sums, at::Tensor** out) {
  return convoy::guarded([&] {
    if (!sums->magnitudes.empty()) *out = new at::Tensor(at::stack(std::exchange(sums->magnitudes, {})));
  });
}

char* convoy_device_sums_to_floats(convoy_device_sums* sums, size_t first, size_t end) {
  return convoy::guarded([&] {
    at::NoGradGuard no_grad;
    std::vector<at::Tensor> gradients;
    std::vector<at::Scalar> inverses;
    for (size_t index = first; index < end; ++index) {
      gradients.push_back(sums->parameters[index].floats);
      inverses.emplace_back(std::ldexp(1.0, -sums->parameters[index].exponent));
    }
    sums->span(sums->floats, first, end).copy_(sums->span(sums->integers, first, end));
    at::_foreach_mul_(gradients, inverses);
  });
}

}  // extern "C"
