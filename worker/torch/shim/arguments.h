// Converts the arguments of a program's calls to the types that each operator's schema expects, and
// implements arithmetic on tensor sizes. A program is a network stored as a list of ATen calls. A
// "place" is the numbered slot that holds one of its inputs or a call's result.
#pragma once
#include <ATen/ATen.h>
#include <ATen/core/ivalue.h>
#include <c10/util/irange.h>

#include <algorithm>
#include <cmath>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "shim.h"

namespace convoy::program {

using at::Tensor;
using c10::IValue;
using c10::TypeKind;

// An argument of a call as the model file stores it, before any conversion.
struct Given {
  convoy_value value;
  std::string text;
  std::vector<Given> items;

  // Whether it depends on a place or the device, and so is known only at run time.
  bool refers() const {
    return value.kind == CONVOY_PLACE || value.kind == CONVOY_DEVICE ||
           std::any_of(items.begin(), items.end(), [](const Given& item) { return item.refers(); });
  }

  // Appends the places that this argument refers to.
  void add_places(std::vector<size_t>& places) const {
    if (value.kind == CONVOY_PLACE) places.push_back(value.integer);
    for (const Given& item : items) item.add_places(places);
  }
};

// Reads one argument, including the items of a list, and advances `next` past it.
inline Given read(const convoy_value*& next, const convoy_value* end) {
  TORCH_CHECK(next != end, "a list argument is truncated");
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

inline double number(const IValue& value) {
  return value.isInt() ? static_cast<double>(value.toInt()) : value.isBool() ? static_cast<double>(value.toBool()) : value.toDouble();
}

// Wraps a scalar for a tensor parameter. As in Python, it has the lowest priority in type
// promotion.
inline Tensor wrapped(const IValue& value) {
  const auto type = value.isBool() ? at::kBool : value.isInt() ? at::kLong : at::kDouble;
  Tensor tensor = at::scalar_tensor(value.toScalar(), at::device(at::kCPU).dtype(type));
  tensor.unsafeGetTensorImpl()->set_wrapped_number(true);
  return tensor;
}

// Resolves each item, and converts it into a list with the element type that an operator expects.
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
      TORCH_CHECK(false, "takes a list of ", element->str(), ", which is not supported");
  }
}

// Converts a value as PyTorch does when Python passes it to a parameter of this type.
inline IValue typed(IValue value, const c10::TypePtr& type) {
  switch (type->kind()) {
    case TypeKind::OptionalType:
      return value.isNone() ? value : typed(std::move(value), type->castRaw<c10::OptionalType>()->getElementType());
    case TypeKind::FloatType:
      return value.isInt() ? IValue(number(value)) : value;
    case TypeKind::TensorType:
      return value.isScalar() ? IValue(wrapped(value)) : value;
    case TypeKind::ListType:
      // A single integer stands for all dimensions, as in `stride=2`.
      return value.isInt() ? IValue(c10::List<int64_t>({value.toInt()})) : value;
    default:
      return value;
  }
}

// The operations that Convoy implements itself instead of dispatching them to libtorch.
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

// The limit on sizes: just under 2^53, up to which a double holds integers exactly.
constexpr double MOST = 9e15;

// Arithmetic on sizes with Python's rules.
inline IValue compute(Own own, const std::vector<IValue>& taken) {
  TORCH_CHECK(!taken.empty(), "needs at least one argument");
  if (own == Own::Item) {
    const int64_t index = taken.at(1).toInt();
    TORCH_CHECK(index >= 0, "negative indexes are not supported");
    return taken[0].isTuple() ? taken[0].toTupleRef().elements().vec().at(index) : taken[0].toListRef().vec().at(index);
  }
  const bool divides = own == Own::FloorDiv || own == Own::TrueDiv || own == Own::Mod;
  const double x = number(taken[0]), y = taken.size() > 1 ? number(taken[1]) : 0;
  TORCH_CHECK(!divides || y != 0, "division by zero");
  // Computing in doubles is exact, since real sizes are far below `MOST`.
  TORCH_CHECK(std::abs(x) < MOST && std::abs(y) < MOST, "a size is too large");
  // As in Python, the result is an integer if all operands are integers.
  const bool whole = taken[0].isInt() && (taken.size() == 1 || taken[1].isInt());
  const auto as_given = [whole](double value) {
    TORCH_CHECK(std::abs(value) < MOST, "a size is too large");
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
    default: TORCH_CHECK(false, "is not an arithmetic operation");
  }
}

}  // namespace convoy::program
