// Streams are threads that run their tasks in order.
#pragma once

#include <atomic>
#include <condition_variable>
#include <cstdint>
#include <deque>
#include <functional>
#include <mutex>

namespace stand_in {

// Never freed: events may still ask a stream that was destroyed.
class Stream {
 public:
  static Stream* open();

  void enqueue(std::function<void()> task);
  // Its thread ends after the tasks that it has.
  void close();

  // A mark is the number of tasks so far.
  uint64_t mark();
  bool has_reached(uint64_t mark);
  void wait_until(uint64_t mark);

  // How many of libtorch's calls its next task is queued behind; see waits.h.
  std::atomic<uint64_t> awaited_calls{0};

 private:
  void work();

  std::mutex mutex_;
  std::condition_variable changed_;
  std::deque<std::function<void()>> tasks_;
  uint64_t done_ = 0;
  bool is_closed_ = false;
};

// libtorch's kernels run at once, unless it has to wait for a collective on their memory.
Stream* default_stream();

}  // namespace stand_in
