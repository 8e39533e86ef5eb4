// libtorch's allocator for the CPU: large tensors share one heap, and mimalloc has the others.
//
// Both keep freed pages for the next step. mimalloc alone would leave gaps between large blocks,
// and touch up to half as many pages again as are in use.
#include <c10/core/CPUAllocator.h>
#include <mimalloc.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <unistd.h>

#include <map>
#include <mutex>
#include <set>
#include <utility>

namespace {

// Best fit over one range of addresses, in which free neighbours merge.
class Heap {
 public:
  Heap() {
    // These limits count addresses, and mimalloc has reserved its own already.
    if (is_limited(RLIMIT_AS) || is_limited(RLIMIT_DATA)) return;
    const size_t bytes = round_up(sysconf(_SC_PHYS_PAGES) * sysconf(_SC_PAGESIZE), GROWTH_BYTES);
    constexpr int FLAGS = MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE;
    void* range = mmap(nullptr, bytes + GROWTH_BYTES, PROT_NONE, FLAGS, -1, 0);
    if (range == MAP_FAILED) return;
    start = reinterpret_cast<char*>(round_up(reinterpret_cast<size_t>(range), GROWTH_BYTES));
    top = writable_end = start;
    end = start + bytes;
    madvise(start, bytes, MADV_HUGEPAGE);
  }

  bool owns(const void* block) const { return start <= block && block < end; }

  // Null beyond its capacity.
  void* allocate(size_t bytes) {
    if (bytes >= static_cast<size_t>(end - start)) return nullptr;
    bytes = round_up(bytes, ALIGNMENT);
    std::unique_lock lock(mutex);
    char *block = top, *const old_end = writable_end;
    if (const auto fitting = gaps_by_size.lower_bound({bytes, nullptr}); fitting != gaps_by_size.end()) {
      block = fitting->second;
      const size_t rest = remove_gap(gaps.find(block)) - bytes;
      if (rest > 0) add_gap(block + bytes, rest);
    } else if (!grow(bytes)) {
      return nullptr;
    }
    sizes.emplace(block, bytes);
    if (writable_end > old_end) {
      lock.unlock();
      // What loading has left to mimalloc, such as a file of weights, is of no use to large tensors.
      mi_collect(true);
    }
    return block;
  }

  void free(char* block) {
    const std::lock_guard lock(mutex);
    size_t bytes = sizes.extract(block).mapped();
    if (const auto after = gaps.find(block + bytes); after != gaps.end()) bytes += remove_gap(after);
    if (auto before = gaps.lower_bound(block); before != gaps.begin() && (--before)->first + before->second == block) {
      block = before->first;
      bytes += remove_gap(before);
    }
    if (block + bytes == top) {
      top = block;
    } else {
      add_gap(block, bytes);
    }
  }

 private:
  // As libtorch's own allocator has it.
  static constexpr size_t ALIGNMENT = 64;
  // A multiple of the size of huge pages.
  static constexpr size_t GROWTH_BYTES = 32 << 20;

  static size_t round_up(size_t bytes, size_t unit) { return (bytes + unit - 1) / unit * unit; }

  static bool is_limited(int resource) {
    rlimit limit{};
    return getrlimit(resource, &limit) != 0 || limit.rlim_cur != RLIM_INFINITY;
  }

  bool grow(size_t bytes) {
    if (bytes > static_cast<size_t>(end - top)) return false;
    if (top + bytes > writable_end) {
      const size_t more = round_up(top + bytes - writable_end, GROWTH_BYTES);
      if (mprotect(writable_end, more, PROT_READ | PROT_WRITE) != 0) return false;
      writable_end += more;
    }
    top += bytes;
    return true;
  }

  void add_gap(char* gap, size_t bytes) {
    gaps.emplace(gap, bytes);
    gaps_by_size.emplace(bytes, gap);
  }

  size_t remove_gap(std::map<char*, size_t>::iterator gap) {
    const size_t bytes = gap->second;
    gaps_by_size.erase({bytes, gap->first});
    gaps.erase(gap);
    return bytes;
  }

  // Everything from `top` on is free, and no gap ends there.
  char *start = nullptr, *top = nullptr, *writable_end = nullptr, *end = nullptr;
  std::mutex mutex;
  std::map<char*, size_t> sizes, gaps;
  std::set<std::pair<size_t, char*>> gaps_by_size;
};

// Never destroyed, since static tensors may be freed later.
Heap& heap() {
  static Heap& heap = *new Heap;
  return heap;
}

struct TensorAllocator final : c10::Allocator {
  // Smaller tensors are too many for a lock, and leave small gaps.
  static constexpr size_t MIN_HEAP_BYTES = 512 << 10;

  static void release(void* block) {
    if (heap().owns(block)) {
      heap().free(static_cast<char*>(block));
    } else {
      c10::GetDefaultCPUAllocator()->raw_deallocate(block);
    }
  }

  c10::DataPtr allocate(size_t bytes) override {
    void* block = bytes < MIN_HEAP_BYTES ? nullptr : heap().allocate(bytes);
    if (block == nullptr) return c10::GetDefaultCPUAllocator()->allocate(bytes);
    return {block, block, release, c10::DeviceType::CPU};
  }

  c10::DeleterFnPtr raw_deleter() const override { return release; }

  void copy_data(void* to, const void* from, size_t bytes) const override { default_copy_data(to, from, bytes); }
};

const bool is_allocator_set = [] {
  // Seldom enough for steps not to notice, and soon enough for the buffers of a restore to go.
  constexpr long PURGE_DELAY_MS = 10'000;
  mi_option_set(mi_option_purge_delay, PURGE_DELAY_MS);
  c10::SetCPUAllocator(new TensorAllocator);
  return true;
}();

}  // namespace
