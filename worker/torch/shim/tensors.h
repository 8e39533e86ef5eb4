// Helpers that visit or replace the tensors inside an IValue, and that copy tensors while
// preserving their strides and aliasing.
#pragma once
#include <ATen/ATen.h>
#include <ATen/EmptyTensor.h>
#include <ATen/core/ivalue.h>

#include <algorithm>
#include <limits>
#include <vector>

namespace convoy::program {

// Calls `visit` with `value` if it is a tensor, or with each tensor in it if it is a list or tuple.
template <typename Visit>
void each_tensor(const c10::IValue& value, const Visit& visit) {
  if (value.isTensor()) {
    if (value.toTensor().defined() && value.toTensor().has_storage()) visit(value.toTensor());
  } else if (value.isTuple()) {
    for (const c10::IValue& item : value.toTupleRef().elements()) each_tensor(item, visit);
  } else if (value.isList()) {
    for (const c10::IValue& item : value.toListRef()) each_tensor(item, visit);
  }
}

// Returns a copy of `value` in which each tensor is replaced by `change(tensor)`.
template <typename Change>
c10::IValue with_tensors(const c10::IValue& value, const Change& change) {
  if (value.isTensor()) return value.toTensor().defined() && value.toTensor().has_storage() ? change(value.toTensor()) : value.toTensor();
  if (value.isTuple()) {
    std::vector<c10::IValue> items;
    for (const c10::IValue& item : value.toTupleRef().elements()) items.push_back(with_tensors(item, change));
    return c10::ivalue::Tuple::create(std::move(items));
  }
  if (!value.isList()) return value;
  auto list = value.toList().copy();
  for (size_t index = 0; index < list.size(); ++index) list.set(index, with_tensors(list.get(index), change));
  return list;
}

// The number of storage elements from a tensor's first element through its last.
inline int64_t extent(const at::Tensor& tensor) { return at::detail::computeStorageNbytes(tensor.sizes(), tensor.strides(), 1); }

// Copies a tensor and keeps its strides. libtorch selects kernels by stride, so a dense copy could
// give different results.
inline at::Tensor copy_to(const at::Tensor& tensor, c10::Device device) {
  at::Tensor copy = at::empty_strided(tensor.sizes(), tensor.strides(), tensor.options().device(device));
  copy.as_strided({extent(tensor)}, {1}).copy_(tensor.as_strided({extent(tensor)}, {1}));
  return copy;
}

// Replaces the tensors in `values` that use `storage` with views of one new copy, so that they
// still alias each other but not the original.
inline void copy_out_of(const c10::Storage& storage, std::vector<c10::IValue>& values) {
  // The copy starts at a multiple of this many elements, so that the views keep their alignment.
  constexpr int64_t ALIGNMENT = 64;
  const auto is_inside = [&](const at::Tensor& tensor) { return tensor.numel() > 0 && tensor.storage().is_alias_of(storage); };
  // Find the range `begin .. end` of the storage that these tensors cover. `source` is one of them,
  // preferably one that requires a gradient, so that the copy does too.
  at::Tensor source;
  int64_t begin = std::numeric_limits<int64_t>::max(), end = 0;
  for (const c10::IValue& value : values) {
    each_tensor(value, [&](const at::Tensor& tensor) {
      if (!is_inside(tensor)) return;
      TORCH_CHECK(!source.defined() || source.dtype() == tensor.dtype(), "cannot recompute activations when views of one tensor have different dtypes: set training.recompute = false");
      if (!source.defined() || tensor.requires_grad()) source = tensor;
      begin = std::min(begin, tensor.storage_offset() / ALIGNMENT * ALIGNMENT);
      end = std::max(end, tensor.storage_offset() + extent(tensor));
    });
  }
  if (!source.defined()) return;
  const c10::AutoGradMode with_gradients(true);
  const at::Tensor copy = source.as_strided({end - begin}, {1}, begin).clone();
  for (c10::IValue& value : values) {
    value = with_tensors(value, [&](const at::Tensor& tensor) {
      if (!is_inside(tensor)) return tensor;
      return (tensor.requires_grad() ? copy : copy.detach()).as_strided(tensor.sizes(), tensor.strides(), tensor.storage_offset() - begin);
    });
  }
}

}  // namespace convoy::program
