// Replaces libtorch's CPU allocator. Large tensors come from one dedicated heap, and smaller ones
// from the default allocator, which uses mimalloc.
//
// Both keep freed pages for the next step. With mimalloc alone, the gaps between large blocks would
// raise resident memory by up to 50%.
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

// A best-fit allocator over one reserved address range. Adjacent free blocks (gaps) are merged.
class Heap {
 public:
  Heap() {
    // Leave the heap empty under these limits: they count reserved addresses, and mimalloc has
    // already reserved its own.
    if (is_limited(RLIMIT_AS) || is_limited(RLIMIT_DATA)) return;
    // Reserve as many addresses as there is physical memory. `grow` makes them writable.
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

  // Returns null if the request does not fit.
  void* allocate(size_t bytes) {
    if (bytes >= static_cast<size_t>(end - start)) return nullptr;
    bytes = round_up(bytes, ALIGNMENT);
    std::unique_lock lock(mutex);
    char *block = top, *const old_end = writable_end;
    // Use the smallest gap that fits. Without one, take the block from the top of the heap.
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
      // The heap has grown, so make mimalloc release the pages that it kept after loading, such as
      // those of a weights file. Large tensors can't reuse them.
      mi_collect(true);
    }
    return block;
  }

  void free(char* block) {
    const std::lock_guard lock(mutex);
    size_t bytes = sizes.extract(block).mapped();
    // Merge the block with the gaps after and before it.
    if (const auto after = gaps.find(block + bytes); after != gaps.end()) bytes += remove_gap(after);
    if (auto before = gaps.lower_bound(block); before != gaps.begin() && (--before)->first + before->second == block) {
      block = before->first;
      bytes += remove_gap(before);
    }
    // A free block at the top lowers the top instead of becoming a gap.
    if (block + bytes == top) {
      top = block;
    } else {
      add_gap(block, bytes);
    }
  }

 private:
  // The same alignment as libtorch's own allocator.
  static constexpr size_t ALIGNMENT = 64;
  // The heap grows in steps of this size, a multiple of the huge page size.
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

  // Everything from `top` on is free, and no gap ends at `top`.
  char *start = nullptr, *top = nullptr, *writable_end = nullptr, *end = nullptr;
  std::mutex mutex;
  // The sizes of the allocated blocks and of the gaps, by address.
  std::map<char*, size_t> sizes, gaps;
  std::set<std::pair<size_t, char*>> gaps_by_size;
};

// Never destroyed, since static tensors may be freed later.
Heap& heap() {
  static Heap& heap = *new Heap;
  return heap;
}

struct TensorAllocator final : c10::Allocator {
  // Smaller tensors bypass the heap: there are too many of them to take its lock for each, and they
  // leave only small gaps in mimalloc.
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

// Installs the allocator during static initialization.
const bool is_allocator_set = [] {
  // How long mimalloc keeps freed pages: long enough not to slow down steps, and short enough that
  // the buffers of a restore are released soon.
  constexpr long PURGE_DELAY_MS = 10'000;
  mi_option_set(mi_option_purge_delay, PURGE_DELAY_MS);
  // By default, the delay is multiplied for arenas, which hold those buffers.
  mi_option_set(mi_option_arena_purge_mult, 1);
  c10::SetCPUAllocator(new TensorAllocator);
  return true;
}();

}  // namespace
