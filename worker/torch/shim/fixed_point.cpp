// Accumulates gradients on the CPU as fixed-point integers, whose sum does not depend on the order
// of addition. A hook intercepts each gradient before autograd stores it in `.grad`. The inner
// loops are those of worker/kernels, and the interface is described in shim.h.
#include <ATen/ATen.h>
#include <ATen/Parallel.h>
#include <torch/csrc/autograd/function.h>
#include <torch/csrc/autograd/function_hook.h>
#include <torch/csrc/autograd/variable.h>

#include <algorithm>
#include <atomic>
#include <cmath>
#include <cstring>
#include <memory>
#include <utility>
#include <vector>

#include "guarded.h"
#include "layout.h"
#include "shim.h"

namespace {

using torch::autograd::variable_list;

}  // namespace

struct convoy_fixed_sums {
  // One parameter's sum, with its scale and its largest absolute gradient value (as bits).
  struct Place {
    at::Tensor memory;
    // Keeps the hook alive past the first backward pass, since a tensor holds its gradient
    // accumulator only weakly.
    std::shared_ptr<torch::autograd::Node> accumulator;
    float scale = 1.0f, inverse = 1.0f;
    std::atomic<uint32_t> magnitude{0};
    // True until the first addition; until then the memory holds stale values.
    bool fresh = true;

    Place(at::Tensor memory, std::shared_ptr<torch::autograd::Node> accumulator)
        : memory(std::move(memory)), accumulator(std::move(accumulator)) {}

    int32_t* sums() const { return static_cast<int32_t*>(memory.data_ptr()); }
    size_t count() const { return memory.numel(); }
  };

  struct Take final : torch::autograd::FunctionPreHook {
    Take(const convoy_fixed_sums& owner, Place& place) : owner(owner), place(place) {}

    variable_list operator()(const variable_list& gradients) override {
      if (!gradients.empty() && gradients[0].defined()) owner.take(place, gradients[0]);
      // Return an undefined gradient, so that autograd accumulates nothing into `.grad`.
      return variable_list(1);
    }

    const convoy_fixed_sums& owner;
    Place& place;
  };

  // Each is allocated separately so that it never moves, since the hooks point to it.
  std::vector<std::unique_ptr<Place>> places;
  float limit = 0.0f;
  convoy_sum_loops loops;

  void add(at::Tensor parameter, at::Tensor memory) {
    auto accumulator = torch::autograd::impl::grad_accumulator(parameter);
    TORCH_CHECK(accumulator != nullptr, "parameter ", places.size(), " takes no gradient");
    TORCH_CHECK(memory.scalar_type() == at::kFloat && memory.device().is_cpu(), "sums need f32 memory on a CPU");
    TORCH_CHECK(memory.is_non_overlapping_and_dense() && memory.sizes() == parameter.sizes(),
                "invalid gradient buffer for a parameter of shape ", parameter.sizes(), "; the buffer has shape ", memory.sizes());
    places.push_back(std::make_unique<Place>(std::move(memory), accumulator));
    accumulator->add_pre_hook(std::make_unique<Take>(*this, *places.back()));
  }

  ~convoy_fixed_sums() {
    for (const auto& place : places) {
      auto& hooks = place->accumulator->pre_hooks();
      const auto is_ours = [&](const auto& hook) {
        const auto* take = dynamic_cast<const Take*>(hook.get());
        return take != nullptr && &take->owner == this;
      };
      hooks.erase(std::remove_if(hooks.begin(), hooks.end(), is_ours), hooks.end());
    }
  }

  // Scales and rounds `gradient`, adds it to the place's sum, and updates the place's magnitude.
  void take(Place& place, const at::Tensor& gradient) const {
    TORCH_CHECK(gradient.scalar_type() == at::kFloat && gradient.device().is_cpu() && gradient.layout() == at::kStrided &&
                    gradient.sizes() == place.memory.sizes(),
                "got a gradient of shape ", gradient.sizes(), " and type ", gradient.scalar_type(), ", but expected dense f32 on the CPU with shape ", place.memory.sizes());
    at::NoGradGuard no_grad;
    at::Tensor values = gradient;
    if (!convoy::lie_alike(values, place.memory)) {
      values = at::empty_strided(place.memory.sizes(), place.memory.strides(), values.options());
      values.copy_(gradient);
    }
    const float* const from = values.const_data_ptr<float>();
    int32_t* const to = place.sums();
    const bool is_first = std::exchange(place.fresh, false);
    at::parallel_for(0, place.count(), at::internal::GRAIN_SIZE, [&](int64_t begin, int64_t end) {
      const uint32_t found = loops.add(from + begin, to + begin, end - begin, place.scale, limit, is_first);
      // Raise the place's magnitude to `found` atomically, since other threads may do the same.
      uint32_t known = place.magnitude.load(std::memory_order_relaxed);
      while (known < found && !place.magnitude.compare_exchange_weak(known, found, std::memory_order_relaxed)) {
      }
    });
  }
};

extern "C" {

char* convoy_fixed_sums_new(at::Tensor* const* parameters, at::Tensor* const* places, size_t count, convoy_sum_loops loops,
                            convoy_fixed_sums** out) {
  return convoy::guarded([&] {
    auto sums = std::make_unique<convoy_fixed_sums>();
    sums->loops = loops;
    for (size_t index = 0; index < count; ++index) sums->add(*parameters[index], *places[index]);
    *out = sums.release();
  });
}

void convoy_fixed_sums_free(convoy_fixed_sums* sums) { delete sums; }

void convoy_fixed_sums_begin(convoy_fixed_sums* sums, const int32_t* exponents, float limit) {
  sums->limit = limit;
  for (size_t index = 0; index < sums->places.size(); ++index) {
    auto& place = *sums->places[index];
    place.scale = std::ldexp(1.0f, exponents[index]);
    place.inverse = std::ldexp(1.0f, -exponents[index]);
    place.magnitude.store(0, std::memory_order_relaxed);
    place.fresh = true;
  }
}

void convoy_fixed_sums_complete(convoy_fixed_sums* sums) {
  for (const auto& place : sums->places) {
    if (std::exchange(place->fresh, false)) std::memset(place->sums(), 0, place->count() * sizeof(float));
  }
}

void convoy_fixed_sums_magnitudes(const convoy_fixed_sums* sums, int32_t* out) {
  for (const auto& place : sums->places) {
    *out++ = static_cast<int32_t>(place->magnitude.load(std::memory_order_relaxed));
  }
}

char* convoy_fixed_sums_to_floats(convoy_fixed_sums* sums) {
  return convoy::guarded([&] {
    for (const auto& place : sums->places) {
      int32_t* const memory = place->sums();
      at::parallel_for(0, place->count(), at::internal::GRAIN_SIZE, [&](int64_t begin, int64_t end) {
        sums->loops.to_floats(memory + begin, end - begin, place->inverse);
      });
    }
  });
}

}  // extern "C"
