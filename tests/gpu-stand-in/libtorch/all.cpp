// A libtorch_cuda.so whose tensors are on CUDA devices and whose kernels are those of the CPU.
// It is one translation unit, because reading libtorch's headers is most of its build.
#include "data_parallel.h"
#include "hooks.h"
#include "registration.h"

namespace stand_in {
namespace {

const bool is_loaded = [] {
  std::this_thread::sleep_for(std::chrono::seconds(number_setting("LOAD_DELAY_S", 0)));
  record_host_accesses();
  register_hooks();
  register_kernels();
  choose_unfused_attention();
  register_timer();
  return true;
}();

}  // namespace

// For python/gpu_stand_in.py.
extern "C" void stand_in_seed(uint64_t seed) {
  at::Generator(device_generator()).set_current_seed(seed);
}

extern "C" at::Tensor* stand_in_save_generator() {
  return new at::Tensor(device_generator().get_state());
}

// Frees the state.
extern "C" void stand_in_restore_generator(at::Tensor* state) {
  at::Generator(device_generator()).set_state(*state);
  delete state;
}

}  // namespace stand_in
