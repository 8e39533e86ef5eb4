// Defines the calls of a program (a network stored as a list of ATen calls), and the `Frame` that
// holds the values of one run. A "place" is the numbered slot for one input or one call's result.
#pragma once
#include <ATen/core/dispatch/Dispatcher.h>

#include "arguments.h"
#include "deterministic.h"

namespace convoy::program {

struct Call {
  std::string name;
  // The name of the span around this call in a profile; empty for none.
  std::string label;
  std::optional<c10::OperatorHandle> op;
  // Calls `op` instead of the dispatcher, if set.
  BoxedCall replacement = nullptr;
  Own own = Own::Enable;
  // Kept with each call, since a run may begin or end inside a region without autocast.
  bool follows_autocast = true;
  // The arguments, already converted to their schema types. Those listed in `holes` are None here.
  std::vector<IValue> taken;
  // The arguments that are known only at run time, by argument index.
  std::vector<std::pair<size_t, Given>> holes;
  // The places that those arguments refer to, and the ones that the schema says the call writes to.
  std::vector<size_t> reads, writes;
  // The first place in `reads` that holds a parameter or buffer. The call runs on its device.
  std::optional<size_t> anchor;
  // The place that receives the result.
  size_t place;
  // The places that no later call reads.
  std::vector<size_t> done;

  const c10::TypePtr& type_of(size_t argument) const;
};

// The part of a program that is the same in every run.
struct Code {
  std::vector<Call> calls;
  // For each place, whether it holds a parameter or buffer of the network.
  std::vector<bool> held;
  // The places of the buffers, which training passes write to.
  std::vector<size_t> buffers;
  // Whether any call draws random numbers.
  bool draws = false;
};

class Frame {
 public:
  explicit Frame(const Code& code) : code(code) {}

  // The value in each place.
  std::vector<IValue> at;
  c10::Device device = at::kCPU;
  // Whether the run as a whole records gradients.
  bool learns = true;

  IValue resolve(const Given& given, const c10::TypePtr& type) const;
  // Moves the frame to the call's device, and checks that the call's writes are safe there.
  void prepare(const Call& call);
  // Executes the call, and stores its result.
  void make(const Call& call);
  // Drops the values that no later call reads, except the one in place `kept`.
  void release(const Call& call, size_t kept);
  // Moves all computed values, and the state of the random generator, to `target`.
  void move_to(c10::Device target);
  // Drops all computed values.
  void forget();

 private:
  void compute_call(const Call& call);

  const Code& code;
  std::vector<IValue> stack;
  // Copies on another device whose originals shared memory. Writing to one would not update the
  // others, so it is forbidden.
  std::vector<c10::Storage> separated;
};

}  // namespace convoy::program
