// PyTorch's DistributedDataParallel times its first steps with events of CUDA's runtime, which the
// stand-in does not replace.
#pragma once

#include <torch/csrc/distributed/c10d/reducer_timer.hpp>

namespace stand_in {

struct Timer final : c10d::Timer {
  std::optional<int64_t> measureDifference(Event, Event) override { return std::nullopt; }
};

inline void register_timer() {
  const auto create = [](c10::Device) { return std::make_unique<Timer>(); };
  c10d::TimerRegistry()->Register(c10::kCUDA, create, c10::REGISTRY_PREFERRED);
}

}  // namespace stand_in
