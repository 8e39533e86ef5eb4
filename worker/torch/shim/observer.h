// Records the magnitude of each call's result in a program (a list of ATen calls), and of that
// result's gradient. It is used to find where a NaN or infinity arises.
#pragma once
#include <torch/csrc/autograd/function.h>
#include <torch/csrc/autograd/utils/lambda_post_hook.h>

#include <array>
#include <cmath>
#include <memory>
#include <set>

#include "tensors.h"

namespace convoy::program {

// Shared with the autograd hooks, which keep it alive until the backward pass.
class Observer : public std::enable_shared_from_this<Observer> {
 public:
  explicit Observer(size_t calls) : rows(calls, {0, ABSENT, ABSENT, ABSENT, ABSENT, 0}) {}

  // Records a call's result. `first_node` is autograd's sequence number from before the call.
  void note(size_t call, const c10::IValue& result, uint64_t first_node) {
    rows[call][WAS_MADE] = 1;
    each_tensor(result, [&](const at::Tensor& tensor) {
      measure(tensor, &rows[call][OUTPUT]);
      if (tensor.grad_fn()) watch_backward(call, tensor, first_node);
    });
  }

  // Returns six values per call; see `convoy_program_observations` in shim.h.
  at::Tensor observations() const {
    return at::tensor(at::ArrayRef<double>(rows.front().data(), rows.size() * rows.front().size()), at::kDouble);
  }

 private:
  using Node = torch::autograd::Node;
  using Gradients = torch::autograd::variable_list;
  static constexpr double ABSENT = -1;
  enum Column { WAS_MADE = 0, OUTPUT = 1, GRADIENT = 3, HAS_BAD_BACKWARD = 5 };

  // Writes the tensor's root mean square and largest absolute value to `size`, unless it already
  // holds a larger maximum or a NaN.
  static void measure(const at::Tensor& tensor, double* size) {
    if (!tensor.defined() || !tensor.is_floating_point() || tensor.is_sparse() || tensor.numel() == 0) return;
    const at::Tensor values = tensor.detach().to(at::kFloat).abs();
    const double largest = values.max().item<double>();
    if (std::isnan(size[1]) || largest <= size[1]) return;
    // Divide by the maximum first, so that the squares don't overflow.
    size[0] = largest > 0 && std::isfinite(largest) ? largest * std::sqrt(values.div_(largest).square_().mean().item<double>()) : largest;
    size[1] = largest;
  }

  // Hooks every autograd node that the call created, since one call may create several. They are
  // recognized by their sequence numbers.
  void watch_backward(size_t call, const at::Tensor& tensor, uint64_t first_node) {
    const uint64_t end = at::sequence_number::peek();
    std::set<Node*> seen;
    for (std::vector<Node*> pending{tensor.grad_fn().get()}; !pending.empty();) {
      Node* node = pending.back();
      pending.pop_back();
      // Skip nodes that other calls created, and those already visited.
      if (node == nullptr || node->sequence_nr() < first_node || node->sequence_nr() >= end || !seen.insert(node).second) continue;
      // Only the tensor's own node receives the gradient of the call's result, at index `output`.
      const auto output = node == tensor.grad_fn().get() ? std::optional<size_t>(tensor.output_nr()) : std::nullopt;
      node->add_post_hook(std::make_unique<torch::autograd::utils::LambdaPostHook>(
          [self = shared_from_this(), call, node, output](const Gradients& returned, const Gradients& received) {
            if (output) measure(received.at(*output), &self->rows[call][GRADIENT]);
            for (const auto index : c10::irange(returned.size())) {
              std::array<double, 2> size{};
              if (node->should_compute_output(index)) measure(returned[index], size.data());
              if (!std::isfinite(size[1])) self->rows[call][HAS_BAD_BACKWARD] = 1;
            }
            return returned;
          }));
      for (const auto& edge : node->next_edges()) pending.push_back(edge.function.get());
    }
  }

  std::vector<std::array<double, 6>> rows;
};

}  // namespace convoy::program
