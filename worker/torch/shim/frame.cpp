// Executes the calls of a program (see frame.h). Each call runs on the device of the weights that
// it reads. So the placement of the weights alone decides how a network is split across GPUs, for
// training and evaluation alike.
#include "frame.h"

#include <ATen/SequenceNumber.h>
#include <ATen/record_function.h>
#include <torch/csrc/autograd/custom_function.h>

#include <map>

#include "fused.h"
#include "tensors.h"

namespace convoy::program {
namespace {

// A differentiable copy to another device that preserves strides.
struct Move : torch::autograd::Function<Move> {
  static Tensor forward(torch::autograd::AutogradContext* context, const Tensor& tensor, c10::Device target) {
    context->set_materialize_grads(false);
    context->saved_data["source"] = tensor.device();
    return copy_to(tensor, target);
  }

  static torch::autograd::variable_list backward(torch::autograd::AutogradContext* context, const torch::autograd::variable_list& gradients) {
    return {gradients[0].defined() ? copy_to(gradients[0], context->saved_data["source"].toDevice()) : Tensor(), {}};
  }
};

}  // namespace

const c10::TypePtr& Call::type_of(size_t argument) const {
  static const c10::TypePtr any = c10::AnyType::get();
  return op ? op->schema().arguments()[argument].real_type() : any;
}

IValue Frame::resolve(const Given& given, const c10::TypePtr& type) const {
  switch (given.value.kind) {
    case CONVOY_NONE: return {};
    case CONVOY_BOOL: return given.value.integer != 0;
    case CONVOY_INTEGER: return typed(given.value.integer, type);
    case CONVOY_FLOAT: return typed(given.value.real, type);
    case CONVOY_TEXT: return given.text;
    case CONVOY_PLACE: return typed(at.at(given.value.integer), type);
    case CONVOY_DEVICE: return device;
    case CONVOY_LIST: break;
    default: TORCH_CHECK(false, "got an argument of an unknown kind");
  }
  const auto wanted = type->kind() == TypeKind::OptionalType ? type->castRaw<c10::OptionalType>()->getElementType() : type;
  TORCH_CHECK(wanted->kind() == TypeKind::ListType, "expects ", type->str(), ", but got a list");
  const auto& element = wanted->castRaw<c10::ListType>()->getElementType();
  return typed_list(given.items, element, [&](const Given& item) { return resolve(item, element); });
}

void Frame::prepare(const Call& call) {
  if (call.anchor && device.is_cuda() && at[*call.anchor].toTensor().is_cuda()) move_to(at[*call.anchor].toTensor().device());
  if (separated.empty()) return;
  for (const size_t place : call.writes) {
    each_tensor(at[place], [&](const Tensor& tensor) {
      const auto is_written = [&](const c10::Storage& storage) { return storage.is_alias_of(tensor.storage()); };
      TORCH_CHECK(std::none_of(separated.begin(), separated.end(), is_written), call.name,
                  " writes to a view that was made on another GPU; use an out-of-place operation, or change training.gpus_per_worker");
    });
  }
}

void Frame::make(const Call& call) {
  // These are inactive unless the profiler runs. It sees ATen's operators by itself, but not our
  // fused kernels. The sequence number connects one of those with its backward pass.
  at::RecordFunction line(at::RecordScope::USER_SCOPE);
  if (line.isActive() && !call.label.empty()) line.before(call.label.c_str());
  at::RecordFunction kernel(at::RecordScope::FUNCTION);
  const bool is_fused = call.own == Own::Norm || call.own == Own::NormPoolRelu || call.own == Own::Convolve;
  if (kernel.isActive() && is_fused) kernel.before(call.name.c_str(), static_cast<int64_t>(at::sequence_number::peek()));
  try {
    compute_call(call);
  } catch (const c10::Error& error) {
    TORCH_CHECK(false, call.name, ": ", error.what_without_backtrace());
  }
}

void Frame::compute_call(const Call& call) {
  // Disable autocast for this call if it lies in a region without autocast.
  const c10::impl::ExcludeDispatchKeyGuard autocast(call.follows_autocast ? c10::DispatchKeySet() : c10::autocast_dispatch_keyset);
  stack.assign(call.taken.begin(), call.taken.end());
  // Fill in the arguments that are known only at run time.
  for (const auto& [index, given] : call.holes) stack[index] = resolve(given, call.type_of(index));
  if (!call.op) {
    switch (call.own) {
      case Own::Nothing:
      case Own::Autocast: break;
      // A run that has gradients disabled as a whole never enables them.
      case Own::Enable: c10::GradMode::set_enabled(stack.at(0).toBool() && learns); break;
      case Own::Norm: at[call.place] = fused_norm(stack); break;
      case Own::NormPoolRelu: at[call.place] = fused_norm_pool_relu(stack); break;
      case Own::Convolve: at[call.place] = fused_convolve(stack); break;
      default: at[call.place] = compute(call.own, stack);
    }
    return;
  }
  if (call.replacement != nullptr) {
    call.replacement(*call.op, stack);
  } else {
    call.op->callBoxed(stack);
  }
  // The operator has replaced the stack with its results. Several results are stored as a tuple.
  if (stack.size() == 1) {
    at[call.place] = std::move(stack[0]);
  } else {
    at[call.place] = c10::ivalue::Tuple::create(c10::ArrayRef<IValue>(stack));
    stack.clear();
  }
}

void Frame::release(const Call& call, size_t kept) {
  for (const size_t done : call.done) {
    if (done != kept) at[done] = IValue();
  }
}

void Frame::move_to(c10::Device target) {
  if (target == device) return;
  // For each storage, record its first tensor, and whether it is shared with another tensor or with
  // the network's own tensors.
  std::map<const c10::StorageImpl*, std::pair<Tensor, bool>> users;
  for (const auto place : c10::irange(at.size())) {
    each_tensor(at[place], [&](const Tensor& tensor) {
      auto& [first, is_shared] = users.try_emplace(tensor.storage().unsafeGetStorageImpl(), tensor, false).first->second;
      is_shared = is_shared || code.held[place] || !first.is_same(tensor);
    });
  }
  // Record the copies in autograd even within torch.no_grad(), since later calls may need the
  // gradients.
  const c10::AutoGradMode mode(learns);
  // Maps each tensor to (original, copy), so that a tensor held in several places is copied once.
  std::map<const c10::TensorImpl*, std::pair<Tensor, Tensor>> copies;
  for (const auto place : c10::irange(at.size())) {
    if (code.held[place]) continue;
    at[place] = with_tensors(at[place], [&](const Tensor& tensor) {
      if (!tensor.is_cuda() || tensor.device() == target) return tensor;
      auto& [original, copy] = copies[tensor.unsafeGetTensorImpl()];
      if (copy.defined()) return copy;
      original = tensor, copy = Move::apply(tensor, target);
      // If the original shared its storage, the copy no longer does; `prepare` forbids writes to
      // it.
      if (users.at(tensor.storage().unsafeGetStorageImpl()).second) separated.push_back(copy.storage());
      return copy;
    });
  }
  if (code.draws) {
    // Continue the random sequence on the new device where the old one stopped.
    at::Generator next = at::globalContext().defaultGenerator(target);
    next.set_state(at::globalContext().defaultGenerator(device).get_state());
  }
  device = target;
}

void Frame::forget() {
  stack.clear();
  separated.clear();
  for (const auto place : c10::irange(at.size())) {
    if (!code.held[place]) at[place] = IValue();
  }
}

}  // namespace convoy::program
