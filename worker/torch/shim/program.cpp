// A network as a list of ATen calls, made through libtorch's dispatcher: autograd and autocast see what they see from Python.
//
// What a call takes is brought into the types of its schema once, when the call is added. Only what earlier calls made is looked up while the
// program runs, so that running it takes no memory beyond what libtorch takes itself.
#include <ATen/ATen.h>
#include <ATen/core/dispatch/Dispatcher.h>
#include <c10/core/GradMode.h>
#include <c10/util/irange.h>

#include <algorithm>
#include <cmath>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "deterministic.h"
#include "fused.h"
#include "guarded.h"
#include "recurrent.h"
#include "shim.h"

namespace {

using at::Tensor;
using c10::IValue;
using c10::TypeKind;

// A value of a call as the file has it.
struct Given {
  convoy_value value;
  std::string text;
  std::vector<Given> items;

  bool refers() const {
    return value.kind == CONVOY_PLACE || value.kind == CONVOY_DEVICE ||
           std::any_of(items.begin(), items.end(), [](const Given& item) { return item.refers(); });
  }
};

Given read(const convoy_value*& next, const convoy_value* end) {
  TORCH_CHECK(next != end, "a list is cut");
  Given given{*next++, {}, {}};
  if (given.value.text != nullptr) given.text = given.value.text;
  if (given.value.kind == CONVOY_LIST) {
    for (const auto unused : c10::irange(given.value.integer)) {
      (void)unused;
      given.items.push_back(read(next, end));
    }
  }
  return given;
}

double number(const IValue& value) {
  return value.isInt() ? static_cast<double>(value.toInt()) : value.isBool() ? static_cast<double>(value.toBool()) : value.toDouble();
}

// A number where a tensor is wanted decides no type, as from Python.
Tensor wrapped(const IValue& value) {
  const auto type = value.isBool() ? at::kBool : value.isInt() ? at::kLong : at::kDouble;
  Tensor tensor = at::scalar_tensor(value.toScalar(), at::device(at::kCPU).dtype(type));
  tensor.unsafeGetTensorImpl()->set_wrapped_number(true);
  return tensor;
}

// What `resolve` makes of each item, in a list of the type that an operator wants.
template <typename T, typename Resolve, typename Convert>
IValue list_of(const std::vector<Given>& items, Resolve resolve, Convert convert) {
  c10::List<T> list;
  list.reserve(items.size());
  for (const Given& item : items) list.push_back(convert(resolve(item)));
  return list;
}

template <typename Resolve>
IValue typed_list(const std::vector<Given>& items, const c10::TypePtr& element, Resolve resolve) {
  switch (element->kind()) {
    case TypeKind::TensorType:
      return list_of<Tensor>(items, resolve, [](const IValue& value) { return value.toTensor(); });
    case TypeKind::OptionalType:
      return list_of<std::optional<Tensor>>(
          items, resolve, [](const IValue& value) { return value.isNone() ? std::nullopt : std::optional<Tensor>(value.toTensor()); });
    case TypeKind::IntType:
    case TypeKind::SymIntType:
      return list_of<int64_t>(items, resolve, [](const IValue& value) { return value.toInt(); });
    case TypeKind::FloatType:
      return list_of<double>(items, resolve, number);
    case TypeKind::BoolType:
      return list_of<bool>(items, resolve, [](const IValue& value) { return value.toBool(); });
    default:
      TORCH_CHECK(false, "takes a list of ", element->str(), ", which has no form here");
  }
}

// As Python passes a value to a parameter of this type.
IValue typed(IValue value, const c10::TypePtr& type) {
  switch (type->kind()) {
    case TypeKind::OptionalType:
      return value.isNone() ? value : typed(std::move(value), type->castRaw<c10::OptionalType>()->getElementType());
    case TypeKind::FloatType:
      return value.isInt() ? IValue(number(value)) : value;
    case TypeKind::TensorType:
      return value.isScalar() ? IValue(wrapped(value)) : value;
    case TypeKind::ListType:
      // One number for all sides.
      return value.isInt() ? IValue(c10::List<int64_t>({value.toInt()})) : value;
    default:
      return value;
  }
}

enum class Own { Nothing, Norm, NormPoolRelu, Convolve, Autocast, Enable, Item, Add, Sub, Mul, FloorDiv, TrueDiv, Mod, Neg, Pow, Max, Min, Float, Int };

constexpr std::pair<const char*, Own> OWN[] = {
    {"convoy::nothing", Own::Nothing},
    {"convoy::norm", Own::Norm},
    {"convoy::norm_pool_relu", Own::NormPoolRelu},
    {"convoy::convolve", Own::Convolve},
    {"autocast::enable", Own::Autocast},
    {"grad::enable", Own::Enable},  {"number::getitem", Own::Item},      {"number::add", Own::Add},         {"number::sub", Own::Sub},
    {"number::mul", Own::Mul},      {"number::floordiv", Own::FloorDiv}, {"number::truediv", Own::TrueDiv}, {"number::mod", Own::Mod},
    {"number::neg", Own::Neg},      {"number::pow", Own::Pow},           {"number::max", Own::Max},         {"number::min", Own::Min},
    {"number::float", Own::Float},  {"number::int", Own::Int},
};

constexpr double MOST = 9e15;

// Arithmetic on sizes with Python's rules.
IValue compute(Own own, const std::vector<IValue>& taken) {
  TORCH_CHECK(!taken.empty(), "takes a value");
  if (own == Own::Item) {
    const int64_t index = taken.at(1).toInt();
    TORCH_CHECK(index >= 0, "a negative index");
    return taken[0].isTuple() ? taken[0].toTupleRef().elements().vec().at(index) : taken[0].toListRef().vec().at(index);
  }
  const bool divides = own == Own::FloorDiv || own == Own::TrueDiv || own == Own::Mod;
  const double x = number(taken[0]), y = taken.size() > 1 ? number(taken[1]) : 0;
  TORCH_CHECK(!divides || y != 0, "a division by 0");
  // Sizes are far below what a double holds exactly.
  TORCH_CHECK(std::abs(x) < MOST && std::abs(y) < MOST, "a size beyond all sizes");
  const bool whole = taken[0].isInt() && (taken.size() == 1 || taken[1].isInt());
  const auto as_given = [whole](double value) {
    TORCH_CHECK(std::abs(value) < MOST, "a size beyond all sizes");
    return whole ? IValue(static_cast<int64_t>(value)) : IValue(value);
  };
  switch (own) {
    case Own::Add: return as_given(x + y);
    case Own::Sub: return as_given(x - y);
    case Own::Mul: return as_given(x * y);
    case Own::FloorDiv: return as_given(std::floor(x / y));
    case Own::TrueDiv: return x / y;
    case Own::Mod: return as_given(x - y * std::floor(x / y));
    case Own::Neg: return as_given(-x);
    case Own::Pow: return as_given(std::pow(x, y));
    case Own::Max: return as_given(std::max(x, y));
    case Own::Min: return as_given(std::min(x, y));
    case Own::Float: return x;
    case Own::Int: return static_cast<int64_t>(x);
    default: TORCH_CHECK(false, "is no arithmetic");
  }
}

struct Call {
  std::string name;
  std::optional<c10::OperatorHandle> op;
  // Calls `op` instead of the dispatcher, if set.
  convoy::BoxedCall replacement = nullptr;
  Own own = Own::Enable;
  // Kept with each call, since a run may begin or end inside a region without autocast.
  bool follows_autocast = true;
  // What it takes, by type; nothing where a hole is.
  std::vector<IValue> taken;
  // Arguments that earlier calls make.
  std::vector<std::pair<size_t, Given>> holes;
  size_t place;
  // Places that nobody reads after it.
  std::vector<size_t> done;
};

}  // namespace

struct convoy_program {
  std::vector<Call> calls;
  std::vector<IValue> at;
  // Places of tensors that stay.
  std::vector<bool> held;
  std::vector<IValue> stack;
  c10::Device device = at::kCPU;
  bool learns = true;
  bool draws = false;

  IValue resolve(const Given& given, const c10::TypePtr& type) const {
    switch (given.value.kind) {
      case CONVOY_NONE: return {};
      case CONVOY_BOOL: return given.value.integer != 0;
      case CONVOY_INTEGER: return typed(given.value.integer, type);
      case CONVOY_FLOAT: return typed(given.value.real, type);
      case CONVOY_TEXT: return given.text;
      case CONVOY_PLACE: return typed(at.at(given.value.integer), type);
      case CONVOY_DEVICE: return device;
      case CONVOY_LIST: break;
      default: TORCH_CHECK(false, "takes a value of an unknown kind");
    }
    const auto wanted = type->kind() == TypeKind::OptionalType ? type->castRaw<c10::OptionalType>()->getElementType() : type;
    TORCH_CHECK(wanted->kind() == TypeKind::ListType, "takes ", type->str(), " and no list");
    const auto& element = wanted->castRaw<c10::ListType>()->getElementType();
    return typed_list(given.items, element, [&](const Given& item) { return resolve(item, element); });
  }

  void add(const char* name, const char* overload, const convoy_value* values, size_t count) {
    Call call;
    call.name = name;
    const auto* own = std::find_if(std::begin(OWN), std::end(OWN), [&](const auto& one) { return call.name == one.first; });
    if (own != std::end(OWN)) {
      call.own = own->second;
    } else {
      call.op = c10::Dispatcher::singleton().findSchema({name, overload});
      TORCH_CHECK(call.op, "libtorch has no such operator");
      call.replacement = convoy::deterministic_call(*call.op);
      if (call.replacement == nullptr) call.replacement = convoy::recurrent_call(*call.op);
      draws = draws || call.op->hasTag(at::Tag::nondeterministic_seeded);
    }
    const convoy_value *next = values, *end = values + count;
    while (next != end) {
      Given given = read(next, end);
      const size_t index = call.taken.size();
      TORCH_CHECK(!call.op || index < call.op->schema().arguments().size(), "takes fewer values");
      if (given.refers()) {
        call.taken.emplace_back();
        call.holes.emplace_back(index, std::move(given));
      } else {
        call.taken.push_back(resolve(given, type_of(call, index)));
      }
    }
    TORCH_CHECK(!call.op || call.taken.size() == call.op->schema().arguments().size(), "takes more values");
    call.follows_autocast = calls.empty() || calls.back().follows_autocast;
    if (call.own == Own::Autocast) {
      TORCH_CHECK(call.taken.size() == 1 && call.taken[0].isBool(), "takes true or false");
      call.follows_autocast = call.taken[0].toBool();
    }
    call.place = at.size();
    at.emplace_back();
    held.push_back(false);
    calls.push_back(std::move(call));
  }

  static const c10::TypePtr& type_of(const Call& call, size_t index) {
    static const c10::TypePtr any = c10::AnyType::get();
    return call.op ? call.op->schema().arguments()[index].real_type() : any;
  }

  void make(const Call& call) {
    const c10::impl::ExcludeDispatchKeyGuard autocast(call.follows_autocast ? c10::DispatchKeySet() : c10::autocast_dispatch_keyset);
    stack.assign(call.taken.begin(), call.taken.end());
    for (const auto& [index, given] : call.holes) stack[index] = resolve(given, type_of(call, index));
    if (!call.op) {
      switch (call.own) {
        case Own::Nothing:
        case Own::Autocast: break;
        // What runs without gradients as a whole stays so.
        case Own::Enable: c10::GradMode::set_enabled(stack.at(0).toBool() && learns); break;
        case Own::Norm: at[call.place] = convoy::fused_norm(stack); break;
        case Own::NormPoolRelu: at[call.place] = convoy::fused_norm_pool_relu(stack); break;
        case Own::Convolve: at[call.place] = convoy::fused_convolve(stack); break;
        default: at[call.place] = compute(call.own, stack);
      }
      return;
    }
    if (call.replacement != nullptr) {
      call.replacement(*call.op, stack);
    } else {
      call.op->callBoxed(stack);
    }
    if (stack.size() == 1) {
      at[call.place] = std::move(stack[0]);
    } else {
      at[call.place] = c10::ivalue::Tuple::create(c10::ArrayRef<IValue>(stack));
      stack.clear();
    }
  }

  void forget() {
    stack.clear();
    for (const auto place : c10::irange(at.size())) {
      if (!held[place]) at[place] = IValue();
    }
  }

  Tensor run(size_t first, size_t end, const size_t* places, Tensor* const* given, size_t count, size_t output) {
    struct Forget {
      convoy_program* program;
      ~Forget() { program->forget(); }
    } forget{this};
    // As it was, also after an error within torch.no_grad().
    learns = c10::GradMode::is_enabled();
    const c10::AutoGradMode mode(learns);
    for (const auto index : c10::irange(count)) {
      at.at(places[index]) = *given[index];
      device = given[0]->device();
    }
    for (const auto index : c10::irange(first, end)) {
      const Call& call = calls.at(index);
      try {
        make(call);
      } catch (const c10::Error& error) {
        TORCH_CHECK(false, call.name, ": ", error.what_without_backtrace());
      }
      for (const size_t done : call.done) {
        if (done != output) at[done] = IValue();
      }
    }
    return at.at(output).toTensor();
  }
};

char* convoy_program_new(size_t inputs, convoy_program** out) {
  return convoy::guarded([&] {
    auto program = std::make_unique<convoy_program>();
    program->at.resize(inputs);
    program->held.resize(inputs);
    *out = program.release();
  });
}

void convoy_program_free(convoy_program* program) { delete program; }

char* convoy_program_hold(convoy_program* program, size_t input, at::Tensor* tensor) {
  return convoy::guarded([&] {
    program->at.at(input) = *tensor;
    program->held.at(input) = true;
  });
}

char* convoy_program_call(convoy_program* program, const char* name, const char* overload, const convoy_value* values, size_t count,
                          const size_t* done, size_t done_count) {
  return convoy::guarded([&] {
    program->add(name, overload, values, count);
    program->calls.back().done.assign(done, done + done_count);
  });
}

bool convoy_program_draws(const convoy_program* program) { return program->draws; }

char* convoy_program_run(convoy_program* program, size_t first, size_t end, const size_t* places, at::Tensor* const* given, size_t count,
                         size_t output, at::Tensor** out) {
  return convoy::guarded([&] { *out = new Tensor(program->run(first, end, places, given, count, output)); });
}
