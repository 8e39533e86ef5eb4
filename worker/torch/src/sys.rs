//! Raw bindings for `shim/shim.h`, our C++ shim over libtorch, and the conversion of its error
//! messages to [`TorchError`].
#![expect(
    unsafe_code,
    reason = "FFI: the declarations and the ownership of messages"
)]

use std::ffi::{CStr, c_char, c_void};

use convoy_kernels::gpu::Norm;
use tch::Tensor;
use torch_sys::C_tensor;

use crate::TorchError;

#[repr(C)]
pub(crate) struct Hook {
    _opaque: [u8; 0],
}

#[repr(C)]
pub(crate) struct Update {
    _opaque: [u8; 0],
}

#[repr(C)]
pub(crate) struct FixedSums {
    _opaque: [u8; 0],
}

#[repr(C)]
pub(crate) struct SumLoops {
    pub(crate) add: unsafe extern "C" fn(*const f32, *mut i32, usize, f32, f32, bool) -> u32,
    pub(crate) to_floats: unsafe extern "C" fn(*mut i32, usize, f32),
}

#[repr(C)]
pub(crate) struct DeviceSums {
    _opaque: [u8; 0],
}

#[repr(C)]
pub(crate) struct Clock {
    _opaque: [u8; 0],
}

#[repr(C)]
pub(crate) struct Program {
    _opaque: [u8; 0],
}

/// The shim's representation of a call argument.
#[repr(C)]
pub(crate) struct Value {
    pub(crate) kind: i64,
    pub(crate) integer: i64,
    pub(crate) real: f64,
    pub(crate) text: *const c_char,
}

/// The shim's representation of a BatchNorm layer.
#[repr(C)]
pub(crate) struct BatchNorm {
    pub(crate) weight: *mut C_tensor,
    pub(crate) bias: *mut C_tensor,
    pub(crate) running_mean: *mut C_tensor,
    pub(crate) running_var: *mut C_tensor,
    pub(crate) momentum: f64,
    pub(crate) epsilon: f64,
    pub(crate) is_training: bool,
}

#[repr(C)]
pub(crate) struct GpuNorm {
    pub(crate) scratch_length: extern "C" fn(&Norm) -> i64,
    pub(crate) launch: unsafe extern "C" fn(usize, &Norm, bool) -> *const c_char,
}

pub(crate) type HookFn = extern "C" fn(context: *mut c_void, parameter: usize);

unsafe extern "C" {
    fn convoy_free_message(message: *mut c_char);
    fn convoy_build_settings() -> *mut c_char;
    pub(crate) fn convoy_hook_add(
        tensor: *mut C_tensor,
        call: HookFn,
        context: *mut c_void,
        parameter: usize,
        out: *mut *mut Hook,
    ) -> *mut c_char;
    pub(crate) fn convoy_hook_remove(hook: *mut Hook);
    pub(crate) fn convoy_set_gradient(
        tensor: *mut C_tensor,
        gradient: *mut C_tensor,
    ) -> *mut c_char;
    pub(crate) fn convoy_autocast(gpu: bool, half: bool, enabled: bool) -> *mut c_char;
    pub(crate) fn convoy_autocast_forget() -> *mut c_char;
    pub(crate) fn convoy_load_cuda() -> *mut c_char;
    pub(crate) fn convoy_use_deterministic_kernels(deterministic: bool) -> *mut c_char;
    pub(crate) fn convoy_allow_tf32(allowed: bool) -> *mut c_char;
    pub(crate) fn convoy_check_allocations() -> *mut c_char;
    pub(crate) fn convoy_wait_for_gpu(ordinal: i8) -> *mut c_char;
    pub(crate) fn convoy_backward_on_this_thread();
    pub(crate) fn convoy_profiler_start(on_gpu: bool) -> *mut c_char;
    pub(crate) fn convoy_profiler_finish(trace: *const c_char) -> *mut c_char;
    pub(crate) fn convoy_host_memory(
        like: *mut C_tensor,
        elements: i64,
        pinned: bool,
        out: *mut *mut C_tensor,
    ) -> *mut c_char;
    pub(crate) fn convoy_copy_ahead(to: *mut C_tensor, from: *mut C_tensor) -> *mut c_char;
    pub(crate) fn convoy_upload_begin(
        pinned: *mut C_tensor,
        out: *mut *mut C_tensor,
    ) -> *mut c_char;
    pub(crate) fn convoy_upload_join(uploaded: *mut C_tensor) -> *mut c_char;
    pub(crate) fn convoy_clock_new(marks: usize, out: *mut *mut Clock) -> *mut c_char;
    pub(crate) fn convoy_clock_free(clock: *mut Clock);
    pub(crate) fn convoy_clock_mark(clock: *mut Clock, mark: usize) -> *mut c_char;
    pub(crate) fn convoy_clock_between(
        clock: *mut Clock,
        from: usize,
        to: usize,
        ms: *mut f64,
    ) -> *mut c_char;
    pub(crate) fn convoy_device_sums_new(
        parameters: *const *mut C_tensor,
        views: *const *mut C_tensor,
        count: usize,
        floats: *mut C_tensor,
        integers: *mut C_tensor,
        out: *mut *mut DeviceSums,
    ) -> *mut c_char;
    pub(crate) fn convoy_device_sums_free(sums: *mut DeviceSums);
    pub(crate) fn convoy_device_sums_begin(sums: *mut DeviceSums, exponents: *const i32);
    pub(crate) fn convoy_device_sums_add(
        sums: *mut DeviceSums,
        first: usize,
        end: usize,
        measures_floats: bool,
    ) -> *mut c_char;
    pub(crate) fn convoy_device_sums_take(
        sums: *mut DeviceSums,
        parameter: usize,
        out: *mut *mut C_tensor,
    ) -> *mut c_char;
    pub(crate) fn convoy_device_sums_magnitudes(
        sums: *mut DeviceSums,
        out: *mut *mut C_tensor,
    ) -> *mut c_char;
    pub(crate) fn convoy_device_sums_to_floats(
        sums: *mut DeviceSums,
        first: usize,
        end: usize,
    ) -> *mut c_char;
    pub(crate) fn convoy_use_gpu_norm(kernels: GpuNorm);
    pub(crate) fn convoy_norm(
        x: *mut C_tensor,
        norm: BatchNorm,
        residual: *mut C_tensor,
        activation: i64,
        out: *mut *mut C_tensor,
    ) -> *mut c_char;
    #[cfg(test)]
    pub(crate) fn convoy_norm_pool_relu(
        x: *mut C_tensor,
        norm: BatchNorm,
        out: *mut *mut C_tensor,
    ) -> *mut c_char;
    #[cfg(test)]
    pub(crate) fn convoy_convolve(
        x: *mut C_tensor,
        weight: *mut C_tensor,
        bias: *mut C_tensor,
        stride: i64,
        padding: i64,
        dilation: i64,
        groups: i64,
        out: *mut *mut C_tensor,
    ) -> *mut c_char;
    pub(crate) fn convoy_program_new(inputs: usize, out: *mut *mut Program) -> *mut c_char;
    pub(crate) fn convoy_program_free(program: *mut Program);
    pub(crate) fn convoy_program_hold(
        program: *mut Program,
        input: usize,
        tensor: *mut C_tensor,
        is_buffer: bool,
    ) -> *mut c_char;
    pub(crate) fn convoy_program_call(
        program: *mut Program,
        name: *const c_char,
        overload: *const c_char,
        values: *const Value,
        count: usize,
        last_uses: *const usize,
        last_use_count: usize,
    ) -> *mut c_char;
    pub(crate) fn convoy_program_label(program: *mut Program, label: *const c_char) -> *mut c_char;
    pub(crate) fn convoy_program_draws(program: *const Program) -> bool;
    pub(crate) fn convoy_program_keep(program: *mut Program, value_index: usize);
    pub(crate) fn convoy_program_take_kept(
        program: *mut Program,
        out: *mut *mut C_tensor,
    ) -> *mut c_char;
    pub(crate) fn convoy_program_observe(program: *mut Program) -> *mut c_char;
    pub(crate) fn convoy_program_observations(
        program: *mut Program,
        out: *mut *mut C_tensor,
    ) -> *mut c_char;
    pub(crate) fn convoy_program_run(
        program: *mut Program,
        first: usize,
        end: usize,
        value_indexes: *const usize,
        inputs: *const *mut C_tensor,
        count: usize,
        output: usize,
        events: *mut C_tensor,
        out: *mut *mut C_tensor,
    ) -> *mut c_char;
    pub(crate) fn convoy_program_recompute(
        program: *mut Program,
        first: usize,
        end: usize,
    ) -> *mut c_char;
    pub(crate) fn convoy_fixed_sums_new(
        parameters: *const *mut C_tensor,
        views: *const *mut C_tensor,
        count: usize,
        loops: SumLoops,
        out: *mut *mut FixedSums,
    ) -> *mut c_char;
    pub(crate) fn convoy_fixed_sums_free(sums: *mut FixedSums);
    pub(crate) fn convoy_fixed_sums_begin(sums: *mut FixedSums, exponents: *const i32, limit: f32);
    pub(crate) fn convoy_fixed_sums_complete(sums: *mut FixedSums);
    pub(crate) fn convoy_fixed_sums_magnitudes(sums: *const FixedSums, out: *mut i32);
    pub(crate) fn convoy_fixed_sums_to_floats(sums: *mut FixedSums) -> *mut c_char;
    pub(crate) fn convoy_update_new(
        parameters: *const *mut C_tensor,
        gradients: *const *mut C_tensor,
        first: *const *mut C_tensor,
        second: *const *mut C_tensor,
        runs: usize,
        out: *mut *mut Update,
    ) -> *mut c_char;
    pub(crate) fn convoy_update_free(update: *mut Update);
    pub(crate) fn convoy_update_sgd(
        update: *mut Update,
        learning_rate: f64,
        momentum: f64,
        nesterov: bool,
        weight_decay: f64,
        gradient_divisor: f64,
    ) -> *mut c_char;
    pub(crate) fn convoy_update_adamw(
        update: *mut Update,
        learning_rate: f64,
        beta1: f64,
        beta2: f64,
        eps: f64,
        weight_decay: f64,
        count: f64,
        gradient_divisor: f64,
    ) -> *mut c_char;
}

/// Converts a shim function's return value, null or an error message, to a `Result`.
pub(crate) fn check(operation: &'static str, message: *mut c_char) -> Result<(), TorchError> {
    match take_message(message) {
        None => Ok(()),
        Some(message) => Err(TorchError { operation, message }),
    }
}

/// A handle for the shim, valid while `tensor` is borrowed.
pub(crate) fn pointer(tensor: &Tensor) -> *mut C_tensor {
    tensor.as_ptr().cast_mut()
}

/// [`pointer`] for a list.
pub(crate) fn pointers(tensors: &[Tensor]) -> Vec<*mut C_tensor> {
    tensors.iter().map(pointer).collect()
}

/// Takes ownership of the tensor that a shim function wrote to `out`. Returns `None` if it wrote
/// nothing, as it does for unsupported inputs.
///
/// # Safety
/// `message` and `out` must come from the same shim call and must not be used elsewhere.
pub(crate) unsafe fn take_tensor(
    operation: &'static str,
    message: *mut c_char,
    out: *mut C_tensor,
) -> Result<Option<Tensor>, TorchError> {
    check(operation, message)?;
    if out.is_null() {
        return Ok(None);
    }
    // SAFETY: the shim allocated this handle with `new`, as tch does, and passed us ownership.
    Ok(Some(unsafe { Tensor::from_ptr(out) }))
}

/// The build settings that the loaded libtorch reports.
pub(crate) fn build_settings() -> String {
    // SAFETY: no arguments; the returned message is owned by us from here on.
    take_message(unsafe { convoy_build_settings() }).unwrap_or_default()
}

fn take_message(message: *mut c_char) -> Option<String> {
    if message.is_null() {
        return None;
    }
    // SAFETY: the shim returns a NUL-terminated string from malloc and keeps no pointer to it.
    let text = unsafe { CStr::from_ptr(message) }
        .to_string_lossy()
        .into_owned();
    // SAFETY: as above; freed exactly once, by the allocator it came from.
    unsafe { convoy_free_message(message) };
    Some(text)
}
