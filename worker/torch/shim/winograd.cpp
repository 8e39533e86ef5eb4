// 3x3 CPU convolutions with stride 1 and padding 1, by Winograd's algorithm. The output is cut into
// 4x4 "tiles", and channels are processed in groups called "panels". This file splits the tiles
// into blocks for the threads; winograd_kernels.h has the inner loops and the method.
#include <ATen/ATen.h>
#include <ATen/Parallel.h>

#include <algorithm>

#include "capability.h"
#include "convolution.h"
#include "winograd_kernels.h"

namespace convoy {
namespace winograd {

// The maximum tiles per block. With more, a block's matrices overflow the L2 cache; with fewer, the
// weights are transformed too often.
constexpr size_t BLOCK_TILES = 96;
// The minimum image pixels per tile, on average, for this method to pay off. A pixel beyond the
// image's edge costs as much as one inside.
constexpr size_t MIN_TILE_PIXELS = 6;
// The minimum tiles per thread in a parallel loop.
constexpr int64_t GRAIN_TILES = 8;

// Returns null below AVX2, where registers are too narrow to beat libtorch.
const WinogradKernels* kernels() {
#ifdef CONVOY_X86
  if (capability() == Capability::AVX512) return &winograd_avx512;
  if (capability() == Capability::AVX2) return &winograd_avx2;
#endif
  return nullptr;
}

// Rounds a channel count up to whole panels. The extra channels are zeros.
int64_t padded(int64_t channels) {
  const int64_t panel = kernels()->panel;
  return (channels + panel - 1) / panel * panel;
}

// Returns `weight` if its channel counts are whole panels, and otherwise a zero tensor of the
// padded shape.
at::Tensor with_whole_panels(const at::Tensor& weight) {
  const int64_t outputs = padded(weight.size(0)), inputs = padded(weight.size(1));
  if (outputs == weight.size(0) && inputs == weight.size(1)) return weight;
  return at::empty({outputs, inputs, 3, 3}, at::kFloat, at::MemoryFormat::ChannelsLast).zero_();
}

at::Tensor part_like(const at::Tensor& whole, const at::Tensor& weight) { return whole.narrow(0, 0, weight.size(0)).narrow(1, 0, weight.size(1)); }

size_t tiles_along(int64_t side) { return (side + TILE - 1) / TILE; }

// The tiles of all images, in blocks of nearly equal length.
struct Blocks {
  Tiling tiling;
  size_t tiles, count;

  explicit Blocks(const at::Tensor& x)
      : tiling{static_cast<size_t>(x.size(2)), static_cast<size_t>(x.size(3))},
        tiles(x.size(0) * tiles_along(x.size(2)) * tiles_along(x.size(3))),
        count((tiles + BLOCK_TILES - 1) / BLOCK_TILES) {}

  size_t length() const { return (tiles + count - 1) / count; }
  TileBlock operator[](size_t block) const {
    const size_t first = block * tiles / count;
    return {tiling, first, (block + 1) * tiles / count - first};
  }
};

// Transforms the images one block of tiles at a time, reusing one buffer.
class Transformer {
 public:
  using Kernel = decltype(WinogradKernels::transform_input);

  Transformer(const at::Tensor& images, const Blocks& blocks, Kernel kernel)
      : images(images),
        zeros(at::zeros({images.size(1)}, at::kFloat)),
        memory(floats(POINTS * (blocks.length() + 1) * padded(images.size(1)))),
        kernel(kernel) {}

  Transformed operator()(TileBlock block) const {
    const Padded from{images.const_data_ptr<float>(), zeros.const_data_ptr<float>(), static_cast<size_t>(images.size(1))};
    const Transformed to{memory.mutable_data_ptr<float>(), static_cast<size_t>(padded(images.size(1)))};
    at::parallel_for(0, block.count, GRAIN_TILES, [&](int64_t begin, int64_t end) { kernel(from, block, begin, end, to); });
    return to;
  }

 private:
  const at::Tensor images, zeros, memory;
  const Kernel kernel;
};

// Calls `body(first channel, scratch)` for each panel. Like every nested `parallel_for` here, it
// runs in parallel only if the outer loop has a single iteration.
template <typename Body>
void each_panel(size_t channels, TileBlock block, Body body) {
  const size_t panel = kernels()->panel;
  at::parallel_for(0, channels / panel, 1, [&](int64_t begin, int64_t end) {
    const at::Tensor scratch = floats(POINTS * (block.count + 2 * CHUNK) * panel);
    for (int64_t index = begin; index < end; ++index) body(index * panel, scratch.mutable_data_ptr<float>());
  });
}

void convolve(const at::Tensor& x, const at::Tensor& weight, bool is_flipped, const at::Tensor& bias, at::Tensor& out) {
  const at::Tensor whole = with_whole_panels(weight);
  if (!whole.is_same(weight)) part_like(whole, weight).copy_(weight);
  const Filters filters{whole.const_data_ptr<float>(), static_cast<size_t>(whole.size(0)), static_cast<size_t>(whole.size(1)), is_flipped};
  const Results results{out.mutable_data_ptr<float>(), bias.const_data_ptr<float>(), static_cast<size_t>(out.size(1))};
  const Blocks blocks(x);
  at::parallel_for(0, blocks.count, 1, [&](int64_t begin, int64_t end) {
    const Transformer inputs(x, blocks, kernels()->transform_input);
    for (int64_t index = begin; index < end; ++index) {
      const TileBlock block = blocks[index];
      const Transformed images = inputs(block);
      each_panel(padded(results.channels), block,
                 [&](size_t channel, float* scratch) { kernels()->convolve(images, block, filters, channel, scratch, results); });
    }
  });
}

bool suits(const at::Tensor& x, const at::Tensor& weight, Geometry geometry) {
  if (kernels() == nullptr || weight.size(2) != 3 || geometry.stride != 1 || geometry.padding != 1 || geometry.groups != 1) return false;
  if (geometry.dilation != 1) return false;
  const size_t pixels = x.size(2) * x.size(3);
  const bool fills_tiles = pixels >= MIN_TILE_PIXELS * tiles_along(x.size(2)) * tiles_along(x.size(3));
  return fills_tiles && weight.size(0) % kernels()->channel_step == 0 && weight.size(1) % kernels()->channel_step == 0;
}

void forward(const at::Tensor& x, const at::Tensor& weight, const at::Tensor& bias, Geometry, at::Tensor& out) {
  convolve(x, weight, false, bias, out);
}

void input_gradient(const at::Tensor& gradient, const at::Tensor& weight, Geometry, at::Tensor& out) {
  // The input gradient is the convolution of `gradient` with the flipped filters, without a bias.
  convolve(gradient, weight, true, at::zeros({out.size(1)}, at::kFloat), out);
}

void weight_gradient(const at::Tensor& gradient, const at::Tensor& x, Geometry, at::Tensor& out) {
  const Blocks blocks(x);
  at::Tensor whole = with_whole_panels(out);
  sum_parts(blocks.count, whole, [&](size_t begin, size_t end, const at::Tensor& sum) {
    const Transformer inputs(x, blocks, kernels()->transform_input), gradients(gradient, blocks, kernels()->transform_gradient);
    for (size_t index = begin; index < end; ++index) {
      const TileBlock block = blocks[index];
      const Transformed images = inputs(block), given = gradients(block);
      each_panel(images.channels, block, [&](size_t channel, float* scratch) {
        kernels()->filter_gradient(images, given, block.count, channel, scratch, index > begin, sum.mutable_data_ptr<float>());
      });
    }
  });
  if (!whole.is_same(out)) out.copy_(part_like(whole, out));
}

}  // namespace winograd

const ConvolutionMethod WINOGRAD = {winograd::suits, winograd::forward, winograd::input_gradient, winograd::weight_gradient};

}  // namespace convoy
