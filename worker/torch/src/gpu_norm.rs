//! Gives the shim Convoy's BatchNorm for GPUs, which `shim/gpu_norm.cpp` wraps for autograd.
#![expect(
    unsafe_code,
    reason = "FFI: the shim calls back with addresses on a GPU"
)]

mod trial;

use std::cell::RefCell;
use std::ffi::{CString, c_char};

use convoy_kernels::gpu::{Norm, NormKernels, Stream, is_switched_on};

use crate::sys;

pub use trial::try_gpu_norm;

thread_local! {
    /// The error of this thread's latest launch that failed.
    static MESSAGE: RefCell<CString> = RefCell::default();
}

/// Whether graphs use Convoy's BatchNorm on GPUs, which rounds differently from libtorch's.
#[must_use]
pub fn uses_gpu_norm() -> bool {
    is_switched_on()
}

/// Must precede all computing. The first BatchNorm on each GPU compiles the kernels.
pub(crate) fn install() {
    let kernels = sys::GpuNorm {
        scratch_length,
        launch,
    };
    // SAFETY: the functions have the types of `convoy_gpu_norm`. Both callers, `load_cuda` and the
    // trial, run before any thread computes.
    unsafe { sys::convoy_use_gpu_norm(kernels) };
}

extern "C" fn scratch_length(norm: &Norm) -> i64 {
    norm.scratch_length().cast_signed()
}

/// # Safety
/// As for [`NormKernels::forward`], on the default stream.
unsafe extern "C" fn launch(ordinal: usize, norm: &Norm, is_backward: bool) -> *const c_char {
    // SAFETY: upheld by the caller.
    let outcome = NormKernels::load(ordinal, norm.dtype).and_then(|kernels| unsafe {
        if is_backward {
            kernels.backward(Stream::DEFAULT, norm)
        } else {
            kernels.forward(Stream::DEFAULT, norm)
        }
    });
    let Err(error) = outcome else {
        return std::ptr::null();
    };
    MESSAGE.set(CString::new(error.to_string()).unwrap_or_default());
    MESSAGE.with_borrow(|message| message.as_ptr())
}

#[cfg(test)]
mod tests;
