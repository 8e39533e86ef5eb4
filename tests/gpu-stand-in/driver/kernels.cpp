// The threads of a kernel run one after the other, the last first. That is enough for kernels whose
// threads share values only through `__shfl_down_sync`.
#include "kernels.h"

#include <algorithm>
#include <cmath>
#include <cstring>
#include <string>

#include "memory.h"
#include "report.h"
#include "waits.h"

// Inlined, or each thread would copy its table.
#define __global__ inline __attribute__((always_inline))
#define __device__
#define __grid_constant__
#define __launch_bounds__(threads)

namespace {

constexpr unsigned WARP_LANES = 32;
constexpr unsigned MAX_SHUFFLES = 8;

thread_local struct {
  unsigned x;
} blockIdx, threadIdx;

// What each lane of the current warp has passed to each of its shuffles.
thread_local unsigned shuffled[MAX_SHUFFLES][WARP_LANES];
thread_local unsigned shuffle_count;

unsigned __shfl_down_sync(unsigned /*mask*/, unsigned value, unsigned distance) {
  if (shuffle_count == MAX_SHUFFLES) stand_in::fatal_fault("raise the stand-in's MAX_SHUFFLES");
  unsigned* const values = shuffled[shuffle_count++];
  const unsigned lane = threadIdx.x % WARP_LANES;
  values[lane] = value;
  return lane + distance < WARP_LANES ? values[lane + distance] : value;
}

void atomicMax(unsigned* address, unsigned value) { *address = std::max(*address, value); }
float __uint_as_float(unsigned bits) { return __builtin_bit_cast(float, bits); }
unsigned __float_as_uint(float value) { return __builtin_bit_cast(unsigned, value); }

}  // namespace

#include "../../../worker/kernels/src/gpu/sums.cu"

namespace stand_in {
namespace {

// One launch. It checks the memory that the arguments name, and translates their addresses.
class OwnCall {
 public:
  OwnCall(const char* name, const Launch& launch) : name_(name), launch_(launch) {}

  template <class T>
  T value(size_t index) const {
    return *static_cast<const T*>(launch_.arguments[index]);
  }

  template <class T>
  T* vector(size_t index, size_t length) {
    return static_cast<T*>(use(value<void*>(index), length * sizeof(T)));
  }

  convoy::Table table(size_t index) {
    // In the order of `convoy::Dtype`.
    constexpr size_t VALUE_BYTES[] = {4, 2, 2, 8};
    auto table = value<convoy::Table>(index);
    for (unsigned row = 0; row < table.count; ++row) {
      convoy::Part& part = table.parts[row];
      part.floats = use(part.floats, part.length * VALUE_BYTES[part.dtype]);
      part.sums = static_cast<int*>(use(part.sums, part.length * sizeof(int)));
    }
    return table;
  }

  template <class Thread>
  void run(Thread thread) const {
    if (launch_.threads != convoy::THREADS) fatal_fault(name_ + " has the wrong number of threads");
    for (blockIdx.x = 0; blockIdx.x < launch_.blocks; ++blockIdx.x) {
      for (threadIdx.x = launch_.threads; threadIdx.x-- > 0;) {
        shuffle_count = 0;
        thread();
      }
    }
    count_queued_call();
    trace_call(name_, 1, bytes_);
  }

 private:
  void* use(void* address, size_t bytes) {
    if (address == nullptr || bytes == 0) return nullptr;
    if (!is_allocated(address, bytes)) fatal_fault(name_ + " uses memory that is not allocated");
    if (!prepare_for_use(address, bytes)) fatal_fault(name_ + " uses memory during a collective");
    bytes_ += bytes;
    return on_host(address);
  }

  const std::string name_;
  const Launch& launch_;
  size_t bytes_ = 0;
};

void add_gradients(const Launch& launch) {
  OwnCall call("add_gradients", launch);
  const convoy::Table table = call.table(0);
  const auto* const scales = call.vector<float>(1, table.count);
  auto* const magnitudes = call.vector<unsigned>(2, table.count);
  const auto limit = call.value<float>(3);
  const auto is_first = call.value<unsigned>(4);
  call.run([&] { convoy::add_gradients(table, scales, magnitudes, limit, is_first); });
}

void divide_sums(const Launch& launch) {
  OwnCall call("divide_sums", launch);
  const convoy::Table table = call.table(0);
  const auto* const divisors = call.vector<float>(1, table.count);
  call.run([&] { convoy::divide_sums(table, divisors); });
}

}  // namespace

OwnKernel find_own_kernel(const char* name) {
  if (std::strcmp(name, "add_gradients") == 0) return add_gradients;
  if (std::strcmp(name, "divide_sums") == 0) return divide_sums;
  return nullptr;
}

}  // namespace stand_in
