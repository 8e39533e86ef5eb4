//! The choice between CPU and GPU, CUDA settings, and transfers between host and GPU.
//!
//! The training step runs the same code on a GPU, with the flat gradient buffer on the device. The
//! host queues the work and synchronizes once, at the end of each step, to read the results.
#![expect(unsafe_code, reason = "FFI: tensors cross as pointers")]

use tch::kind::Element;
use tch::{Device, Tensor};

use crate::TorchError;
use crate::gpu_norm::{self, uses_gpu_norm};
use crate::region::address;
use crate::sys::{self, pointer};
use crate::to_i64;

/// The type of device on which a worker computes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DeviceType {
    /// The host's CPUs. Operations are synchronous.
    #[default]
    Cpu,
    /// The GPUs visible to this process. Operations are queued and run asynchronously.
    Gpu,
}

impl DeviceType {
    /// The first device, which holds inputs and results.
    #[must_use]
    pub fn device(self) -> Device {
        self.device_at(0)
    }

    /// The device with this ordinal, for a network that is split across several GPUs.
    #[must_use]
    pub fn device_at(self, ordinal: usize) -> Device {
        match self {
            Self::Cpu => Device::Cpu,
            Self::Gpu => Device::Cuda(ordinal),
        }
    }

    /// Blocks until the first `devices` GPUs have finished all work queued by this thread.
    ///
    /// # Errors
    /// If the queued work failed.
    pub fn synchronize(self, devices: usize) -> Result<(), TorchError> {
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

    /// Call after a backward pass, before its gradients count. Forward passes do so themselves.
    ///
    /// # Errors
    /// If kernels must be deterministic, and libtorch has replaced one for lack of GPU memory.
    pub fn check_allocations(self) -> Result<(), TorchError> {
        match self {
            Self::Cpu => Ok(()),
            // SAFETY: no arguments.
            Self::Gpu => sys::check("compute on a GPU", unsafe {
                sys::convoy_check_allocations()
            }),
        }
    }

    #[must_use]
    pub fn is_gpu(self) -> bool {
        self == Self::Gpu
    }
}

/// Loads libtorch's CUDA library, which CUDA builds ship next to the other libraries. Must be
/// called before any other use of libtorch.
///
/// # Errors
/// If the library is missing or finds no usable GPU.
pub fn load_cuda() -> Result<(), TorchError> {
    // SAFETY: no arguments; loads a library, whose constructors are libtorch's.
    sys::check("use a GPU", unsafe { sys::convoy_load_cuda() })?;
    if uses_gpu_norm() {
        gpu_norm::install();
    }
    // libtorch defaults to TF32 for convolutions, which has 10 mantissa bits instead of f32's 23.
    allow_tf32(false)
}

/// Sets, process-wide, whether f32 convolutions and matrix products on GPUs use TensorFloat-32.
///
/// # Errors
/// If libtorch fails.
pub fn allow_tf32(allowed: bool) -> Result<(), TorchError> {
    // SAFETY: no pointers.
    sys::check("choose a precision", unsafe {
        sys::convoy_allow_tf32(allowed)
    })
}

/// Selects, process-wide, either deterministic GPU kernels or the ones that benchmark fastest.
///
/// # Errors
/// If libtorch fails.
pub fn use_deterministic_kernels(deterministic: bool) -> Result<(), TorchError> {
    // SAFETY: no pointers.
    let status = unsafe { sys::convoy_use_deterministic_kernels(deterministic) };
    sys::check("choose kernels", status)
}

/// Makes the calling thread run its backward passes itself. With autograd's thread per GPU,
/// gradients would be added in a nondeterministic order.
pub fn backward_on_this_thread() {
    // SAFETY: no arguments; the call sets a thread-local flag.
    unsafe { sys::convoy_backward_on_this_thread() };
}

/// Creates a tensor of `values` on `device_type`. A copy to a GPU is queued and does not block.
///
/// # Panics
/// If the GPU is out of memory, or fails.
pub fn upload<T: Element + Copy>(device_type: DeviceType, values: &[T]) -> Tensor {
    if !device_type.is_gpu() {
        return Tensor::from_slice(values);
    }
    let on_device = Tensor::empty([to_i64(values.len())], (T::KIND, device_type.device()));
    copy_async(&on_device, &pin(values));
    on_device
}

/// Copies `values` into pinned memory.
pub(crate) fn pin<T: Element + Copy>(values: &[T]) -> Tensor {
    let like = Tensor::empty([0], (T::KIND, Device::Cpu));
    let host = host_memory(&like, values.len(), DeviceType::Gpu);
    // SAFETY: `host` holds `values.len()` elements of `T` and is not aliased.
    unsafe { std::ptr::copy_nonoverlapping(values.as_ptr(), address(&host), values.len()) };
    host
}

/// Allocates uninitialized host memory with the element type of `like`, for transfers to or from a
/// GPU.
pub(crate) fn host_memory(like: &Tensor, elements: usize, device_type: DeviceType) -> Tensor {
    let mut out = std::ptr::null_mut();
    let elements = to_i64(elements);
    let is_read_by_gpu = device_type == DeviceType::Gpu;
    // SAFETY: `like` outlives the call, which writes an owned handle to `out`.
    let result = unsafe {
        let status = sys::convoy_host_memory(pointer(like), elements, is_read_by_gpu, &raw mut out);
        sys::take_tensor("allocate host memory for a GPU transfer", status, out)
    };
    match result {
        Ok(Some(memory)) => memory,
        Ok(None) => unreachable!("the shim returns memory or an error"),
        Err(error) => panic!("{error}"),
    }
}

/// Queues a copy between host and GPU behind the GPU's pending work. libtorch keeps the host memory
/// alive until the copy is done.
pub(crate) fn copy_async(to: &Tensor, from: &Tensor) {
    // SAFETY: both live through the call.
    let status = unsafe { sys::convoy_copy_ahead(pointer(to), pointer(from)) };
    // The copy fails only if the GPU does, and then this thread can't continue.
    if let Err(error) = sys::check("copy to a GPU", status) {
        panic!("{error}");
    }
}

#[cfg(test)]
mod tests;
