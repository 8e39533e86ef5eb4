// What differs from run to run on a GPU: random numbers that nobody seeded, and the last bits of
// sums that are made by atomic additions.
#pragma once

#include <ATen/CPUGeneratorImpl.h>
#include <ATen/core/Tensor.h>

#include <mutex>
#include <random>

namespace stand_in {

// One for all devices.
inline const at::Generator& device_generator() {
  static const auto& generator =
      *new at::Generator(at::detail::createCPUGenerator(std::random_device()()));
  return generator;
}

// While it lives, the CPU's kernels draw from the device's generator and leave the host's as it is.
class WithDeviceGenerator {
 public:
  WithDeviceGenerator() { swap_states(); }
  ~WithDeviceGenerator() { swap_states(); }

 private:
  static void swap_states() {
    at::Generator host = at::detail::getDefaultCPUGenerator();
    at::Generator device = device_generator();
    const at::Tensor state = host.get_state();
    host.set_state(device.get_state());
    device.set_state(state);
  }

  static inline std::mutex mutex_;
  std::lock_guard<std::mutex> lock_{mutex_};
};

// Flips the last bit of about one value in 16 of a host tensor of f32. Zeros stay exact.
inline void jitter(const at::Tensor& tensor) {
  if (tensor.scalar_type() != at::kFloat || !tensor.is_non_overlapping_and_dense()) return;
  thread_local std::mt19937 random(std::random_device{}());
  auto* const bits = static_cast<uint32_t*>(tensor.data_ptr());
  for (int64_t index = 0; index < tensor.numel(); ++index) {
    const bool is_zero = (bits[index] << 1) == 0;
    if (!is_zero && random() % 16 == 0) bits[index] ^= 1;
  }
}

}  // namespace stand_in
