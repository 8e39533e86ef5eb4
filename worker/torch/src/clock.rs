//! Measures GPU time with *marks*: timing events that are queued along with the GPU's work and read
//! once it has passed them.
#![expect(unsafe_code, reason = "FFI: a handle of the shim")]

use std::time::Duration;

use crate::TorchError;
use crate::sys;

const OPERATION: &str = "measure the GPU's time";

/// A fixed number of timing marks, addressed by index.
pub struct GpuClock {
    raw: *mut sys::Clock,
}

// SAFETY: this value owns the pointer, and every use requires `&mut self`.
unsafe impl Send for GpuClock {}

impl GpuClock {
    /// Creates `marks` reusable marks.
    ///
    /// # Errors
    /// If there is no GPU.
    pub fn new(marks: usize) -> Result<Self, TorchError> {
        let mut raw = std::ptr::null_mut();
        // SAFETY: the call writes one pointer to `raw`.
        let status = unsafe { sys::convoy_clock_new(marks, &raw mut raw) };
        sys::check(OPERATION, status)?;
        Ok(Self { raw })
    }

    /// Records `mark` after all the work queued on the GPU so far.
    ///
    /// # Errors
    /// If there is no such mark or libtorch fails.
    pub fn mark(&mut self, mark: usize) -> Result<(), TorchError> {
        // SAFETY: `self` owns the pointer.
        sys::check(OPERATION, unsafe { sys::convoy_clock_mark(self.raw, mark) })
    }

    /// The GPU time between two marks.
    ///
    /// # Errors
    /// If a mark does not exist or the GPU has not passed it yet.
    pub fn elapsed(&mut self, from: usize, to: usize) -> Result<Duration, TorchError> {
        let mut ms = 0.0;
        // SAFETY: `self` owns the pointer, and the call writes one f64 to `ms`.
        let status = unsafe { sys::convoy_clock_between(self.raw, from, to, &raw mut ms) };
        sys::check(OPERATION, status)?;
        Ok(Duration::try_from_secs_f64(ms / 1e3).unwrap_or_default())
    }
}

impl Drop for GpuClock {
    fn drop(&mut self) {
        // SAFETY: the pointer came from `convoy_clock_new` and is freed once.
        unsafe { sys::convoy_clock_free(self.raw) };
    }
}
