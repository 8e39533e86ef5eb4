// Records which memory the calls of a run make and save, and keeps none of it.
#pragma once
#include <map>

#include "frame.h"
#include "tensors.h"

namespace convoy::program {

class Tracer {
 public:
  // What the frame has before the first call is not recorded.
  explicit Tracer(const Frame& frame) {
    for (const IValue& value : frame.at) each_tensor(value, [&](const Tensor& tensor) { number_of(tensor); });
    earlier = static_cast<int64_t>(storages.size());
  }

  void note(size_t call, bool is_saved, const Tensor& tensor) {
    if (!tensor.has_storage()) return;
    const int64_t number = number_of(tensor) - earlier;
    if (number >= 0) rows.insert(rows.end(), {static_cast<int64_t>(call), is_saved, number, static_cast<int64_t>(tensor.storage().nbytes())});
  }

  // As `convoy_program_run` describes them.
  Tensor events() const { return at::tensor(at::IntArrayRef(rows), at::kLong); }

 private:
  int64_t number_of(const Tensor& tensor) {
    const auto next = static_cast<int64_t>(storages.size());
    return storages.try_emplace(tensor.storage().unsafeGetStorageImpl(), tensor.storage().getWeakStorageImpl(), next).first->second.second;
  }

  // A weak pointer lets the values go, and keeps the address from being used again.
  std::map<const c10::StorageImpl*, std::pair<c10::weak_intrusive_ptr<c10::StorageImpl>, int64_t>> storages;
  int64_t earlier = 0;
  std::vector<int64_t> rows;
};

}  // namespace convoy::program
