// SIMD vector types and helpers for the `*_kernels.cpp` files. Each of those is compiled once per
// instruction set, and the vectors are as wide as that set's registers.
//
// Kernel files use nothing from the standard library, and all their definitions are private.
// Otherwise the linker could pick an inline function compiled for one instruction set for the
// callers of another.
#pragma once
#include <cstddef>
#include <cstdint>

// Arrays of vectors stay in registers only if their loops are unrolled.
#define UNROLLED _Pragma("GCC unroll 16")
#define INLINED inline __attribute__((always_inline))

namespace {

// The number of floats per register. Wider vectors would be slow, because compilers split them into
// scalars for comparisons and conversions.
#if defined(__AVX512F__)
constexpr size_t LANES = 16;
#elif defined(__AVX2__)
constexpr size_t LANES = 8;
#else
constexpr size_t LANES = 4;
#endif
typedef float Floats __attribute__((vector_size(4 * LANES)));
typedef int32_t Ints __attribute__((vector_size(4 * LANES)));

template <typename V = Floats>
INLINED V load(const float* from) {
  V value;
  __builtin_memcpy(&value, from, sizeof value);
  return value;
}

template <typename V>
INLINED void store(float* to, V value) {
  __builtin_memcpy(to, &value, sizeof value);
}

template <typename To, typename From>
INLINED To bits(From from) {
  static_assert(sizeof(To) == sizeof(From), "the same bits");
  To to;
  __builtin_memcpy(&to, &from, sizeof to);
  return to;
}

template <typename V>
constexpr size_t lanes() {
  return sizeof(V) / sizeof(float);
}

constexpr size_t smaller(size_t one, size_t other) { return one < other ? one : other; }

// Describes how many channels a loop body handles at once: `COUNT` values of type `Value`, which is
// a vector or a single float.
template <typename Value, int COUNT>
struct Width {
  using V = Value;
  static constexpr int N = COUNT;
};

// Calls `body(Width, channel)` for all channels from `channel` on. It takes WIDEST registers at a
// time while they fit, then half as many, and finally single channels.
template <int WIDEST, typename Body>
INLINED void by_channels(size_t channels, Body body, size_t channel = 0) {
  for (; channel + WIDEST * LANES <= channels; channel += WIDEST * LANES) body(Width<Floats, WIDEST>{}, channel);
  if constexpr (WIDEST > 1) {
    by_channels<WIDEST / 2>(channels, body, channel);
  } else {
    for (; channel < channels; ++channel) body(Width<float, 1>{}, channel);
  }
}

}  // namespace
