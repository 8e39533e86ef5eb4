// Convolutions on a CPU by kernels of our own, for dense f32 images and weights that lie channels last.
#pragma once
#include <ATen/ATen.h>
#include <ATen/Parallel.h>

#include <algorithm>
#include <vector>

namespace convoy {

// As for aten::conv2d, the same in both directions.
struct Geometry {
  int64_t stride, padding, dilation, groups;

  // Pixels from the first tap of a filter to its last.
  int64_t reach(int64_t side) const { return dilation * (side - 1) + 1; }
};

// One way to convolve x `[n, inputs, height, width]` by a weight `[outputs, inputs / groups, k, k]`.
// No bit of its results depends on the number of threads.
struct ConvolutionMethod {
  // Whether it exists for this CPU, takes these shapes and is faster for them than libtorch.
  bool (*suits)(const at::Tensor& x, const at::Tensor& weight, Geometry geometry);
  // Each fills its last argument. `bias` is dense, with a value for each output.
  void (*forward)(const at::Tensor& x, const at::Tensor& weight, const at::Tensor& bias, Geometry geometry, at::Tensor& out);
  void (*input_gradient)(const at::Tensor& gradient, const at::Tensor& weight, Geometry geometry, at::Tensor& out);
  void (*weight_gradient)(const at::Tensor& gradient, const at::Tensor& x, Geometry geometry, at::Tensor& out);
};

extern const ConvolutionMethod WINOGRAD, DEPTHWISE, DIRECT;

inline at::Tensor floats(size_t count) { return at::empty({static_cast<int64_t>(count)}, at::kFloat); }

// Makes `out` the sum of what `count` items give, in parts that depend on `count` alone and that
// threads can make beside each other. `body(begin, end, sum)` writes the sum of these items.
template <typename Body>
void sum_parts(size_t count, at::Tensor& out, Body body) {
  // Each part is as large as `out`, so it needs some items to be worth it.
  constexpr size_t MAX_PARTS = 8, MIN_PART_ITEMS = 4;
  std::vector<at::Tensor> parts{out};
  while (parts.size() < std::min(MAX_PARTS, count / MIN_PART_ITEMS)) parts.push_back(at::empty_like(out));
  at::parallel_for(0, parts.size(), 1, [&](int64_t begin, int64_t end) {
    for (int64_t part = begin; part < end; ++part) body(part * count / parts.size(), (part + 1) * count / parts.size(), parts[part]);
  });
  for (size_t part = 1; part < parts.size(); ++part) out.add_(parts[part]);
}

}  // namespace convoy
