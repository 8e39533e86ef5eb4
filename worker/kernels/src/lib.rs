//! Convoy's own kernels: gradient sums for CPUs and for GPUs, BatchNorm for GPUs, and a hash.
//!
//! CUDA source is compiled at run time by the NVRTC that torch brings, so neither building nor
//! running needs a toolkit. **Absent:** libtorch; the kernels take slices and addresses.

pub mod cpu;
pub mod gpu;
pub mod hash;
