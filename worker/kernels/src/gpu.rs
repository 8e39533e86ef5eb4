//! Convoy's own GPU kernels: gradient sums, and BatchNorm with what follows it.

mod norm;
mod nvrtc;
mod source;
mod sums;

pub use norm::{Norm, NormKernels};
pub use sums::{Addition, Part, SumKernels};

/// Workers use the kernels only if this variable is `1`, until they have passed on a real GPU.
pub const SWITCH: &str = "CONVOY_GPU_KERNELS";

/// The threads of a block, as in `gpu/values.cu`.
const THREADS: u32 = 256;

/// Whether [`SWITCH`] turns the kernels on.
#[must_use]
pub fn is_switched_on() -> bool {
    std::env::var_os(SWITCH).is_some_and(|value| value == "1")
}

/// The kernels can't be compiled, loaded or launched.
#[derive(Debug, thiserror::Error)]
#[error("cannot {operation} Convoy's GPU kernels: {cause}; train without {SWITCH}=1")]
pub struct KernelError {
    operation: &'static str,
    cause: String,
}

/// The type of a tensor's values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u32)]
pub enum Dtype {
    #[default]
    F32,
    F16,
    Bf16,
    F64,
}

/// A `CUstream`.
#[derive(Clone, Copy, Debug)]
pub struct Stream(pub usize);

impl Stream {
    /// Also libtorch's default stream.
    pub const DEFAULT: Self = Self(0);
}

#[cfg(test)]
mod tests;
