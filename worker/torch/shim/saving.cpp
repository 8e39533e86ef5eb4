// Implements saving.h. Whenever autograd saves a tensor, it asks its engine for hooks. libtorch's
// default engine has none, so this file installs an engine that does. Python's engine implements
// `saved_tensors_hooks` in the same way.
#include "saving.h"

#include <torch/csrc/autograd/engine.h>
#include <torch/csrc/autograd/saved_variable_hooks.h>

#include <memory>
#include <utility>

namespace convoy {
namespace {

thread_local const Saver* current_saver = nullptr;

struct SaverHooks final : torch::autograd::SavedVariableHooks {
  void call_pack_hook(const at::Tensor& tensor) override { give_back = (*current_saver)(tensor); }
  at::Tensor call_unpack_hook() override { return give_back(); }

  std::function<at::Tensor()> give_back;
};

struct SavingEngine final : torch::autograd::Engine {
  static torch::autograd::Engine& instance() {
    static SavingEngine engine;
    return engine;
  }

  std::unique_ptr<torch::autograd::SavedVariableHooks> get_default_saved_variable_hooks() override {
    return current_saver == nullptr ? nullptr : std::make_unique<SaverHooks>();
  }
};

// Installs the engine during static initialization.
const bool engine_is_set = (torch::autograd::set_default_engine_stub(SavingEngine::instance), true);

}  // namespace

Saving::Saving(Saver given) : saver(std::move(given)), outer(std::exchange(current_saver, &saver)) {}

Saving::~Saving() { current_saver = outer; }

}  // namespace convoy
