// Calls whose activations are not kept, and computed again when backward first needs one (Chen et
// al., "Training Deep Nets with Sublinear Memory Cost", 2016).
//
// **Invariant:** autograd's graph is the one that it would be otherwise. Only the values that it saved
// come from a second run, so gradients are added in the same order and have the same bits.
#pragma once
#include <ATen/ThreadLocalState.h>

#include <memory>

#include "frame.h"

namespace convoy::program {

// Owned by the nodes of autograd that it saved something for.
class Segment : public std::enable_shared_from_this<Segment> {
 public:
  // For the calls first .. end, of which `frame` is about to make the first.
  Segment(std::shared_ptr<const Code> code, const Frame& frame, size_t first, size_t end);

  // For a tensor that this call saves: see `Saver`.
  std::function<Tensor()> save(size_t call, const Tensor& tensor);
  // To be called before anything writes to this storage.
  void protect(const c10::Storage& storage);

 private:
  struct Slot {
    std::weak_ptr<Tensor> tensor;
    int64_t elements;
  };

  void compute_again();

  const std::shared_ptr<const Code> code;
  const size_t first;
  // After the last call that saved something.
  size_t end;
  // What the calls read of earlier ones and of the network, as it was before the first.
  std::vector<size_t> places;
  std::vector<IValue> inputs;
  // Autocast and `torch.no_grad()`.
  const at::ThreadLocalState thread_state;
  const c10::Device device;
  Tensor generator_state;
  // In the order of saving.
  std::vector<Slot> slots;
};

}  // namespace convoy::program
