//! What computes, and how memory gets there.
//!
//! On a GPU the training step is the same code, and the flat memory of the gradients lies on the device. The host queues the work and waits once for
//! each step, at its end, for the results of its shards.
#![expect(unsafe_code, reason = "FFI: tensors cross as pointers")]

use tch::kind::Element;
use tch::{Device, Tensor};

use crate::TorchError;
use crate::region::address;
use crate::sys::{self, pointer};

/// What a replica computes with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Processor {
    /// The processors of the host, which everything waits for.
    #[default]
    Cpu,
    /// The GPUs that this process sees. They are told what to do, and do it later.
    Gpu,
}

impl Processor {
    /// Where its inputs and results lie.
    #[must_use]
    pub fn device(self) -> Device {
        self.device_at(0)
    }

    /// That of a stage.
    #[must_use]
    pub fn device_at(self, ordinal: usize) -> Device {
        match self {
            Self::Cpu => Device::Cpu,
            Self::Gpu => Device::Cuda(ordinal),
        }
    }

    /// Returns when the first so many GPUs have done all that this thread told them.
    ///
    /// # Errors
    /// If it failed.
    pub fn finish(self, devices: usize) -> Result<(), TorchError> {
        match self {
            Self::Cpu => Ok(()),
            Self::Gpu => (0..i8::MAX).take(devices).try_for_each(|ordinal| {
                // SAFETY: no pointers.
                sys::check("compute on a GPU", unsafe {
                    sys::convoy_wait_for_gpu(ordinal)
                })
            }),
        }
    }

    /// Whether it is a GPU.
    #[must_use]
    pub fn is_gpu(self) -> bool {
        self == Self::Gpu
    }
}

/// Loads the part of libtorch that computes on GPUs, which lies beside the rest if libtorch was built for them. To be called before
/// anything else of libtorch.
///
/// # Errors
/// If it is not there, or finds no GPU that it can use.
pub fn load_cuda() -> Result<(), TorchError> {
    // SAFETY: no arguments; loads a library, whose constructors are libtorch's.
    sys::check("use a GPU", unsafe { sys::convoy_load_cuda() })?;
    // libtorch's default for convolutions has 10 bits of mantissa where f32 promises 23.
    allow_tf32(false)
}

/// Whether a GPU's convolutions and matrix products of f32 use TensorFloat-32; for the whole process.
///
/// # Errors
/// If libtorch refuses.
pub fn allow_tf32(allowed: bool) -> Result<(), TorchError> {
    // SAFETY: no pointers.
    sys::check("choose a precision", unsafe {
        sys::convoy_allow_tf32(allowed)
    })
}

/// Whether kernels of GPUs are chosen that give the same bits each time, or those that turn out to be fastest; for the whole process.
///
/// # Errors
/// If libtorch refuses.
pub fn use_deterministic_kernels(deterministic: bool) -> Result<(), TorchError> {
    // SAFETY: no pointers.
    let status = unsafe { sys::convoy_use_deterministic_kernels(deterministic) };
    sys::check("choose kernels", status)
}

/// From now on the calling thread runs its backward passes itself. With a thread for each GPU,
/// gradients would be added in the order in which they happen to come.
pub fn backward_on_this_thread() {
    // SAFETY: no arguments; it sets a flag of the thread.
    unsafe { sys::convoy_backward_on_this_thread() };
}

/// A tensor of these values where `processor` computes. Nobody waits for a GPU: they come to it in the order of its work.
///
/// # Panics
/// If a GPU has no room for them, or fails.
pub fn upload<T: Element + Copy>(processor: Processor, values: &[T]) -> Tensor {
    if !processor.is_gpu() {
        return Tensor::from_slice(values);
    }
    let length = i64::try_from(values.len()).unwrap_or(i64::MAX);
    let there = Tensor::empty([length], (T::KIND, processor.device()));
    copy_ahead(&there, &pin(values));
    there
}

/// A copy in pinned memory.
pub(crate) fn pin<T: Element + Copy>(values: &[T]) -> Tensor {
    let like = Tensor::empty([0], (T::KIND, Device::Cpu));
    let host = host_memory(&like, values.len(), Processor::Gpu);
    // SAFETY: memory for as many values of this type, which nobody else knows of.
    unsafe { std::ptr::copy_nonoverlapping(values.as_ptr(), address(&host), values.len()) };
    host
}

/// Memory of the host for values of the type of `like`, on their way to or from a GPU. Which values it holds is not said.
pub(crate) fn host_memory(like: &Tensor, elements: usize, processor: Processor) -> Tensor {
    let mut out = std::ptr::null_mut();
    let elements = i64::try_from(elements).unwrap_or(i64::MAX);
    let is_read_by_gpu = processor == Processor::Gpu;
    // SAFETY: `like` lives through the call, which writes a handle of ours to `out`.
    let made = unsafe {
        let status = sys::convoy_host_memory(pointer(like), elements, is_read_by_gpu, &raw mut out);
        sys::made("take memory for a GPU", status, out)
    };
    match made {
        Ok(Some(memory)) => memory,
        Ok(None) => unreachable!("memory is made or refused"),
        Err(error) => panic!("{error}"),
    }
}

/// Copies between host and GPU once that is through with what it was told before. libtorch keeps memory of the host for as long.
pub(crate) fn copy_ahead(to: &Tensor, from: &Tensor) {
    // SAFETY: both live through the call.
    let status = unsafe { sys::convoy_copy_ahead(pointer(to), pointer(from)) };
    // It fails where the GPU does, and then this thread can't go on.
    if let Err(error) = sys::check("copy to a GPU", status) {
        panic!("{error}");
    }
}

#[cfg(test)]
mod tests;
