// Runs a multi-layer LSTM, GRU or RNN one layer at a time on a GPU, with ordinary dropout between
// the layers. recurrent.h explains why.
#include "recurrent.h"

#include <ATen/ATen.h>

#include <string>
#include <vector>

namespace convoy {
namespace recurrent {
namespace {

using at::Tensor;
using torch::jit::Stack;

// The operators' argument indexes. STATE is a list of two tensors for an LSTM, and one tensor
// otherwise.
enum : size_t { INPUT, STATE, WEIGHTS, HAS_BIASES, LAYERS, DROPOUT, TRAINS, BIDIRECTIONAL, BATCH_FIRST };

void by_layer(const c10::OperatorHandle& op, Stack& stack) {
  Tensor sequence = stack.at(INPUT).toTensor();
  const int64_t layers = stack.at(LAYERS).toInt();
  const double dropout = stack.at(DROPOUT).toDouble();
  if (!sequence.is_cuda() || layers < 2 || dropout == 0 || !stack.at(TRAINS).toBool()) return op.callBoxed(stack);

  const bool is_lstm = stack[STATE].isTensorList(), batch_first = stack.at(BATCH_FIRST).toBool();
  const std::vector<Tensor> states = is_lstm ? stack[STATE].toTensorVector() : std::vector<Tensor>{stack[STATE].toTensor()};
  const std::vector<Tensor> weights = stack[WEIGHTS].toTensorVector();
  const int64_t directions = stack[BIDIRECTIONAL].toBool() ? 2 : 1;
  const size_t per_layer = weights.size() / layers;
  TORCH_CHECK(per_layer > 0 && per_layer * layers == weights.size(), "has ", weights.size(), " weights for ", layers, " layers");

  // Put the time axis first, as libtorch does between layers, so that dropout draws the same mask.
  if (batch_first) sequence = sequence.transpose(0, 1);
  std::vector<std::vector<Tensor>> last_states(states.size());
  for (int64_t layer = 0; layer < layers; ++layer) {
    std::vector<Tensor> own_states;
    for (const Tensor& state : states) own_states.push_back(state.narrow(0, layer * directions, directions));
    Stack call = stack;
    call[INPUT] = layer == 0 ? sequence : at::dropout(sequence, dropout, /*train=*/true);
    call[STATE] = is_lstm ? c10::IValue(own_states) : c10::IValue(own_states[0]);
    call[WEIGHTS] = at::TensorList(weights).slice(layer * per_layer, per_layer).vec();
    call[LAYERS] = int64_t{1};
    call[DROPOUT] = 0.0;
    call[BATCH_FIRST] = false;
    op.callBoxed(call);
    // The call's results are the output sequence, followed by the final states.
    sequence = call.at(0).toTensor();
    for (size_t index = 0; index < states.size(); ++index) last_states[index].push_back(call.at(1 + index).toTensor());
  }
  stack = {batch_first ? sequence.transpose(0, 1) : sequence};
  for (const auto& of_layers : last_states) stack.emplace_back(at::cat(of_layers));
}

}  // namespace
}  // namespace recurrent

BoxedCall recurrent_call(const c10::OperatorHandle& op) {
  const std::string name = c10::toString(op.operator_name());
  for (const char* known : {"aten::gru.input", "aten::lstm.input", "aten::rnn_relu.input", "aten::rnn_tanh.input"}) {
    if (name == known) return recurrent::by_layer;
  }
  return nullptr;
}

}  // namespace convoy
