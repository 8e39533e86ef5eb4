// Streams are threads that run their tasks in order.
#pragma once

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

 private:
  void work();

  std::mutex mutex_;
  std::condition_variable changed_;
  std::deque<std::function<void()>> tasks_;
  uint64_t done_ = 0;
  bool is_closed_ = false;
};

// libtorch's kernels run at once, so only host functions and faults ever wait on it.
Stream* default_stream();

}  // namespace stand_in
