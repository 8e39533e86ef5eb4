// The machine's GPUs. An index counts all of them, as NVML does; an ordinal counts those that
// CUDA_VISIBLE_DEVICES shows to this process, as CUDA does.
#pragma once

#include <cstddef>
#include <string>
#include <vector>

namespace stand_in {

constexpr const char* DEVICE_NAME = "Stand-in GPU";
constexpr int CUDA_VERSION = 13000;
constexpr int CAPABILITY_MAJOR = 8;
constexpr int CAPABILITY_MINOR = 0;

int installed_devices();
// A device cgroup hides the GPUs before this index. NVML and CUDA number the others from 0.
int first_device();
bool is_lost(int index);
std::string device_uuid(int index);
// In MIG mode each GPU has so many slices, which CUDA shows as that GPU.
int slices_per_device();
std::string slice_uuid(int index, int slice);
size_t device_capacity_bytes();

// The index of each ordinal.
const std::vector<int>& visible_devices();
inline int visible_count() { return static_cast<int>(visible_devices().size()); }

// The ordinal of the calling thread's context. The driver refuses threads that have none.
constexpr int NO_CONTEXT = -1;
int& current_context();

}  // namespace stand_in
