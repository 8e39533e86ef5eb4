// Declares the loops that convert f32 gradients to fixed-point integer sums and back. The integers
// are stored in the memory of f32 tensors. See vectors.h for how the loops are compiled.
#pragma once
#include <cstddef>
#include <cstdint>

namespace convoy {

// The results are bit-identical on every instruction set. `scale` is a power of two, so multiplying
// by it adds no rounding that matters.
struct FixedPointKernels {
  // Both compute value * scale, clamped to -limit .. limit and rounded with ties to even. `set`
  // stores it in `sums`, and `add` adds it. Both return the bits of the largest absolute value; in
  // that order, infinity is above all finite values and NaN is above infinity.
  uint32_t (*set)(const float* values, float* sums, size_t count, float scale, float limit);
  uint32_t (*add)(const float* values, float* sums, size_t count, float scale, float limit);
  // Replaces each integer sum in place with the nearest f32 (ties to even), times `scale`.
  void (*to_floats)(float* sums, size_t count, float scale);
};

extern const FixedPointKernels fixed_point_baseline;
#ifdef CONVOY_X86
extern const FixedPointKernels fixed_point_avx2;
extern const FixedPointKernels fixed_point_avx512;
#endif

}  // namespace convoy
