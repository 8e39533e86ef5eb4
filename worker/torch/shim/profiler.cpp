// Starts and stops PyTorch's profiler for the calling thread. shim.h documents the interface.
#include <torch/csrc/autograd/profiler_kineto.h>

#include <set>

#include "guarded.h"
#include "shim.h"

char* convoy_profiler_start(bool on_gpu) {
  return convoy::guarded([&] {
    using torch::profiler::impl::ActivityType;
    const torch::profiler::impl::ProfilerConfig config(torch::profiler::impl::ProfilerState::KINETO);
    std::set<ActivityType> activities{ActivityType::CPU};
    if (on_gpu) activities.insert(ActivityType::CUDA);
    torch::autograd::profiler::prepareProfiler(config, activities);
    torch::autograd::profiler::enableProfiler(config, activities);
  });
}

char* convoy_profiler_finish(const char* trace) {
  return convoy::guarded([&] { torch::autograd::profiler::disableProfiler()->save(trace); });
}
