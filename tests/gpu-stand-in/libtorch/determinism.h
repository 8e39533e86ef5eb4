// The CUDA kernels that torch 2.11 refuses, or warns of, under deterministic algorithms.
// Those that the CPU refuses too, such as `max_unpool2d`, need no entry.
#pragma once

#include <ATen/core/Reduction.h>
#include <ATen/core/stack.h>

#include "operators.h"

namespace stand_in {

// The call's arguments are on top of the stack.
inline bool is_nondeterministic(const c10::OperatorHandle& op, const torch::jit::Stack& stack) {
  const auto& schema = op.schema();
  const auto argument = [&](const char* name) -> const c10::IValue& {
    const size_t first = stack.size() - schema.arguments().size();
    return stack[first + schema.argumentIndexWithName(name).value()];
  };
  const std::string name = short_name(op.operator_name());
  if (name == "nll_loss2d_forward") return argument("reduction").toInt() != at::Reduction::None;
  if (name == "bincount") return !argument("weights").isNone();
  if (name == "histc") return argument("self").toTensor().is_floating_point();
  if (is_among(name, {"median", "nanmedian"})) return schema.returns().size() == 2;
  if (is_among(name, {"scatter_reduce", "scatter_reduce_"})) {
    return argument("reduce").toStringRef() == "prod";
  }
  if (name == "_embedding_bag_dense_backward") {
    constexpr int64_t MODE_MAX = 2;
    return argument("mode").toInt() == MODE_MAX;
  }
  return is_among(
      name, {"_adaptive_avg_pool2d_backward", "_adaptive_avg_pool3d_backward",
             "_ctc_loss_backward", "_upsample_bicubic2d_aa_backward",
             "_upsample_bilinear2d_aa_backward", "adaptive_avg_pool3d_backward",
             "adaptive_max_pool2d_backward", "adaptive_max_pool3d_backward",
             "avg_pool3d_backward", "fractional_max_pool2d_backward",
             "fractional_max_pool3d_backward", "grid_sampler_2d_backward",
             "grid_sampler_3d_backward", "index_reduce", "index_reduce_",
             "max_pool3d_with_indices_backward", "put_", "reflection_pad1d_backward",
             "reflection_pad3d_backward", "replication_pad1d_backward",
             "replication_pad2d_backward", "replication_pad3d_backward",
             "upsample_bicubic2d_backward", "upsample_bilinear2d_backward",
             "upsample_linear1d_backward", "upsample_trilinear3d_backward"});
}

}  // namespace stand_in
