//! What tch lacks of libtorch, behind a safe face.
//!
//! Three floors, as in cudarc: `sys` declares the C interface of `shim/`, the modules above it turn its status into
//! [`TorchError`] and its pointers into owners. **Invariant:** with `worker/collective` the only crate with `unsafe`.
//!
//! Whoever links this crate has mimalloc as its C allocator, and large tensors in the heap of
//! `shim/allocator.cpp`. A step frees its activations and the next asks for as much again; glibc
//! gives large blocks back to the kernel each time, which then clears every page anew, and keeping
//! them (`mallopt(3)`) tears its heap apart, since what aligned requests leave behind fits no later
//! one.

// Replaces malloc and its kin by being linked; how it is set up stands in the shim.
use libmimalloc_sys as _;

mod autocast;
mod clock;
#[cfg(test)]
mod convolve;
#[cfg(test)]
mod cuda_wheel_tests;
#[cfg(test)]
mod deterministic_tests;
mod device_sums;
mod fixed_point;
mod flat;
mod gradient;
mod kernel_check;
mod library;
#[cfg(test)]
mod normalise;
mod pinned;
mod processor;
mod program;
#[cfg(test)]
mod recurrent_tests;
mod region;
mod sys;
mod update;

pub use autocast::{Autocast, CastTo, forget_casts};
pub use clock::GpuClock;
pub use device_sums::{DeviceSums, Magnitudes};
pub use fixed_point::FixedSums;
pub use flat::FlatBuffer;
pub use gradient::{GradientHooks, set_gradient};
pub use kernel_check::{KernelError, check_kernels};
pub use library::{EXPECTED_VERSION, LibraryError, check_library, cpu_capability, library_version};
pub use pinned::Pinned;
pub use processor::{
    Processor, allow_tf32, backward_on_this_thread, load_cuda, upload, use_deterministic_kernels,
};
pub use program::{Activation, Program, TraceEvent};
pub use region::{Elements, Number, Region, Value};
pub use update::{AdamWStep, FusedUpdate, SgdStep};

/// libtorch refused a call.
#[derive(Debug, thiserror::Error)]
#[error("libtorch could not {operation}: {message}")]
pub struct TorchError {
    /// What was tried, as a verb phrase.
    pub operation: &'static str,
    /// libtorch's own words.
    pub message: String,
}
