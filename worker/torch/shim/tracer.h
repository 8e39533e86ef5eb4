// Records which tensor storages a network's calls create or save for the backward pass, without
// keeping them alive. The trace is used to estimate memory.
#pragma once
#include <map>

#include "frame.h"
#include "tensors.h"

namespace convoy::program {

class Tracer {
 public:
  // Storages that the frame already holds before the first call are not recorded.
  explicit Tracer(const Frame& frame) {
    for (const IValue& value : frame.at) each_tensor(value, [&](const Tensor& tensor) { number_of(tensor); });
    earlier = static_cast<int64_t>(storages.size());
  }

  void note(size_t call, bool is_saved, const Tensor& tensor) {
    if (!tensor.has_storage()) return;
    // Storages are numbered in order of appearance, so a negative number is one that existed before
    // the first call.
    const int64_t number = number_of(tensor) - earlier;
    if (number >= 0) rows.insert(rows.end(), {static_cast<int64_t>(call), is_saved, number, static_cast<int64_t>(tensor.storage().nbytes())});
  }

  // Returns four integers per event; see `convoy_program_run` in shim.h.
  Tensor events() const { return at::tensor(at::IntArrayRef(rows), at::kLong); }

 private:
  int64_t number_of(const Tensor& tensor) {
    const auto next = static_cast<int64_t>(storages.size());
    return storages.try_emplace(tensor.storage().unsafeGetStorageImpl(), tensor.storage().getWeakStorageImpl(), next).first->second.second;
  }

  // Numbers each storage. The weak pointer lets its data be freed, but keeps its address from being
  // reused.
  std::map<const c10::StorageImpl*, std::pair<c10::weak_intrusive_ptr<c10::StorageImpl>, int64_t>> storages;
  int64_t earlier = 0;
  std::vector<int64_t> rows;
};

}  // namespace convoy::program
