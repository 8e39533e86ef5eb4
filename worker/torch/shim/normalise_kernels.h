// Loops over channels-last f32 memory: rows of `channels` values that lie side by side, one row for each pixel.
// Compiled as vectors.h says.
#pragma once
#include <cstddef>
#include <cstdint>

namespace convoy {

// One value for each channel: what a normalised value is made of, `x * scale + shift`.
struct Affine {
  const float* scale;
  const float* shift;
};

// What follows the normalisation. `Activation` in program.rs has the same numbers.
enum class Activation : int64_t { NONE, RELU, SILU };

// What backward makes dy of, the gradient before the activation. ReLU needs `out` for it, and SiLU `affine`.
struct Arriving {
  const float *gradient, *x, *out, *mean;
  Affine affine;
  Activation activation;
  // Where dy is kept, or null.
  float* dy;
};

// One value for each channel: the gradient `dy * gain + (x - mean) * slope + offset` of what was normalised.
struct Slopes {
  const float* mean;
  const float* gain;
  const float* slope;
  const float* offset;
};

// Rows of pixels in pairs of two, of which 2x2 windows are pooled. Sides are rounded down: the last row and column may be in none.
struct Windows {
  size_t height, width, channels;

  size_t pooled_height() const { return height / 2; }
  size_t pooled_width() const { return width / 2; }
};

// Which pixel of its window was the largest, left to right and top to bottom; or none passes a gradient on.
constexpr uint8_t NO_PIXEL = 4;

// Each function works on one block, small enough for the caches next to the core; sums are f32 within it. `pooled` counts rows of
// pooled pixels over all images.
struct NormaliseKernels {
  // Mean of each channel, and the sum of the squared distances from it.
  void (*moments)(const float* x, size_t rows, size_t channels, float* mean, float* squares);

  // activation(x * scale + shift + residual); `residual` may be null, and is with SiLU.
  void (*apply)(const float* x, const float* residual, float* out, size_t rows, size_t channels, Affine affine, Activation activation);
  // Adds dy and dy * (x - mean) of the rows from `begin` to `end` to the sums of their channels.
  void (*sums)(const Arriving& arriving, size_t begin, size_t end, size_t channels, float* sums, float* products);
  // The gradient of x; it may take the place of dy.
  void (*gradient)(const float* dy, const float* x, float* dx, size_t rows, size_t channels, Slopes slopes);

  // max(0, largest of x * scale + shift in each window), which pixel that was, and its x. For the sums over dy, the pixels of
  // all windows are rows like others.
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
