// The common interface of Convoy's own CPU convolutions, which take dense f32 images and weights in
// channels-last format.
#pragma once
#include <ATen/ATen.h>
#include <ATen/Parallel.h>

#include <algorithm>
#include <vector>

namespace convoy {

// The parameters of aten::conv2d, each with the same value for height and width.
struct Geometry {
  int64_t stride, padding, dilation, groups;

  // The number of pixels that a dilated filter with `side` taps spans.
  int64_t reach(int64_t side) const { return dilation * (side - 1) + 1; }
};

// One way to convolve x `[n, inputs, height, width]` by a weight `[outputs, inputs / groups, k, k]`.
// Its results are bit-identical for any number of threads.
struct ConvolutionMethod {
  // Whether the method is available on this CPU, supports these shapes, and is faster for them than
  // libtorch.
  bool (*suits)(const at::Tensor& x, const at::Tensor& weight, Geometry geometry);
  // Each function writes its result to `out`. `bias` is dense, with one value per output channel.
  void (*forward)(const at::Tensor& x, const at::Tensor& weight, const at::Tensor& bias, Geometry geometry, at::Tensor& out);
  void (*input_gradient)(const at::Tensor& gradient, const at::Tensor& weight, Geometry geometry, at::Tensor& out);
  void (*weight_gradient)(const at::Tensor& gradient, const at::Tensor& x, Geometry geometry, at::Tensor& out);
};

extern const ConvolutionMethod WINOGRAD, DEPTHWISE, DIRECT;

inline at::Tensor floats(size_t count) { return at::empty({static_cast<int64_t>(count)}, at::kFloat); }

// Sets `out` to the sum over `count` items. The items are split into parts that are summed in
// parallel. The split depends only on `count`, so the result does not depend on the number of
// threads. `body(begin, end, sum)` writes the sum of those items to `sum`.
template <typename Body>
void sum_parts(size_t count, at::Tensor& out, Body body) {
  // Each part needs a buffer as large as `out`, so it must cover several items to be worthwhile.
  constexpr size_t MAX_PARTS = 8, MIN_PART_ITEMS = 4;
  std::vector<at::Tensor> parts{out};
  while (parts.size() < std::min(MAX_PARTS, count / MIN_PART_ITEMS)) parts.push_back(at::empty_like(out));
  at::parallel_for(0, parts.size(), 1, [&](int64_t begin, int64_t end) {
    for (int64_t part = begin; part < end; ++part) body(part * count / parts.size(), (part + 1) * count / parts.size(), parts[part]);
  });
  for (size_t part = 1; part < parts.size(); ++part) out.add_(parts[part]);
}

}  // namespace convoy
