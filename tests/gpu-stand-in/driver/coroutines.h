// Runs the threads of a kernel's block in turns on one thread, each on a stack of its own.
#pragma once

#include <ucontext.h>

#include <functional>
#include <memory>
#include <vector>

namespace stand_in {

class Coroutines {
 public:
  // Calls `body` as `count` coroutines, the last first. `current` is set to the one that runs.
  static void run(unsigned count, unsigned& current, const std::function<void()>& body) {
    Coroutines& self = instance();
    self.body_ = &body;
    while (self.all_.size() < count) self.all_.push_back(std::make_unique<Coroutine>());
    for (unsigned index = 0; index < count; ++index) self.prepare(*self.all_[index]);
    for (unsigned unfinished = count; unfinished > 0;) {
      for (current = count; current-- > 0;) {
        self.running_ = self.all_[current].get();
        if (self.running_->has_ended) continue;
        swapcontext(&self.scheduler_, &self.running_->context);
        if (self.running_->has_ended) --unfinished;
      }
    }
  }

  // Continues once all others have yielded or ended.
  static void yield() { swapcontext(&instance().running_->context, &instance().scheduler_); }

 private:
  struct Coroutine {
    ucontext_t context;
    bool has_ended;
    char stack[32 << 10];
  };

  static Coroutines& instance() {
    thread_local Coroutines coroutines;
    return coroutines;
  }

  static void enter() {
    (*instance().body_)();
    instance().running_->has_ended = true;
  }

  void prepare(Coroutine& coroutine) {
    getcontext(&coroutine.context);
    coroutine.context.uc_stack = {coroutine.stack, 0, sizeof coroutine.stack};
    coroutine.context.uc_link = &scheduler_;
    coroutine.has_ended = false;
    makecontext(&coroutine.context, enter, 0);
  }

  std::vector<std::unique_ptr<Coroutine>> all_;
  Coroutine* running_ = nullptr;
  const std::function<void()>* body_ = nullptr;
  ucontext_t scheduler_;
};

}  // namespace stand_in
