// Implements activation recomputation; see segment.h. The forward pass leaves an empty slot for
// each tensor that autograd saves. When the backward pass first needs one, the segment's calls run
// again and fill all slots.
#include "segment.h"

#include <ATen/autocast_mode.h>
#include <c10/util/ScopeExit.h>

#include <limits>
#include <set>

#include "saving.h"
#include "tensors.h"

namespace convoy::program {

constexpr const char* DIFFERS = "the model saved different tensors for the backward pass when it was recomputed: set training.recompute = false";

Segment::Segment(std::shared_ptr<const Code> shared, const Frame& frame, size_t first, size_t last_end)
    : code(std::move(shared)), first(first), end(first), device(frame.device) {
  std::set<size_t> read;
  for (const auto index : c10::irange(first, last_end)) read.insert(code->calls[index].reads.begin(), code->calls[index].reads.end());
  // The segment's inputs are the places that it reads and that come before its first result.
  places.assign(read.begin(), read.lower_bound(code->calls[first].place));
  for (const size_t place : places) inputs.push_back(frame.at[place]);
  // Copy the buffers that the segment reads. BatchNorm updates its statistics without its schema
  // declaring the write, and the second run must not update them again.
  std::set<const c10::StorageImpl*> seen;
  for (const size_t place : code->buffers) {
    const c10::Storage& storage = frame.at[place].toTensor().storage();
    if (seen.insert(storage.unsafeGetStorageImpl()).second) protect(storage);
  }
  if (code->draws) generator_state = at::globalContext().defaultGenerator(device).get_state();
}

std::function<Tensor()> Segment::save(size_t call, const Tensor& tensor) {
  const auto slot = std::make_shared<Tensor>();
  slots.push_back({slot, tensor.numel()});
  end = call + 1;
  return [segment = shared_from_this(), slot] {
    if (!slot->defined()) segment->compute_again();
    return *slot;
  };
}

void Segment::protect(const c10::Storage& storage) { copy_out_of(storage, inputs); }

void Segment::compute_again() {
  TORCH_CHECK(inputs.size() == places.size(), "the activations have already been recomputed");
  const at::ThreadLocalStateGuard state(thread_state);
  // Disable autocast's weight cache: the backward pass may run on another thread, where nothing
  // would clear it.
  const bool caches = at::autocast::is_autocast_cache_enabled();
  at::autocast::set_autocast_cache_enabled(false);
  // Draw the same random numbers as the first run, and restore the generator afterwards.
  at::Generator generator = code->draws ? at::globalContext().defaultGenerator(device) : at::Generator();
  const Tensor later_state = code->draws ? generator.get_state() : Tensor();
  const auto restore = c10::make_scope_exit([&] {
    at::autocast::set_autocast_cache_enabled(caches);
    if (code->draws) generator.set_state(later_state);
  });
  if (code->draws) generator.set_state(generator_state);

  Frame frame(*code);
  frame.at.resize(code->held.size());
  frame.device = device;
  for (const auto index : c10::irange(places.size())) frame.at[places[index]] = std::move(inputs[index]);
  inputs.clear();
  size_t filled = 0;
  // The second run saves the same tensors in the same order, so each goes to the next slot. A slot
  // has expired if autograd no longer needs it.
  const Saving saving([&](const Tensor& tensor) {
    TORCH_CHECK(filled < slots.size() && slots[filled].elements == tensor.numel(), DIFFERS);
    if (const auto slot = slots[filled++].tensor.lock()) *slot = tensor.tensor_data();
    return std::function<Tensor()>();
  });
  for (const auto index : c10::irange(first, end)) {
    const Call& call = code->calls[index];
    frame.prepare(call);
    frame.make(call);
    frame.release(call, std::numeric_limits<size_t>::max());
  }
  TORCH_CHECK(filled == slots.size(), DIFFERS);
}

}  // namespace convoy::program
