//! Safe wrappers for the parts of libtorch that tch does not expose.
//!
//! Layered as in cudarc: `sys` declares the C interface of `shim/`, and the other modules turn its
//! status into [`TorchError`] and its pointers into owning types. **Invariant:** only this crate,
//! `worker/collective`, `worker/jpeg`, `worker/kernels` and `worker/python` contain `unsafe`.
//!
//! Linking this crate makes mimalloc the C allocator and puts large tensors in the heap of
//! `shim/allocator.cpp`. glibc's allocator is too slow for training: it returns each step's
//! activations to the kernel, which must zero every page again for the next step. Telling glibc to
//! keep them (`mallopt(3)`) fragments its heap instead, because the gaps left by aligned
//! allocations fit no later request.

// Linking this replaces the malloc family; the shim configures it.
use libmimalloc_sys as _;

mod autocast;
mod clock;
#[cfg(test)]
mod convolve;
#[cfg(test)]
mod cuda_wheel_tests;
#[cfg(test)]
mod deterministic_tests;
mod device;
mod device_sums;
mod fixed_point;
mod flat;
mod gpu_norm;
mod gradient;
mod kernel_check;
mod library;
mod normalise;
mod pinned;
mod profiler;
mod program;
#[cfg(test)]
mod recurrent_tests;
mod region;
mod sys;
mod update;

pub use autocast::{Autocast, AutocastDtype, clear_autocast_cache};
pub use clock::GpuClock;
pub use device::{
    DeviceType, allow_tf32, backward_on_this_thread, load_cuda, upload, use_deterministic_kernels,
};
pub use device_sums::{DeviceSums, Magnitudes, SumTimes, TrialError, try_gpu_sums};
pub use fixed_point::FixedSums;
pub use flat::FlatBuffer;
pub use gpu_norm::{try_gpu_norm, uses_gpu_norm};
pub use gradient::{GradientHooks, set_gradient};
pub use kernel_check::{KernelError, check_kernels};
pub use library::{EXPECTED_VERSION, LibraryError, check_library, cpu_capability, library_version};
pub use pinned::PinnedBuffer;
pub use profiler::{finish_profiler, start_profiler};
pub use program::{Activation, Observation, Program, TraceEvent};
pub use region::{ElementType, Elements, FlatElement, Region};
pub use update::{AdamWStep, FusedUpdate, SgdStep};

/// A libtorch call failed.
#[derive(Debug, thiserror::Error)]
#[error("libtorch could not {operation}: {message}")]
pub struct TorchError {
    /// The failed operation, as a verb phrase.
    pub operation: &'static str,
    /// libtorch's error message.
    pub message: String,
}

/// Converts a length or an index to libtorch's integer type, saturating.
#[must_use]
pub fn to_i64(number: usize) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
