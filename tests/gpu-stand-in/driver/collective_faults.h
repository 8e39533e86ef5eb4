// Which collectives go wrong because a test wants them to.
#pragma once

#include <fcntl.h>
#include <unistd.h>

#include <map>
#include <mutex>

#include "settings.h"

namespace stand_in {

// As `CollectiveFault` in src/lib.rs, which says what they do.
enum class CollectiveFault {
  NONE = 0,
  REFUSED = 1,
  BREAKS = 2,
  HANGS = 3,
  HANGS_IN_ABORT = 4,
  KILLS = 5,
};

class CollectiveFaults {
 public:
  // For the next collective on this buffer.
  void plant(const void* address, CollectiveFault fault) {
    std::lock_guard lock(mutex_);
    planted_[address] = fault;
  }

  // `sequence` counts the collectives of a communicator, from 0.
  CollectiveFault take(const void* address, int64_t sequence) {
    std::lock_guard lock(mutex_);
    if (const auto entry = planted_.extract(address)) return entry.mapped();
    if (sequence != failing_sequence_) return CollectiveFault::NONE;
    if (!setting("FAULT_ONCE").empty() && !is_first_to_fail()) return CollectiveFault::NONE;
    return static_cast<CollectiveFault>(number_setting("FAULT", 0));
  }

 private:
  // Of all processes of the test.
  static bool is_first_to_fail() {
    const int file = open(shared_file("collective-failed").c_str(), O_CREAT | O_EXCL, 0600);
    if (file >= 0) close(file);
    return file >= 0;
  }

  const int64_t failing_sequence_ = number_setting("FAULT_AT", -1);
  std::mutex mutex_;
  std::map<const void*, CollectiveFault> planted_;
};

}  // namespace stand_in
