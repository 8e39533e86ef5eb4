// A C interface to the libtorch features that the Rust crate tch lacks. Every function that can
// fail returns null on success, or a message that the caller frees with convoy_free_message.
// Tensors are `at::Tensor*`, as tch holds them. A range `first .. end` excludes `end`.
#pragma once
#include <cstddef>
#include <cstdint>

namespace at { class Tensor; }
namespace convoy::norm { struct Norm; }

extern "C" {
typedef void (*convoy_hook_fn)(void* context, size_t parameter);
struct convoy_hook;

void convoy_free_message(char* message);

// Returns the versions and build settings that the loaded libtorch reports.
char* convoy_build_settings();

// Adds a hook that calls `call(context, parameter)` after each accumulation into `tensor.grad`, on
// the thread that runs the backward pass.
char* convoy_hook_add(at::Tensor* tensor, convoy_hook_fn call, void* context, size_t parameter, convoy_hook** out);
void convoy_hook_remove(convoy_hook* hook);

// Sets `tensor.grad` to `gradient`, so that the backward pass accumulates into its memory in place.
char* convoy_set_gradient(at::Tensor* tensor, at::Tensor* gradient);

// Turns autocast on or off for the calling thread, on the GPU or the CPU, with float16 (`half`) or
// bfloat16. Cast weights stay cached until convoy_autocast_forget.
char* convoy_autocast(bool gpu, bool half, bool enabled);
char* convoy_autocast_forget();

// Fused optimizer updates over flat memory. Each of the four lists has `runs` tensors, which must
// be contiguous and match across the lists. `first` and `second` may be null if the optimizer keeps
// no such state. The tensors' memory is shared, not copied.
struct convoy_update;
char* convoy_update_new(at::Tensor* const* parameters, at::Tensor* const* gradients, at::Tensor* const* first,
                        at::Tensor* const* second, size_t runs, convoy_update** out);
void convoy_update_free(convoy_update* update);

// torch.optim.SGD; `first` is the velocity, null without momentum. Gradients are divided by `gradient_divisor` first.
char* convoy_update_sgd(convoy_update* update, double learning_rate, double momentum, bool nesterov, double weight_decay,
                        double gradient_divisor);

// torch.optim.AdamW; `first` and `second` are the running means of gradients and squares, `count` is 1 for the first update.
char* convoy_update_adamw(convoy_update* update, double learning_rate, double beta1, double beta2, double eps,
                          double weight_decay, double count, double gradient_divisor);

// `add_gradient` and `to_floats` of worker/kernels/src/cpu.rs. `add` returns the bits of the
// largest absolute value.
struct convoy_sum_loops {
  uint32_t (*add)(const float* values, int32_t* sums, size_t count, float scale, float limit, bool is_first);
  void (*to_floats)(int32_t* sums, size_t count, float factor);
};

// Accumulates gradients as fixed-point integers on the CPU. Each parameter's gradient goes to its
// entry in `places` instead of its `.grad`. These are f32 tensors of the same sizes, shared and not
// copied, whose memory holds i32 sums from convoy_fixed_sums_begin until
// convoy_fixed_sums_to_floats. Don't call these functions while a backward pass runs.
struct convoy_fixed_sums;
char* convoy_fixed_sums_new(at::Tensor* const* parameters, at::Tensor* const* places, size_t count, convoy_sum_loops loops,
                            convoy_fixed_sums** out);
void convoy_fixed_sums_free(convoy_fixed_sums* sums);

// Resets the sums. From now on the backward pass adds gradient * 2^exponent, clamped to -limit ..
// limit and rounded with ties to even. Each parameter has its own exponent, from -126 to 126.
void convoy_fixed_sums_begin(convoy_fixed_sums* sums, const int32_t* exponents, float limit);
// Zeroes the sums of the parameters that have had no gradient since the reset.
void convoy_fixed_sums_complete(convoy_fixed_sums* sums);
// Writes the bits of each parameter's largest absolute gradient value since the reset.
void convoy_fixed_sums_magnitudes(const convoy_fixed_sums* sums, int32_t* out);
// Converts each sum to the nearest f32, times 2^-exponent.
char* convoy_fixed_sums_to_floats(convoy_fixed_sums* sums);

// Loads libtorch's CUDA library from the folder of its other libraries. Call it before any other
// function here.
char* convoy_load_cuda();
// Selects either deterministic kernels or those that benchmark fastest.
char* convoy_use_deterministic_kernels(bool deterministic);
// Whether convolutions and matrix products of f32 may round their factors to TensorFloat-32.
char* convoy_allow_tf32(bool allowed);
// Fails as `require_no_failed_allocation` in device.h does.
char* convoy_check_allocations();
// Blocks until the GPU has finished all work queued on the current stream.
char* convoy_wait_for_gpu(int8_t ordinal);

// Allocates host memory for `elements` values of the type of `like`. A GPU can read pinned memory
// directly.
char* convoy_host_memory(at::Tensor* like, int64_t elements, bool pinned, at::Tensor** out);
// Queues a copy between host and GPU behind the GPU's pending work, and returns at once.
char* convoy_copy_ahead(at::Tensor* to, at::Tensor* from);
// convoy_upload_begin starts a copy to the first GPU on a separate stream. Kernels may use the
// result after convoy_upload_join, which does not block the host.
char* convoy_upload_begin(at::Tensor* pinned, at::Tensor** out);
char* convoy_upload_join(at::Tensor* uploaded);

// Timing events ("marks") in the GPU's queue. convoy_clock_between gives the milliseconds between
// two marks, both of which the GPU must have passed.
struct convoy_clock;
char* convoy_clock_new(size_t marks, convoy_clock** out);
void convoy_clock_free(convoy_clock* clock);
char* convoy_clock_mark(convoy_clock* clock, size_t mark);
char* convoy_clock_between(convoy_clock* clock, size_t from, size_t to, double* ms);

// Accumulates gradients on a GPU. `places` are the parameters' views of `floats`. If `integers`
// (i32, in the same layout) is given, the sums are kept there, as in convoy_fixed_sums but without
// clamping. If it is null, float sums are kept in `places`. Ranges of parameters must not be empty.
struct convoy_device_sums;
char* convoy_device_sums_new(at::Tensor* const* parameters, at::Tensor* const* places, size_t count, at::Tensor* floats,
                             at::Tensor* integers, convoy_device_sums** out);
void convoy_device_sums_free(convoy_device_sums* sums);
// Resets the sums. `exponents` has one entry per parameter, or is null for float sums.
void convoy_device_sums_begin(convoy_device_sums* sums, const int32_t* exponents);
// Adds the latest gradients of the parameters first .. end. With integer sums, it measures the
// magnitude of each gradient. With `measures_floats`, it measures that of each float sum.
char* convoy_device_sums_add(convoy_device_sums* sums, size_t first, size_t end, bool measures_floats);
// For a caller that adds it itself: moves a parameter's latest gradient to `out`, as a vector in the
// order of its place. Leaves `out` unchanged if there is none.
char* convoy_device_sums_take(convoy_device_sums* sums, size_t parameter, at::Tensor** out);
// Returns and clears all measured magnitudes, in order. Leaves `out` unchanged if there are none.
char* convoy_device_sums_magnitudes(convoy_device_sums* sums, at::Tensor** out);
// Like convoy_fixed_sums_to_floats, for the parameters first .. end; the floats go to `places`.
char* convoy_device_sums_to_floats(convoy_device_sums* sums, size_t first, size_t end);

// A BatchNorm layer. Each tensor has one value per channel.
struct convoy_batch_norm {
  at::Tensor *weight, *bias, *running_mean, *running_var;
  double momentum, epsilon;
  bool is_training;
};

// BatchNorm fused with the operations after it. These functions support autograd, and update the
// running statistics in training. If the kernels don't support the input (other layouts or types,
// or autocast on a CPU), they do nothing and set `out` to null.
//
// Computes activation(norm(x) + residual), where `activation` is a convoy::Activation. `residual`
// may be null, and must be with SiLU.
char* convoy_norm(at::Tensor* x, convoy_batch_norm norm, at::Tensor* residual, int64_t activation, at::Tensor** out);
// max(0, max_pool2d(norm(x), 2)), sides rounded down.
char* convoy_norm_pool_relu(at::Tensor* x, convoy_batch_norm norm, at::Tensor** out);

// The launches of worker/kernels/src/gpu/norm.rs. `launch` returns null, or a message that is valid
// until the thread's next launch.
struct convoy_gpu_norm {
  int64_t (*scratch_length)(const convoy::norm::Norm* norm);
  const char* (*launch)(size_t ordinal, const convoy::norm::Norm* norm, bool is_backward);
};
// Makes convoy_norm support GPUs. Call it while no other thread computes.
void convoy_use_gpu_norm(convoy_gpu_norm kernels);

// Like aten::conv2d, with autograd support. `bias` may be null. Sets `out` to null for unsupported
// input.
char* convoy_convolve(at::Tensor* x, at::Tensor* weight, at::Tensor* bias, int64_t stride, int64_t padding, int64_t dilation,
                      int64_t groups, at::Tensor** out);

// A "program" is a network as a list of ATen calls. Its values are held in numbered "places": first
// the inputs, then one for each call's result. This enum gives the kind of a call's argument.
enum convoy_kind : int64_t {
  CONVOY_NONE,
  CONVOY_BOOL,
  CONVOY_INTEGER,
  CONVOY_FLOAT,
  CONVOY_TEXT,
  // A list, whose items are the next `integer` values.
  CONVOY_LIST,
  // The value in place number `integer`.
  CONVOY_PLACE,
  // The device on which the program is currently computing.
  CONVOY_DEVICE,
};
struct convoy_value {
  int64_t kind, integer;
  double real;
  const char* text;
};

struct convoy_program;
char* convoy_program_new(size_t inputs, convoy_program** out);
void convoy_program_free(convoy_program* program);
// Binds `input` to `tensor` for all runs, sharing its memory. Calls may write to it only if it is a
// buffer.
char* convoy_program_hold(convoy_program* program, size_t input, at::Tensor* tensor, bool is_buffer);
// Appends a call of an operator, with `values` for all its arguments. No later call reads the
// places in `done`.
char* convoy_program_call(convoy_program* program, const char* name, const char* overload, const convoy_value* values, size_t count,
                          const size_t* done, size_t done_count);
// Makes the profiler record the latest call inside a span with this name.
char* convoy_program_label(convoy_program* program, const char* label);
// Whether any call draws random numbers.
bool convoy_program_draws(const convoy_program* program);
// Makes the backward pass recompute the activations of the calls first .. end instead of saving
// them.
char* convoy_program_recompute(convoy_program* program, size_t first, size_t end);
// Puts the `count` tensors of `given` into `places`, and runs the calls first .. end. Sets `out` to
// the value in place `output`, on the device of the first given tensor.
// If `events` is not null, nothing is saved for the backward pass. Instead, `events` gets four
// integers for each tensor that a call returns or would save: the call's index, whether it saves
// the tensor, the number of the tensor's storage, and the storage's size in bytes.
char* convoy_program_run(convoy_program* program, size_t first, size_t end, const size_t* places, at::Tensor* const* given, size_t count,
                         size_t output, at::Tensor* events, at::Tensor** out);
// Makes later runs keep a detached reference to the tensor in this place.
void convoy_program_keep(convoy_program* program, size_t place);
// Moves the kept tensor to `out`. Leaves `out` unchanged if there is none.
char* convoy_program_take_kept(convoy_program* program, at::Tensor** out);
// Measures all runs and their backward passes from now on.
char* convoy_program_observe(convoy_program* program);
// Stops measuring. `out` gets six doubles per call: whether the call ran; the root mean square and
// the largest absolute value of its result; the same two for the result's gradient; and whether its
// backward pass returned a non-finite value. Missing measurements are -1.
char* convoy_program_observations(convoy_program* program, at::Tensor** out);
// Makes this thread run its backward passes itself, instead of using autograd's per-device threads.
void convoy_backward_on_this_thread();

// Starts PyTorch's profiler for the calling thread.
char* convoy_profiler_start(bool on_gpu);
// Stops it, and writes its trace to the file `trace`.
char* convoy_profiler_finish(const char* trace);
}
