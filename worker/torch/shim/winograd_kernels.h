// Pieces of a 3x3 convolution by Winograd's algorithm F(4x4, 3x3), over channels-last f32 memory.
//
// Lavin, Gray, "Fast Algorithms for Convolutional Networks" (2015): y = A'[(G g G') . (B' d B)]A for
// each 4x4 tile of y, where d are the 6x6 values of x around it. The products are 36 independent
// matrix products, of 2.25 multiplications a value where the plain sum has 9.
//
// Weights are transformed again for each block of tiles, a piece at a time: transformed, they are
// four times as large, and reading them from memory takes longer than that.
#pragma once
#include <cstddef>

namespace convoy {

// Pixels on a side of a tile, and products of a tile.
constexpr size_t TILE = 4;
constexpr size_t POINTS = 36;
// Input channels whose transformed weights are held at once; a multiple of every panel.
constexpr size_t CHUNK = 64;

// Dense images `[n, height, width, channels]`, cut in tiles that may stand over the last row and column.
struct Tiling {
  size_t height, width;
};

// The `count` tiles from `first` on, over all images.
struct TileBlock {
  Tiling tiling;
  size_t first, count;
};

// The transformed tiles of a block, as `[channels / panel][POINTS][count + 1][panel]`. The spare row
// keeps the points of a tile from sharing one set of the cache.
struct Transformed {
  float* values;
  size_t channels;
};

// `[outputs][3][3][inputs]`. If `is_flipped` it is read as the input's gradient needs it: with the
// roles of the channels exchanged, and each filter flipped in both directions.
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
  // Transformed tiles and filters have channels in multiples of it.
  size_t panel;
  // Images have them in multiples of this.
  size_t channel_step;
  // B' d B of the 6x6 pixels around the tiles from `begin` to `end` of a block.
  void (*transform_input)(Padded images, TileBlock block, size_t begin, size_t end, Transformed out);
  // A d A' of their own 4x4 pixels.
  void (*transform_gradient)(Padded images, TileBlock block, size_t begin, size_t end, Transformed out);
  // The panel of result channels from `channel` on. `scratch` holds `POINTS * (count + 2 * CHUNK) * panel` values.
  void (*convolve)(Transformed images, TileBlock block, Filters filters, size_t channel, float* scratch, Results out);
  // The gradient of the filters for the panel of inputs from `channel` on, written or added to `out`.
  void (*filter_gradient)(Transformed images, Transformed gradient, size_t count, size_t channel, float* scratch, bool adds,
                          float* out);
};

extern const WinogradKernels winograd_avx2;
extern const WinogradKernels winograd_avx512;

}  // namespace convoy
