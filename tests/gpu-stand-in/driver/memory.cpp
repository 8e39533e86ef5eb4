#include "memory.h"

#include <map>
#include <mutex>

#include "devices.h"
#include "report.h"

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
  std::multimap<uintptr_t, size_t> flights;
};

// Never destroyed: tensors are freed during exit too.
Ledger& ledger = *new Ledger;

uintptr_t number(const void* address) { return reinterpret_cast<uintptr_t>(address); }

}  // namespace

bool register_allocation(int ordinal, const void* address, size_t bytes) {
  std::lock_guard lock(ledger.mutex);
  if (bytes > device_capacity_bytes() - ledger.used_bytes[ordinal]) return false;
  ledger.used_bytes[ordinal] += bytes;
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
  if (is_in_flight(address, allocation.bytes)) fatal_fault("memory is freed during a collective");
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

void begin_flight(const void* address, size_t bytes) {
  std::lock_guard lock(ledger.mutex);
  ledger.flights.emplace(number(address), bytes);
}

void end_flight(const void* address) {
  std::lock_guard lock(ledger.mutex);
  ledger.flights.erase(ledger.flights.lower_bound(number(address)));
}

bool is_in_flight(const void* address, size_t bytes) {
  if (bytes == 0) return false;
  std::lock_guard lock(ledger.mutex);
  for (const auto& [start, length] : ledger.flights) {
    if (start < number(address) + bytes && number(address) < start + length) return true;
  }
  return false;
}

}  // namespace stand_in
