// A segment is a range of a network's calls whose activations are not kept, but recomputed when the
// backward pass first needs one (Chen et al., "Training Deep Nets with Sublinear Memory Cost",
// 2016).
//
// **Invariant:** the autograd graph is the same as without recomputation. Only its saved values
// come from a second run, so gradients are added in the same order and are bit-identical.
#pragma once
#include <ATen/ThreadLocalState.h>

#include <memory>

#include "frame.h"

namespace convoy::program {

// Owned by the autograd nodes whose saved tensors it replaces.
class Segment : public std::enable_shared_from_this<Segment> {
 public:
  // Covers the calls first .. end. Create it just before `frame` executes the first of them.
  Segment(std::shared_ptr<const Code> code, const Frame& frame, size_t first, size_t end);

  // The `Saver` for a tensor that `call` saves. The returned function recomputes the segment if
  // needed.
  std::function<Tensor()> save(size_t call, const Tensor& tensor);
  // Copies the inputs that are in `storage`. Call it before anything writes to that storage.
  void protect(const c10::Storage& storage);

 private:
  struct Slot {
    std::weak_ptr<Tensor> tensor;
    int64_t elements;
  };

  void compute_again();

  const std::shared_ptr<const Code> code;
  const size_t first;
  // One past the last call that saved a tensor. Later calls need not be repeated.
  size_t end;
  // The segment's inputs (earlier results and the network's tensors) and their slots in the frame,
  // as they were before the first call.
  std::vector<size_t> places;
  std::vector<IValue> inputs;
  // The autocast and `torch.no_grad()` state of the first run.
  const at::ThreadLocalState thread_state;
  const c10::Device device;
  Tensor generator_state;
  // One per saved tensor, in the order in which they were saved.
  std::vector<Slot> slots;
};

}  // namespace convoy::program
