// Intercepts the tensors that autograd saves for the backward pass, like Python's
// `saved_tensors_hooks`.
#pragma once
#include <ATen/core/Tensor.h>

#include <functional>

namespace convoy {

// Called with each tensor that autograd saves. Returns a function that produces the tensor in the
// backward pass.
using Saver = std::function<std::function<at::Tensor()>(const at::Tensor&)>;

// A scope guard. While it exists, the tensors that autograd saves on this thread go to `saver`.
class Saving {
 public:
  explicit Saving(Saver saver);
  ~Saving();
  Saving(const Saving&) = delete;

 private:
  const Saver saver;
  const Saver* const outer;
};

}  // namespace convoy
