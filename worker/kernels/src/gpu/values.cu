// What all kernels share: the size of a block, and the types of values.
//
// NVRTC compiles each kernel's file after this one, without any header. The tests' stand-in
// compiles them as C++.

namespace convoy {

constexpr unsigned THREADS = 256;

enum Dtype : unsigned { F32, F16, BF16, F64 };

struct Half {
  unsigned short bits;
};

struct BFloat {
  unsigned short bits;
};

__device__ inline float widen(float value) { return value; }
__device__ inline float widen(double value) { return static_cast<float>(value); }
__device__ inline float widen(BFloat value) { return __uint_as_float(unsigned{value.bits} << 16); }

__device__ inline float widen(Half value) {
#ifdef __CUDA_ARCH__
  float wide;
  asm("cvt.f32.f16 %0, %1;" : "=f"(wide) : "h"(value.bits));
  return wide;
#else
  const unsigned sign = (value.bits & 0x8000u) << 16;
  const unsigned size = (value.bits & 0x7fffu) << 13;
  const bool is_finite = (value.bits & 0x7c00u) != 0x7c00u;
  if (!is_finite) return __uint_as_float(sign | 0x7f800000u | size);
  // The factor is the difference of the exponents' biases, 2^112. It also suits subnormal values.
  return __uint_as_float(sign | size) * __uint_as_float(0x77800000u);
#endif
}

}  // namespace convoy
