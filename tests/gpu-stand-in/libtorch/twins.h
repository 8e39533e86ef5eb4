// The tensors of one call as the CPU's kernels see them. A twin is a host tensor over the memory
// of a device tensor; twins overlap, and are identical, exactly where the device tensors are.
#pragma once

#include <ATen/EmptyTensor.h>
#include <ATen/core/LegacyTypeDispatch.h>
#include <ATen/core/Tensor.h>

#include <optional>
#include <vector>

#include "allocators.h"

namespace stand_in {

using at::Tensor;
using OptionalTensor = std::optional<Tensor>;

inline bool is_given(const OptionalTensor& tensor) { return tensor && tensor->defined(); }

// Autograd and autocast have seen the call already, and must not see its twin.
struct BelowAutograd {
  at::AutoDispatchBelowADInplaceOrView autograd;
  c10::impl::ExcludeDispatchKeyGuard autocast{c10::autocast_dispatch_keyset};
};

// From its first element to the end of its last.
inline size_t extent_bytes(const Tensor& tensor) {
  return at::detail::computeStorageNbytes(tensor.sizes(), tensor.strides(), tensor.itemsize());
}

// What a kernel moves to read or write it once; an expanded tensor counts as what is stored.
inline size_t traffic_bytes(const Tensor& tensor) {
  return std::min(tensor.nbytes(), extent_bytes(tensor));
}

class Twins {
 public:
  explicit Twins(const std::string& operator_name) : operator_name_(operator_name) {}

  Tensor host(const Tensor& tensor) {
    if (!tensor.is_cuda()) return tensor;
    for (const auto& pair : tensors_) {
      if (pair.device.is_same(tensor)) return pair.host;
    }
    if (!prepare_for_use(tensor.const_data_ptr(), extent_bytes(tensor))) {
      fatal_fault(operator_name_ + " touches memory during a collective");
    }
    side_uploads.check_use(tensor.storage().data(), operator_name_);
    const Tensor twin = tensor_over(host(tensor.storage()), c10::DispatchKey::CPU, tensor);
    tensors_.push_back({tensor, twin});
    return twin;
  }

  c10::Storage host(const c10::Storage& storage) {
    for (const auto& pair : storages_) {
      if (pair.device.is_alias_of(storage)) return pair.host;
    }
    c10::DataPtr borrowed(on_host(storage.data()), c10::kCPU);
    c10::Storage twin({}, storage.nbytes(), std::move(borrowed), c10::GetCPUAllocator(), true);
    storages_.push_back({storage, twin});
    return twin;
  }

  bool is_twin(const Tensor& tensor) const {
    return std::any_of(tensors_.begin(), tensors_.end(),
                       [&](const auto& pair) { return pair.host.is_same(tensor); });
  }

  // A result of the CPU's kernel.
  Tensor device(const Tensor& tensor) {
    for (const auto& pair : tensors_) {
      if (pair.host.is_same(tensor)) return pair.device;
    }
    return tensor_over(device(tensor.storage()), c10::DispatchKey::CUDA, tensor);
  }

  // Does to the device tensors what `resize_`, `set_` and `out=` did to their twins.
  void write_back() {
    for (auto& pair : storages_) {
      if (pair.host.data() == on_host(pair.device.data())) continue;
      pair.device.set_data_ptr_noswap(adopt(pair.host));
      pair.device.set_nbytes(pair.host.nbytes());
    }
    for (const auto& pair : tensors_) {
      const c10::Storage storage = device(pair.host.storage());
      if (!storage.is_alias_of(pair.device.storage())) {
        pair.device.unsafeGetTensorImpl()->set_storage_keep_dtype(storage);
      }
      if (!has_same_layout(pair.device, pair.host)) copy_layout(pair.device, pair.host);
    }
  }

 private:
  template <class T>
  struct Pair {
    T device, host;
  };

  static bool has_same_layout(const Tensor& one, const Tensor& other) {
    return one.sizes() == other.sizes() && one.strides() == other.strides() &&
           one.storage_offset() == other.storage_offset();
  }

  static void copy_layout(const Tensor& to, const Tensor& from) {
    to.unsafeGetTensorImpl()->set_sizes_and_strides(from.sizes(), from.strides(),
                                                    from.storage_offset());
  }

  static Tensor tensor_over(c10::Storage storage, c10::DispatchKey key, const Tensor& like) {
    Tensor tensor = at::detail::make_tensor<c10::TensorImpl>(
        std::move(storage), c10::DispatchKeySet(key), like.dtype());
    copy_layout(tensor, like);
    tensor._set_conj(like.is_conj());
    tensor._set_neg(like.is_neg());
    return tensor;
  }

  c10::Storage device(const c10::Storage& storage) {
    for (const auto& pair : storages_) {
      if (pair.host.is_alias_of(storage)) return pair.device;
    }
    c10::Storage adopted({}, storage.nbytes(), adopt(storage), device_allocator, true);
    storages_.push_back({adopted, storage});
    return adopted;
  }

  const std::string operator_name_;
  std::vector<Pair<c10::Storage>> storages_;
  std::vector<Pair<Tensor>> tensors_;
};

}  // namespace stand_in
