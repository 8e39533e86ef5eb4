// Takes the place of autograd in keeping the tensors that backward needs.
#pragma once
#include <ATen/core/Tensor.h>

#include <functional>

namespace convoy {

// Called with a tensor that is to be saved; returns what gives it back in backward.
using Saver = std::function<std::function<at::Tensor()>(const at::Tensor&)>;

// While it lives, the tensors that this thread's calls save go to `saver`.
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
