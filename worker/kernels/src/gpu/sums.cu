// Fixed-point gradient sums: one kernel before the all-reduce, and one after it. Each takes many
// tensors at once, and each block works on one chunk of one tensor. sums.rs mirrors the structs and
// the constants.

namespace convoy {

constexpr unsigned MAX_PARTS = 120;
constexpr unsigned WARP = 32;
// A thread loads PACKS packs of LANES values before it uses the first.
constexpr unsigned LANES = 4;
constexpr unsigned PACKS = 4;
constexpr unsigned CHUNK = THREADS * PACKS * LANES;

// A tensor and its sums.
struct Part {
  void* floats;
  int* sums;
  unsigned long long length;
  unsigned first_block;
  Dtype dtype;
};

// It is passed by value, so a launch needs no upload.
struct Table {
  Part parts[MAX_PARTS];
  unsigned count;
};

template <class T>
struct alignas(LANES * sizeof(T)) Pack {
  T lanes[LANES];
};

// The values of one block.
struct Chunk {
  unsigned part;
  unsigned long long start;
  unsigned length;
};

__device__ inline Chunk own_chunk(const Table& table) {
  // Finds the last part that begins at or before this block.
  unsigned low = 0, high = table.count;
  while (high - low > 1) {
    const unsigned middle = (low + high) / 2;
    if (table.parts[middle].first_block <= blockIdx.x) {
      low = middle;
    } else {
      high = middle;
    }
  }
  const Part& part = table.parts[low];
  const unsigned long long start = static_cast<unsigned long long>(blockIdx.x - part.first_block) * CHUNK;
  const unsigned long long rest = part.length - start;
  return {low, start, rest < CHUNK ? static_cast<unsigned>(rest) : CHUNK};
}

template <class T>
__device__ inline bool is_aligned(const T* address) {
  return reinterpret_cast<unsigned long long>(address) % sizeof(Pack<T>) == 0;
}

// Sets each target to `compute(source, target)`. Without `reads_targets`, that gets 0 as the
// target. Sources and targets may be the same memory.
template <class Source, class Target, class Compute>
__device__ inline void transform(const Source* sources, Target* targets, unsigned length, bool reads_targets,
                                 Compute compute) {
  if (length < CHUNK || !is_aligned(sources) || !is_aligned(targets)) {
    for (unsigned index = threadIdx.x; index < length; index += THREADS) {
      targets[index] = compute(sources[index], reads_targets ? targets[index] : Target{});
    }
    return;
  }
  const Pack<Source>* const source_packs = reinterpret_cast<const Pack<Source>*>(sources) + threadIdx.x;
  Pack<Target>* const target_packs = reinterpret_cast<Pack<Target>*>(targets) + threadIdx.x;
  Pack<Source> inputs[PACKS];
  Pack<Target> outputs[PACKS] = {};
#pragma unroll
  for (unsigned pack = 0; pack < PACKS; ++pack) {
    inputs[pack] = source_packs[pack * THREADS];
    if (reads_targets) outputs[pack] = target_packs[pack * THREADS];
  }
#pragma unroll
  for (unsigned pack = 0; pack < PACKS; ++pack) {
#pragma unroll
    for (unsigned lane = 0; lane < LANES; ++lane) {
      outputs[pack].lanes[lane] = compute(inputs[pack].lanes[lane], outputs[pack].lanes[lane]);
    }
    target_packs[pack * THREADS] = outputs[pack];
  }
}

// Returns the bits of the largest absolute value that this thread has seen. They sort like the
// values, with NaN highest.
template <class T>
__device__ inline unsigned add_chunk(const Part& part, const Chunk& chunk, float scale, float limit, bool is_first) {
  unsigned largest = 0;
  const auto add = [&](T stored, int sum) {
    const float value = widen(stored);
    const unsigned size = __float_as_uint(value) & 0x7fffffffu;
    largest = size > largest ? size : largest;
    // As in libtorch, NaN passes the clamp, and a plain cast decides what becomes of it and of
    // values that are out of range.
    float scaled = value * scale;
    if (scaled > limit) scaled = limit;
    if (scaled < -limit) scaled = -limit;
    const int whole = static_cast<int>(rintf(scaled));
    return static_cast<int>(static_cast<unsigned>(sum) + static_cast<unsigned>(whole));
  };
  transform(static_cast<const T*>(part.floats) + chunk.start, part.sums + chunk.start, chunk.length, !is_first, add);
  return largest;
}

// All threads of a warp must call this. A maximum does not depend on the order of the atomics.
__device__ inline void raise_magnitude(unsigned* magnitude, unsigned bits) {
  for (unsigned distance = WARP / 2; distance > 0; distance /= 2) {
    const unsigned other = __shfl_down_sync(0xffffffffu, bits, distance);
    bits = other > bits ? other : bits;
  }
  if (threadIdx.x % WARP == 0) atomicMax(magnitude, bits);
}

// See `SumKernels::add_gradients`.
extern "C" __global__ void __launch_bounds__(THREADS)
    add_gradients(const __grid_constant__ Table table, const float* scales, unsigned* magnitudes, float limit,
                  unsigned is_first) {
  const Chunk chunk = own_chunk(table);
  const Part& part = table.parts[chunk.part];
  if (part.floats == nullptr) {
    if (!is_first) return;
    for (unsigned index = threadIdx.x; index < chunk.length; index += THREADS) part.sums[chunk.start + index] = 0;
    return;
  }
  const float scale = scales[chunk.part];
  unsigned largest = 0;
  switch (part.dtype) {
    case F32: largest = add_chunk<float>(part, chunk, scale, limit, is_first); break;
    case F16: largest = add_chunk<Half>(part, chunk, scale, limit, is_first); break;
    case BF16: largest = add_chunk<BFloat>(part, chunk, scale, limit, is_first); break;
    case F64: largest = add_chunk<double>(part, chunk, scale, limit, is_first); break;
  }
  if (magnitudes != nullptr) raise_magnitude(magnitudes + chunk.part, largest);
}

// See `SumKernels::divide_sums`.
extern "C" __global__ void __launch_bounds__(THREADS)
    divide_sums(const __grid_constant__ Table table, const float* divisors) {
  const Chunk chunk = own_chunk(table);
  const Part& part = table.parts[chunk.part];
  const float divisor = divisors[chunk.part];
  const auto divide = [&](int sum, float) { return static_cast<float>(sum) / divisor; };
  transform(part.sums + chunk.start, static_cast<float*>(part.floats) + chunk.start, chunk.length, false, divide);
}

}  // namespace convoy
