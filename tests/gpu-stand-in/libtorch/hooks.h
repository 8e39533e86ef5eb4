// How the rest of libtorch learns that there is CUDA. There is no cuDNN.
#pragma once

#include <ATen/detail/CUDAHooksInterface.h>

#include "allocators.h"
#include "guard.h"
#include "random.h"

namespace stand_in {

struct Hooks final : at::CUDAHooksInterface {
  void init() const override { TORCH_CHECK(hasCUDA(), "No CUDA GPUs are available"); }
  bool isBuilt() const override { return true; }
  bool isAvailable() const override { return hasCUDA(); }
  bool hasCUDA() const override { return visible_count() > 0; }
  bool hasPrimaryContext(c10::DeviceIndex) const override { return true; }
  int getNumGPUs() const override { return visible_count(); }
  c10::DeviceIndex deviceCount() const override { return visible_count(); }
  c10::DeviceIndex current_device() const override { return getCurrentDevice(); }
  c10::DeviceIndex getCurrentDevice() const override { return stand_in::current_device().index(); }
  c10::Device getDeviceFromPtr(void*) const override { return stand_in::current_device(); }
  c10::Allocator* getCUDADeviceAllocator() const override { return device_allocator; }
  c10::Allocator* getPinnedMemoryAllocator() const override { return &PinnedAllocator::instance(); }
  std::string showConfig() const override { return "  - a stand-in for CUDA\n"; }
  void deviceSynchronize(c10::DeviceIndex) const override { timeline.synchronise("device"); }

  bool isPinnedPtr(const void* address) const override {
    return PinnedAllocator::instance().owns(address);
  }

  const at::Generator& getDefaultGenerator(c10::DeviceIndex) const override {
    return device_generator();
  }
};

inline void register_hooks() {
  c10::SetAllocator(c10::kCUDA, device_allocator);
  at::setHostAllocator(c10::kCUDA, &PinnedAllocator::instance());
  c10::impl::DeviceGuardImplRegistrar(c10::kCUDA, new Guard);
  const auto create = [](at::CUDAHooksArgs) { return std::make_unique<Hooks>(); };
  at::CUDAHooksRegistry()->Register("CUDAHooks", create, c10::REGISTRY_PREFERRED);
}

}  // namespace stand_in
