// Implements the fused calls of fused.h. Each tries Convoy's own kernel, and falls back to the
// equivalent libtorch calls.
#include "fused.h"

#include <ATen/ATen.h>

#include <cstdlib>
#include <memory>
#include <string>

#include "normalise_kernels.h"
#include "shim.h"

namespace convoy {
namespace {

// Calls `function(&out)` of the C interface and returns its result. The result is undefined if the
// kernel does not support the tensors.
template <typename Function>
at::Tensor made_by(Function function) {
  at::Tensor* out = nullptr;
  const std::unique_ptr<char, decltype(&std::free)> message(function(&out), std::free);
  TORCH_CHECK(message == nullptr, message.get());
  const std::unique_ptr<at::Tensor> made(out);
  return made == nullptr ? at::Tensor() : *made;
}

at::Tensor tensor_or_undefined(const c10::IValue& value) { return value.isNone() ? at::Tensor() : value.toTensor(); }

// The arguments of aten::batch_norm.
struct NormCall {
  at::Tensor x, weight, bias, mean, var;
  bool is_training;
  double momentum, epsilon;
  bool uses_cudnn;

  explicit NormCall(const std::vector<c10::IValue>& taken)
      : x(taken.at(0).toTensor()),
        weight(taken.at(1).toTensor()),
        bias(taken.at(2).toTensor()),
        mean(taken.at(3).toTensor()),
        var(taken.at(4).toTensor()),
        is_training(taken.at(5).toBool()),
        momentum(taken.at(6).toScalar().toDouble()),
        epsilon(taken.at(7).toScalar().toDouble()),
        uses_cudnn(taken.at(8).toBool()) {}

  convoy_batch_norm layer() { return {&weight, &bias, &mean, &var, momentum, epsilon, is_training}; }

  // The fallback. Its backward pass does not read the result, so the caller may modify that in
  // place.
  at::Tensor by_libtorch() const { return at::batch_norm(x, weight, bias, mean, var, is_training, momentum, epsilon, uses_cudnn); }
};

}  // namespace

at::Tensor fused_norm(const std::vector<c10::IValue>& taken) {
  NormCall call(taken);
  at::Tensor added = tensor_or_undefined(taken.at(9));
  const int64_t activation = taken.at(10).toInt();
  at::Tensor y = made_by([&](at::Tensor** out) { return convoy_norm(&call.x, call.layer(), added.defined() ? &added : nullptr, activation, out); });
  if (y.defined()) return y;
  y = call.by_libtorch();
  if (added.defined()) y = added.sizes() == y.sizes() && added.dtype() == y.dtype() ? y.add_(added) : y.add(added);
  switch (static_cast<Activation>(activation)) {
    case Activation::NONE: break;
    case Activation::RELU: return y.relu_();
    case Activation::SILU: return at::silu(y);
  }
  return y;
}

at::Tensor fused_norm_pool_relu(const std::vector<c10::IValue>& taken) {
  NormCall call(taken);
  at::Tensor y = made_by([&](at::Tensor** out) { return convoy_norm_pool_relu(&call.x, call.layer(), out); });
  if (y.defined()) return y;
  if (call.x.is_cuda()) {
    // ReLU and pooling may come in either order.
    const auto relu = static_cast<int64_t>(Activation::RELU);
    y = made_by([&](at::Tensor** out) { return convoy_norm(&call.x, call.layer(), nullptr, relu, out); });
    if (y.defined()) return at::max_pool2d(y, {2, 2}, {2, 2});
  }
  return at::max_pool2d(call.by_libtorch(), {2, 2}, {2, 2}).relu_();
}

at::Tensor fused_convolve(const std::vector<c10::IValue>& taken) {
  at::Tensor x = taken.at(0).toTensor(), weight = taken.at(1).toTensor(), bias = tensor_or_undefined(taken.at(2));
  const int64_t stride = taken.at(3).toInt(), padding = taken.at(4).toInt(), dilation = taken.at(5).toInt(), groups = taken.at(6).toInt();
  const at::Tensor y = made_by(
      [&](at::Tensor** out) { return convoy_convolve(&x, &weight, bias.defined() ? &bias : nullptr, stride, padding, dilation, groups, out); });
  return y.defined() ? y : at::conv2d(x, weight, bias, {stride, stride}, {padding, padding}, {dilation, dilation}, groups);
}

}  // namespace convoy
