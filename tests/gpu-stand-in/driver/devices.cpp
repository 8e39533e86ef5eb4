#include "devices.h"

#include <unistd.h>

#include <optional>
#include <sstream>

#include "settings.h"

namespace stand_in {
namespace {

std::optional<int> index_named(const std::string& name) {
  for (int index = first_device(); index < installed_devices(); ++index) {
    if (name == std::to_string(index - first_device()) || name == device_uuid(index)) return index;
    for (int slice = 0; slice < slices_per_device(); ++slice) {
      if (name == slice_uuid(index, slice)) return index;
    }
  }
  return std::nullopt;
}

std::vector<int> find_visible() {
  std::vector<int> visible;
  const char* list = std::getenv("CUDA_VISIBLE_DEVICES");
  if (list == nullptr) {
    for (int index = first_device(); index < installed_devices(); ++index) {
      if (!is_lost(index)) visible.push_back(index);
    }
    return visible;
  }
  std::istringstream names(list);
  for (std::string name; std::getline(names, name, ',');) {
    const auto index = index_named(name);
    // CUDA ignores the list from its first invalid entry on.
    if (!index || is_lost(*index)) break;
    visible.push_back(*index);
  }
  return visible;
}

}  // namespace

int installed_devices() { return number_setting("DEVICES", 4); }

int first_device() { return number_setting("FIRST_DEVICE", 0); }

bool is_lost(int index) {
  static const std::string& prefix = *new std::string(shared_file("lost-gpu-"));
  return access((prefix + std::to_string(index)).c_str(), F_OK) == 0;
}

std::string device_uuid(int index) {
  const std::string digits = std::to_string(index);
  return "GPU-00000000-0000-0000-0000-" + std::string(12 - digits.size(), '0') + digits;
}

int slices_per_device() { return number_setting("SLICES", 0); }

std::string slice_uuid(int index, int slice) {
  return device_uuid(index).replace(0, 5, "MIG-" + std::to_string(slice));
}

size_t device_capacity_bytes() {
  static const size_t bytes = number_setting("MEMORY_BYTES", int64_t{16} << 30);
  return bytes;
}

const std::vector<int>& visible_devices() {
  static const auto& visible = *new std::vector<int>(find_visible());
  return visible;
}

int& current_context() {
  thread_local int ordinal = NO_CONTEXT;
  return ordinal;
}

}  // namespace stand_in
