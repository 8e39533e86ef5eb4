#include "stream.h"

#include <thread>

namespace stand_in {

Stream* Stream::open() {
  auto* stream = new Stream;
  std::thread(&Stream::work, stream).detach();
  return stream;
}

Stream* default_stream() {
  static Stream* const stream = Stream::open();
  return stream;
}

void Stream::enqueue(std::function<void()> task) {
  std::lock_guard lock(mutex_);
  tasks_.push_back(std::move(task));
  changed_.notify_all();
}

void Stream::close() {
  std::lock_guard lock(mutex_);
  is_closed_ = true;
  changed_.notify_all();
}

uint64_t Stream::mark() {
  std::lock_guard lock(mutex_);
  return done_ + tasks_.size();
}

bool Stream::has_reached(uint64_t mark) {
  std::lock_guard lock(mutex_);
  return done_ >= mark;
}

void Stream::wait_until(uint64_t mark) {
  std::unique_lock lock(mutex_);
  changed_.wait(lock, [&] { return done_ >= mark; });
}

void Stream::work() {
  std::unique_lock lock(mutex_);
  for (;;) {
    changed_.wait(lock, [&] { return !tasks_.empty() || is_closed_; });
    if (tasks_.empty()) return;
    // Its entry stays while it runs, so that marks count it.
    const auto task = std::move(tasks_.front());
    lock.unlock();
    task();
    lock.lock();
    tasks_.pop_front();
    ++done_;
    changed_.notify_all();
  }
}

}  // namespace stand_in
