#include "waits.h"

#include <algorithm>
#include <atomic>
#include <map>
#include <mutex>

#include "report.h"

namespace stand_in {
namespace {

struct CollectiveBuffer {
  size_t bytes;
  const Stream* stream;
  uint64_t mark;
  // The calls that the collective is queued behind.
  uint64_t calls;
};

struct Waits {
  std::atomic<uint64_t> queued_calls{0};
  std::recursive_mutex mutex;
  uint64_t awaited_calls = 0;
  // Those for which no wait is known yet.
  std::map<const char*, CollectiveBuffer> buffers;
};

// Never destroyed: tensors are freed during exit too.
Waits& waits = *new Waits;

}  // namespace

void count_queued_call() { ++waits.queued_calls; }

uint64_t queued_calls() { return waits.queued_calls; }

void count_wait(const std::string& cause, uint64_t calls) {
  std::lock_guard lock(waits.mutex);
  if (calls <= waits.awaited_calls) return;
  waits.awaited_calls = calls;
  trace_wait(cause);
}

void add_collective_buffer(const void* address, size_t bytes, Stream* stream) {
  const CollectiveBuffer buffer{bytes, stream, stream->mark(), stream->awaited_calls};
  std::lock_guard lock(waits.mutex);
  waits.buffers[static_cast<const char*>(address)] = buffer;
}

void release_collective_buffers(const Stream* stream, uint64_t mark) {
  std::lock_guard lock(waits.mutex);
  for (auto entry = waits.buffers.begin(); entry != waits.buffers.end();) {
    const bool is_covered = entry->second.stream == stream && entry->second.mark <= mark;
    entry = is_covered ? waits.buffers.erase(entry) : std::next(entry);
  }
}

void count_wait_for_buffer(const void* address, size_t bytes) {
  if (bytes == 0) return;
  const auto* first = static_cast<const char*>(address);
  std::lock_guard lock(waits.mutex);
  bool is_buffer = false;
  uint64_t calls = 0;
  for (const auto& [start, buffer] : waits.buffers) {
    is_buffer |= start < first + bytes && first < start + buffer.bytes;
    calls = std::max(calls, buffer.calls);
  }
  if (!is_buffer) return;
  // Convoy waits for all its collectives at once, and then uses their buffers one by one.
  waits.buffers.clear();
  count_wait("collective_buffer", calls);
}

}  // namespace stand_in
