// Gives operators their CUDA kernels.
#pragma once

#include <ATen/SDPBackend.h>
#include <ATen/native/transformers/attention.h>
#include <torch/library.h>

#include <set>

#include "batch_norm.h"
#include "copy.h"
#include "kernel.h"
#include "recurrent.h"

namespace stand_in {

inline Tensor empty(c10::IntArrayRef sizes, std::optional<at::ScalarType> type,
                    std::optional<at::Layout>, std::optional<at::Device> device,
                    std::optional<bool> is_pinned, std::optional<at::MemoryFormat> format) {
  TORCH_CHECK(!is_pinned.value_or(false), "Only dense CPU tensors can be pinned");
  const c10::DeviceGuard guard(device.value_or(current_device()));
  const c10::DispatchKeySet keys(c10::DispatchKey::CUDA);
  return at::detail::empty_generic(sizes, device_allocator, keys, c10::dtype_or_default(type),
                                   format);
}

inline Tensor empty_strided(c10::IntArrayRef sizes, c10::IntArrayRef strides,
                            std::optional<at::ScalarType> type, std::optional<at::Layout>,
                            std::optional<at::Device> device, std::optional<bool>) {
  const c10::DeviceGuard guard(device.value_or(current_device()));
  const c10::DispatchKeySet keys(c10::DispatchKey::CUDA);
  return at::detail::empty_strided_generic(sizes, strides, device_allocator, keys,
                                           c10::dtype_or_default(type));
}

inline void record_stream(Tensor& tensor, c10::Stream stream) {
  if (stream.id() != SIDE_STREAM) side_uploads.record_use(tensor.storage().data());
}

inline void return_false(const c10::OperatorHandle& op, torch::jit::Stack* stack) {
  torch::jit::drop(*stack, op.schema().arguments().size());
  stack->emplace_back(false);
}

// In Python the real library is loaded too, whose choice would ask for cuDNN.
inline void choose_unfused_attention() {
  at::native::_fused_sdp_choice_stub.set_cuda_dispatch_ptr(
      [](const Tensor&, const Tensor&, const Tensor&, const OptionalTensor&, double, bool,
         std::optional<double>, bool) { return static_cast<int64_t>(at::SDPBackend::math); });
}

inline torch::CppFunction boxed_kernel(const c10::OperatorHandle& on_host) {
  return torch::CppFunction::makeFromBoxedFunctor(std::make_unique<Kernel>(on_host));
}

// One by one, because a fallback for the whole backend would lose against composite kernels.
inline void register_kernels() {
  // Never destroyed, as that would take the kernels away again.
  auto& library =
      *new torch::Library(torch::Library::IMPL, "aten", c10::DispatchKey::CUDA, __FILE__, __LINE__);
  std::set<std::string> special;
  const auto add_special = [&](const std::string& name, auto kernel) {
    library.impl(name.c_str(), std::move(kernel));
    special.insert("aten::" + name);
  };
  add_special("empty.memory_format", empty);
  add_special("empty_strided", empty_strided);
  add_special("copy_", copy);
  add_special("record_stream", record_stream);
  add_special("_thnn_fused_lstm_cell", lstm_cell);
  add_special("_thnn_fused_lstm_cell_backward_impl", lstm_cell_backward);
  add_special("_thnn_fused_gru_cell", gru_cell);
  add_special("_thnn_fused_gru_cell_backward", gru_cell_backward);

  // Their host kernels are operators of our own, so that libtorch's still refuse host tensors.
  auto& dispatcher = c10::Dispatcher::singleton();
  auto& own = *new torch::Library(torch::Library::DEF, "stand_in", {}, __FILE__, __LINE__);
  const auto add_fused = [&](const std::string& name, auto host_kernel) {
    own.def(name.c_str(), host_kernel);
    const auto on_host = dispatcher.findSchemaOrThrow(("stand_in::" + name).c_str(), "");
    add_special(name, boxed_kernel(on_host));
  };
  add_fused("batch_norm_stats", batch_norm_stats);
  add_fused("batch_norm_gather_stats_with_counts", batch_norm_gather_stats_with_counts);
  add_fused("batch_norm_elemt", batch_norm_elemt);
  add_fused("batch_norm_backward_reduce", batch_norm_backward_reduce);
  add_fused("batch_norm_backward_elemt", batch_norm_backward_elemt);

  for (const auto& name : dispatcher.getAllOpNames()) {
    const std::string full_name = c10::toString(name);
    const auto op = dispatcher.findSchema(name);
    if (!op || !starts_with(full_name, "aten::") || special.count(full_name) > 0) continue;
    if (is_among(short_name(name), {"_use_cudnn_ctc_loss", "_use_miopen_ctc_loss"})) {
      library.impl(full_name.c_str(), torch::CppFunction::makeFromBoxedFunction<return_false>());
    } else if (has_cuda_kernel(*op)) {
      library.impl(full_name.c_str(), boxed_kernel(*op));
    }
  }
}

}  // namespace stand_in
