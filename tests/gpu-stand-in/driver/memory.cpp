#include "memory.h"

#include <algorithm>
#include <map>
#include <mutex>
#include <utility>

#include "devices.h"
#include "report.h"
#include "stream.h"
#include "waits.h"

namespace stand_in {
namespace {

struct Allocation {
  int ordinal;
  size_t bytes;
};

struct Ledger {
  std::mutex mutex;
  std::map<uintptr_t, Allocation> allocations;
  std::map<int, size_t> used_bytes;
  size_t peak_bytes = 0;
  std::multimap<uintptr_t, size_t> flights;
};

// Never destroyed: tensors are freed during exit too.
Ledger& ledger = *new Ledger;

uintptr_t number(const void* address) { return reinterpret_cast<uintptr_t>(address); }

bool is_in_flight(const void* address, size_t bytes) {
  if (bytes == 0) return false;
  std::lock_guard lock(ledger.mutex);
  for (const auto& [start, length] : ledger.flights) {
    if (start < number(address) + bytes && number(address) < start + length) return true;
  }
  return false;
}

}  // namespace

bool register_allocation(int ordinal, const void* address, size_t bytes) {
  std::lock_guard lock(ledger.mutex);
  if (bytes > device_capacity_bytes() - ledger.used_bytes[ordinal]) return false;
  ledger.used_bytes[ordinal] += bytes;
  ledger.peak_bytes = std::max(ledger.peak_bytes, ledger.used_bytes[ordinal]);
  ledger.allocations[number(address)] = {ordinal, bytes};
  return true;
}

void unregister_allocation(const void* address) {
  std::unique_lock lock(ledger.mutex);
  const auto entry = ledger.allocations.extract(number(address));
  if (!entry) return;
  const Allocation allocation = entry.mapped();
  ledger.used_bytes[allocation.ordinal] -= allocation.bytes;
  lock.unlock();
  if (!prepare_for_use(address, allocation.bytes)) {
    fatal_fault("memory is freed during a collective");
  }
}

bool is_allocated(const void* address, size_t bytes) {
  std::lock_guard lock(ledger.mutex);
  const auto after = ledger.allocations.upper_bound(number(address));
  if (after == ledger.allocations.begin()) return false;
  const auto& [start, allocation] = *std::prev(after);
  return number(address) + bytes <= start + allocation.bytes;
}

size_t free_bytes(int ordinal) {
  std::lock_guard lock(ledger.mutex);
  return device_capacity_bytes() - ledger.used_bytes[ordinal];
}

size_t take_peak_bytes() {
  std::lock_guard lock(ledger.mutex);
  size_t used_bytes = 0;
  for (const auto& [ordinal, bytes] : ledger.used_bytes) used_bytes = std::max(used_bytes, bytes);
  return std::exchange(ledger.peak_bytes, used_bytes);
}

void begin_flight(const void* address, size_t bytes) {
  std::lock_guard lock(ledger.mutex);
  ledger.flights.emplace(number(address), bytes);
}

void end_flight(const void* address) {
  std::lock_guard lock(ledger.mutex);
  ledger.flights.erase(ledger.flights.lower_bound(number(address)));
}

bool prepare_for_use(const void* address, size_t bytes) {
  count_wait_for_buffer(address, bytes);
  if (!is_in_flight(address, bytes)) return true;
  // A GPU would queue the use behind what the default stream waits for.
  default_stream()->wait_until(default_stream()->mark());
  return !is_in_flight(address, bytes);
}

}  // namespace stand_in
