//! Pinned (page-locked) host memory that one thread fills and another uploads while the GPU
//! computes.
#![expect(unsafe_code, reason = "FFI: tensors cross as pointers")]

use tch::Tensor;
use tch::kind::Element;

use crate::TorchError;
use crate::device::pin;
use crate::sys::{self, pointer};

const OPERATION: &str = "copy a batch to the GPU";

/// Values in pinned memory, to be uploaded to the first GPU.
pub struct PinnedBuffer {
    host: Tensor,
    prefetched: Option<Tensor>,
}

impl PinnedBuffer {
    /// Copies `values` into pinned memory.
    ///
    /// # Panics
    /// If the memory can't be pinned.
    pub fn new<T: Element + Copy>(values: &[T]) -> Self {
        Self {
            host: pin(values),
            prefetched: None,
        }
    }

    /// Starts the upload on a separate stream, unless it has already started.
    ///
    /// # Errors
    /// If the GPU is out of memory, or fails.
    pub fn prefetch(&mut self) -> Result<(), TorchError> {
        if self.prefetched.is_none() {
            let mut out = std::ptr::null_mut();
            // SAFETY: the tensor outlives the call, which writes an owned handle to `out`.
            self.prefetched = unsafe {
                let status = sys::convoy_upload_begin(pointer(&self.host), &raw mut out);
                sys::take_tensor(OPERATION, status, out)
            }?;
        }
        Ok(())
    }

    /// Returns a GPU copy that the caller may overwrite. Later kernels wait for the upload; the
    /// host does not.
    ///
    /// # Errors
    /// As [`PinnedBuffer::prefetch`].
    pub fn upload(&mut self) -> Result<Tensor, TorchError> {
        self.prefetch()?;
        let Some(tensor) = self.prefetched.take() else {
            unreachable!("`prefetch` starts an upload or fails");
        };
        // SAFETY: the tensor outlives the call.
        sys::check(OPERATION, unsafe {
            sys::convoy_upload_join(pointer(&tensor))
        })?;
        Ok(tensor)
    }
}
