//! Values that one thread pins, and another uploads while the GPU computes.
#![expect(unsafe_code, reason = "FFI: tensors cross as pointers")]

use tch::Tensor;
use tch::kind::Element;

use crate::TorchError;
use crate::processor::pin;
use crate::sys::{self, pointer};

const OPERATION: &str = "upload a batch";

/// Values in pinned memory, for the first GPU.
pub struct Pinned {
    host: Tensor,
    prefetched: Option<Tensor>,
}

impl Pinned {
    /// Copies the values.
    ///
    /// # Panics
    /// If the memory can't be pinned.
    pub fn new<T: Element + Copy>(values: &[T]) -> Self {
        Self {
            host: pin(values),
            prefetched: None,
        }
    }

    /// Begins the upload on another stream, unless it is under way.
    ///
    /// # Errors
    /// If the GPU is out of memory, or fails.
    pub fn prefetch(&mut self) -> Result<(), TorchError> {
        if self.prefetched.is_none() {
            let mut out = std::ptr::null_mut();
            // SAFETY: the tensor lives through the call, which writes a handle of ours to `out`.
            self.prefetched = unsafe {
                let status = sys::convoy_upload_begin(pointer(&self.host), &raw mut out);
                sys::made(OPERATION, status, out)
            }?;
        }
        Ok(())
    }

    /// A copy on the GPU that the caller may overwrite. Later kernels wait for it; the host does not.
    ///
    /// # Errors
    /// As [`Pinned::prefetch`].
    pub fn upload(&mut self) -> Result<Tensor, TorchError> {
        self.prefetch()?;
        let Some(tensor) = self.prefetched.take() else {
            unreachable!("an upload is begun or fails");
        };
        // SAFETY: the tensor lives through the call.
        sys::check(OPERATION, unsafe {
            sys::convoy_upload_join(pointer(&tensor))
        })?;
        Ok(tensor)
    }
}
