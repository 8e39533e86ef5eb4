// Declares the inner loops of a 3x3 convolution by Winograd's algorithm F(4x4, 3x3), over
// channels-last f32 memory.
//
// Following Lavin and Gray, "Fast Algorithms for Convolutional Networks" (2015), each 4x4 tile of
// the output is y = A'[(G g G') . (B' d B)]A. Here g is the filter, d is the 6x6 input around the
// tile, and ' means transposed. Over all channels, this is 36 independent matrix products, with
// 2.25 multiplications per value instead of 9.
//
// The weights are transformed again for each block of tiles, a piece at a time. Transformed weights
// are four times as large, so reading them from memory would take longer than recomputing them.
#pragma once
#include <cstddef>

namespace convoy {

// The side of a tile in pixels, and the number of points (values) in a transformed tile.
constexpr size_t TILE = 4;
constexpr size_t POINTS = 36;
// How many input channels' transformed weights are held at once; a multiple of every panel size.
constexpr size_t CHUNK = 64;

// The size of dense images `[n, height, width, channels]` that are cut into tiles. Tiles may extend
// past the last row and column.
struct Tiling {
  size_t height, width;
};

// The `count` tiles from `first` on, over all images.
struct TileBlock {
  Tiling tiling;
  size_t first, count;
};

// The transformed tiles of a block, as `[channels / panel][POINTS][count + 1][panel]`. The extra
// row keeps the points of a tile from mapping to the same cache set.
struct Transformed {
  float* values;
  size_t channels;
};

// Weights as `[outputs][3][3][inputs]`. If `is_flipped`, they are read as the input gradient needs
// them: with inputs and outputs swapped, and each filter flipped in both directions.
struct Filters {
  const float* values;
  size_t outputs, inputs;
  bool is_flipped;
};

// Images to read; `zeros` has a value for each channel.
struct Padded {
  const float* values;
  const float* zeros;
  size_t channels;
};

// Images to write; `bias` has a value for each channel.
struct Results {
  float* values;
  const float* bias;
  size_t channels;
};

struct WinogradKernels {
  // The number of channels that are processed together. Transformed tiles and filters have a
  // multiple of this many channels.
  size_t panel;
  // The channel counts of images must be multiples of this.
  size_t channel_step;
  // B' d B of the 6x6 pixels around the tiles from `begin` to `end` of a block.
  void (*transform_input)(Padded images, TileBlock block, size_t begin, size_t end, Transformed out);
  // A d A' of the 4x4 pixels of those tiles, where d is the output gradient.
  void (*transform_gradient)(Padded images, TileBlock block, size_t begin, size_t end, Transformed out);
  // Computes the panel of output channels that starts at `channel`. `scratch` holds `POINTS *
  // (count + 2 * CHUNK) * panel` values.
  void (*convolve)(Transformed images, TileBlock block, Filters filters, size_t channel, float* scratch, Results out);
  // The gradient of the filters for the panel of inputs from `channel` on, written or added to `out`.
  void (*filter_gradient)(Transformed images, Transformed gradient, size_t count, size_t channel, float* scratch, bool adds,
                          float* out);
};

extern const WinogradKernels winograd_avx2;
extern const WinogradKernels winograd_avx512;

}  // namespace convoy
