// Declares the inner loops of the fused BatchNorm. They treat channels-last f32 memory as one row
// of `channels` values per pixel. See vectors.h for how they are compiled.
#pragma once
#include <cstddef>
#include <cstdint>

namespace convoy {

// The per-channel coefficients of the normalisation, `x * scale + shift`.
struct Affine {
  const float* scale;
  const float* shift;
};

// What follows the normalisation. `Activation` in program.rs has the same numbers.
enum class Activation : int64_t { NONE, RELU, SILU };

// The inputs from which the backward pass computes dy, the gradient before the activation. ReLU
// needs `out` for that, and SiLU needs `affine`.
struct Arriving {
  const float *gradient, *x, *out, *mean;
  Affine affine;
  Activation activation;
  // Where to store dy, or null if it is not needed.
  float* dy;
};

// The per-channel coefficients of the input's gradient, `dy * gain + (x - mean) * slope + offset`.
struct Slopes {
  const float* mean;
  const float* gain;
  const float* slope;
  const float* offset;
};

// The shape of images that are pooled in 2x2 windows. With an odd side, the last row or column
// belongs to no window.
struct Windows {
  size_t height, width, channels;

  size_t pooled_height() const { return height / 2; }
  size_t pooled_width() const { return width / 2; }
};

// A pick is the index (0 to 3, row by row) of the largest pixel in a window. This value means that
// no pixel gets a gradient, because ReLU gave zero.
constexpr uint8_t NO_PIXEL = 4;

// Each function works on one block of rows, small enough for the core's own caches, and sums in f32
// within it. `pooled` counts rows of pooled pixels over all images.
struct NormaliseKernels {
  // Computes each channel's mean, and its sum of squared deviations from that mean.
  void (*moments)(const float* x, size_t rows, size_t channels, float* mean, float* squares);

  // Computes activation(x * scale + shift + residual). `residual` may be null, and must be with
  // SiLU.
  void (*apply)(const float* x, const float* residual, float* out, size_t rows, size_t channels, Affine affine, Activation activation);
  // Adds dy and dy * (x - mean) of the rows from `begin` to `end` to the sums of their channels.
  void (*sums)(const Arriving& arriving, size_t begin, size_t end, size_t channels, float* sums, float* products);
  // Computes the gradient of x. `dx` may be the same memory as `dy`.
  void (*gradient)(const float* dy, const float* x, float* dx, size_t rows, size_t channels, Slopes slopes);

  // For each window, writes max(0, largest x * scale + shift) to `out`, that pixel's index to
  // `picks`, and its x to `picked`. `sums` can then treat the picked pixels as ordinary rows.
  void (*pool)(const float* x, float* out, uint8_t* picks, float* picked, size_t pooled, size_t pooled_end, Windows windows,
               Affine affine);
  void (*pool_gradient)(const float* gradient, const uint8_t* picks, const float* x, float* dx, size_t pooled,
                        size_t pooled_end, Windows windows, Slopes slopes);
};

extern const NormaliseKernels normalise_baseline;
#ifdef CONVOY_X86
extern const NormaliseKernels normalise_avx2;
extern const NormaliseKernels normalise_avx512;
#endif

}  // namespace convoy
