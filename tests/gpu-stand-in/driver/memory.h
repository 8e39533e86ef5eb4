// Device memory is host memory under an address with a bit set that no mapping has, so the host
// faults where it reads or writes it. All functions here take device addresses.
#pragma once

#include <cstddef>
#include <cstdint>

namespace stand_in {

constexpr uintptr_t DEVICE_BIT = uintptr_t{1} << 54;

// What undefined memory is filled with: NaN as a float, -1 as an integer.
constexpr int POISON = 0xff;

inline void* on_device(const void* host) {
  if (host == nullptr) return nullptr;
  return reinterpret_cast<void*>(reinterpret_cast<uintptr_t>(host) | DEVICE_BIT);
}

inline char* on_host(const void* device) {
  return reinterpret_cast<char*>(reinterpret_cast<uintptr_t>(device) & ~DEVICE_BIT);
}

// False if the device has no capacity left. Only this process's allocations count.
[[nodiscard]] bool register_allocation(int ordinal, const void* address, size_t bytes);
void unregister_allocation(const void* address);
bool is_allocated(const void* address, size_t bytes);
size_t free_bytes(int ordinal);
// The most that was allocated on a device since the previous call.
size_t take_peak_bytes();

// A buffer is in flight from the start of a collective to its end; nothing else may touch it.
void begin_flight(const void* address, size_t bytes);
void end_flight(const void* address);
// Call before a kernel uses memory, or it is freed. False if it is in a collective that neither the
// host nor the default stream has waited for.
[[nodiscard]] bool prepare_for_use(const void* address, size_t bytes);

}  // namespace stand_in
