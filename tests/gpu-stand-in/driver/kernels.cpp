// The threads of a kernel run one after the other, the last first. That is enough for kernels whose
// threads share values only through `__shfl_down_sync`. In the others, each runs up to the next
// `__syncthreads`.
#include "kernels.h"

#include <algorithm>
#include <cmath>
#include <cstring>
#include <string>

#include "coroutines.h"
#include "memory.h"
#include "report.h"
#include "waits.h"

// Inlined, or each thread would copy its table.
#define __global__ inline __attribute__((always_inline))
#define __device__
#define __grid_constant__
#define __launch_bounds__(...)
#define __shared__ static thread_local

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
float __fdividef(float dividend, float divisor) { return dividend / divisor; }
void __syncthreads() { stand_in::Coroutines::yield(); }

// Rounds to the bits of an f16, with ties to even.
unsigned to_half(float value) {
  const unsigned sign = __float_as_uint(value) >> 16 & 0x8000u;
  const float size = std::fabs(value);
  if (std::isnan(value)) return 0x7fffu;
  if (size >= 65520) return sign | 0x7c00u;
  if (size < 0x1p-14f) return sign | static_cast<unsigned>(std::rint(size * 0x1p24f));
  // The exponents' biases differ by 112.
  const unsigned bits = __float_as_uint(size) - (112u << 23);
  return sign | (bits + 0xfffu + (bits >> 13 & 1)) >> 13;
}

}  // namespace

#include "../../../worker/kernels/src/gpu/values.cu"

namespace convoy::norm {
unsigned pack(Half, float low, float high) { return to_half(high) << 16 | to_half(low); }
}  // namespace convoy::norm

#include "../../../worker/kernels/src/gpu/norm.h"
#include "../../../worker/kernels/src/gpu/norm.cu"
#include "../../../worker/kernels/src/gpu/sums.cu"

namespace stand_in {
namespace {

// In the order of `convoy::Dtype`.
constexpr size_t VALUE_BYTES[] = {4, 2, 2, 8};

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
    auto table = value<convoy::Table>(index);
    for (unsigned row = 0; row < table.count; ++row) {
      convoy::Part& part = table.parts[row];
      part.floats = use(part.floats, part.length * VALUE_BYTES[part.dtype]);
      part.sums = static_cast<int*>(use(part.sums, part.length * sizeof(int)));
    }
    return table;
  }

  convoy::norm::Norm norm(size_t index, const convoy::norm::Tiling& tiling) {
    auto norm = value<convoy::norm::Norm>(index);
    const size_t values = norm.rows * norm.channels;
    translate(values * VALUE_BYTES[norm.dtype], norm.x, norm.residual, norm.out, norm.out_gradient, norm.x_gradient,
              norm.residual_gradient);
    translate(values / 8, norm.mask);
    translate(norm.channels * sizeof(float), norm.weight, norm.bias, norm.running_mean, norm.running_var, norm.mean,
              norm.inverse_deviation, norm.weight_gradient, norm.bias_gradient);
    translate(2 * sizeof(float) * tiling.stripes * norm.channels, norm.scratch);
    return norm;
  }

  template <class Thread>
  void run(Thread thread) const {
    run_blocks([&] {
      for (threadIdx.x = launch_.threads; threadIdx.x-- > 0;) {
        shuffle_count = 0;
        thread();
      }
    });
  }

  void run_with_barriers(const std::function<void()>& thread) const {
    run_blocks([&] { Coroutines::run(launch_.threads, threadIdx.x, thread); });
  }

 private:
  template <class Block>
  void run_blocks(Block block) const {
    if (launch_.threads != convoy::THREADS) fatal_fault(name_ + " has the wrong number of threads");
    for (blockIdx.x = 0; blockIdx.x < launch_.blocks; ++blockIdx.x) block();
    count_queued_call();
    trace_call(name_, 1, bytes_);
  }

  template <class... T>
  void translate(size_t bytes, T*&... addresses) {
    ((addresses = static_cast<T*>(use(addresses, bytes))), ...);
  }

  void* use(const void* address, size_t bytes) {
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

using NormKernel = void (*)(convoy::norm::Norm, convoy::norm::Tiling);

template <NormKernel kernel, bool has_barriers>
void run_norm(const char* name, const Launch& launch) {
  OwnCall call(name, launch);
  const auto tiling = call.value<convoy::norm::Tiling>(1);
  const convoy::norm::Norm norm = call.norm(0, tiling);
  const auto thread = [&] { kernel(norm, tiling); };
  has_barriers ? call.run_with_barriers(thread) : call.run(thread);
}

}  // namespace

#define FIND_NORM(kernel, has_barriers) \
  if (std::strcmp(name, #kernel) == 0) return [](const Launch& launch) { run_norm<convoy::norm::kernel, has_barriers>(#kernel, launch); }

OwnKernel find_own_kernel(const char* name) {
  if (std::strcmp(name, "add_gradients") == 0) return add_gradients;
  if (std::strcmp(name, "divide_sums") == 0) return divide_sums;
  FIND_NORM(norm_sums, true);
  FIND_NORM(norm_totals, true);
  FIND_NORM(norm_apply, false);
  FIND_NORM(norm_gradient_sums, true);
  FIND_NORM(norm_gradient_totals, true);
  FIND_NORM(norm_gradient_apply, false);
  return nullptr;
}

}  // namespace stand_in
