// The calls of a program, and the values of one run of them.
#pragma once
#include <ATen/core/dispatch/Dispatcher.h>

#include "arguments.h"
#include "deterministic.h"

namespace convoy::program {

struct Call {
  std::string name;
  std::optional<c10::OperatorHandle> op;
  // Calls `op` instead of the dispatcher, if set.
  BoxedCall replacement = nullptr;
  Own own = Own::Enable;
  // Kept with each call, since a run may begin or end inside a region without autocast.
  bool follows_autocast = true;
  // What it takes, by type; nothing where a hole is.
  std::vector<IValue> taken;
  // Arguments that earlier calls make.
  std::vector<std::pair<size_t, Given>> holes;
  // The places in them, and those that its schema says it writes to.
  std::vector<size_t> reads, writes;
  // The first of them that is a tensor of the network: the call runs on its device.
  std::optional<size_t> anchor;
  size_t place;
  // Places that nobody reads after it.
  std::vector<size_t> done;

  const c10::TypePtr& type_of(size_t argument) const;
};

// What is the same in every run.
struct Code {
  std::vector<Call> calls;
  // For each place, whether it has a tensor of the network.
  std::vector<bool> held;
  // Those of them that training passes write to.
  std::vector<size_t> buffers;
  bool draws = false;
};

class Frame {
 public:
  explicit Frame(const Code& code) : code(code) {}

  // By place.
  std::vector<IValue> at;
  c10::Device device = at::kCPU;
  // Whether the run as a whole records gradients.
  bool learns = true;

  IValue resolve(const Given& given, const c10::TypePtr& type) const;
  // Goes to the device of the call.
  void prepare(const Call& call);
  void make(const Call& call);
  // Drops what nobody reads after the call, but for one place.
  void release(const Call& call, size_t kept);
  // Takes along all that was computed, and the state of the random generator.
  void move_to(c10::Device target);
  // Drops all that was computed.
  void forget();

 private:
  void compute_call(const Call& call);

  const Code& code;
  std::vector<IValue> stack;
  // Copies on another device whose originals overlapped, and which must therefore not be written to.
  std::vector<c10::Storage> separated;
};

}  // namespace convoy::program
