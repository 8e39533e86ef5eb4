//! Accumulates gradients as fixed-point integers, so that the sum does not depend on the order of
//! addition.
//!
//! A hook intercepts each gradient before it becomes a `.grad`. One pass over memory converts it to
//! integers, adds them to the running sums and finds its largest magnitude. Results are bitwise
//! equal for every instruction set and thread count.
#![expect(unsafe_code, reason = "FFI: tensors and lists cross as pointers")]

use std::{fmt, slice};

use convoy_kernels::cpu::{self, Rounding};
use tch::Tensor;

use crate::gradient::describe_tensor;
use crate::region::LentCount;
use crate::sys::{self};
use crate::{FlatBuffer, TorchError};

const PREPARE: &str = "prepare sums of gradients";

/// Intercepts parameter gradients and sums them in a flat buffer, as integers until
/// [`FixedSums::to_floats`]. Dropping it restores autograd's own accumulation.
pub struct FixedSums {
    raw: *mut sys::FixedSums,
    parameter_count: usize,
    /// How many regions of the buffer are lent to the communication thread.
    lent: LentCount,
}

// SAFETY: this value owns the pointer. The backward pass uses the pointee on the thread that runs
// the pass. Every other use is exclusive or read-only, and the owner runs no backward pass
// meanwhile.
unsafe impl Send for FixedSums {}

impl FixedSums {
    /// Redirects the gradients of `parameters` to `views`, which are views of `memory` with the
    /// parameters' shapes and any dense strides. `.grad` is not touched.
    ///
    /// # Errors
    /// If a parameter does not require a gradient, or its view is not f32 with the same shape.
    pub fn attach(
        parameters: &[Tensor],
        views: &[Tensor],
        memory: &FlatBuffer,
    ) -> Result<Self, TorchError> {
        let error = |message| TorchError {
            operation: PREPARE,
            message,
        };
        if parameters.len() != views.len() {
            let message = format!(
                "expected one gradient view per parameter (got {} parameters, {} views)",
                parameters.len(),
                views.len()
            );
            return Err(error(message));
        }
        let is_compatible = |(parameter, view): &(&Tensor, &Tensor)| {
            parameter.size() == view.size() && parameter.kind() == view.kind()
        };
        let mut pairs = parameters.iter().zip(views);
        if let Some((parameter, view)) = pairs.find(|pair| !is_compatible(pair)) {
            let (parameter, view) = (describe_tensor(parameter), describe_tensor(view));
            return Err(error(format!(
                "a parameter is {parameter}, but its gradient view is {view}"
            )));
        }

        let (parameter_ptrs, view_ptrs) = (sys::pointers(parameters), sys::pointers(views));
        let mut raw = std::ptr::null_mut();
        // SAFETY: both lists have `parameter_ptrs.len()` tensors that outlive the call; the shim
        // copies their handles.
        let status = unsafe {
            sys::convoy_fixed_sums_new(
                parameter_ptrs.as_ptr(),
                view_ptrs.as_ptr(),
                parameter_ptrs.len(),
                sys::SumLoops { add, to_floats },
                &raw mut raw,
            )
        };
        sys::check(PREPARE, status)?;
        Ok(Self {
            raw,
            parameter_count: parameters.len(),
            lent: memory.lent(),
        })
    }

    /// Resets the sums. Each later gradient value is multiplied by `2^exponent` (one exponent per
    /// parameter, -126 to 126), clamped to `-limit..=limit` and rounded with ties to even. `limit`
    /// must be an integer small enough for the total to fit an i32.
    ///
    /// # Panics
    /// If there is not one exponent per parameter, or a region of the buffer is lent.
    pub fn begin(&mut self, exponents: &[i32], limit: f32) {
        self.assert_ready(exponents.len());
        // SAFETY: there is one exponent per parameter, checked above.
        unsafe { sys::convoy_fixed_sums_begin(self.raw, exponents.as_ptr(), limit) };
    }

    /// Finishes accumulation by zeroing the sums of parameters that received no gradient.
    pub fn complete(&mut self) {
        // SAFETY: we own `raw`. The sums of parameters without a gradient are not lent yet, because
        // their bucket is still waiting for that gradient.
        unsafe { sys::convoy_fixed_sums_complete(self.raw) };
    }

    /// Writes each parameter's largest gradient magnitude since [`FixedSums::begin`] to `out`, as
    /// the bits of an f32. These can be compared as integers; non-finite values sort above all
    /// finite ones.
    ///
    /// # Panics
    /// If `out` does not have one element per parameter.
    pub fn magnitudes(&self, out: &mut [i32]) {
        assert_eq!(out.len(), self.parameter_count, "magnitudes of parameters");
        // SAFETY: `out` has one element per parameter, checked above.
        unsafe { sys::convoy_fixed_sums_magnitudes(self.raw, out.as_mut_ptr()) };
    }

    /// Converts the sums to float gradients in place: the nearest f32 (ties to even) times
    /// `2^-exponent`.
    ///
    /// # Errors
    /// If libtorch fails.
    ///
    /// # Panics
    /// If a region of the buffer is lent.
    pub fn to_floats(&mut self) -> Result<(), TorchError> {
        self.assert_ready(self.parameter_count);
        // SAFETY: `raw` is ours, and no other thread uses the memory, checked above.
        let status = unsafe { sys::convoy_fixed_sums_to_floats(self.raw) };
        sys::check("convert sums to gradients", status)
    }

    fn assert_ready(&self, exponent_count: usize) {
        assert_eq!(
            exponent_count, self.parameter_count,
            "exponents of parameters"
        );
        self.lent.assert_none();
    }
}

impl Drop for FixedSums {
    fn drop(&mut self) {
        // SAFETY: the pointer came from `convoy_fixed_sums_new` and is freed once; it removes its
        // hooks first.
        unsafe { sys::convoy_fixed_sums_free(self.raw) };
    }
}

impl fmt::Debug for FixedSums {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FixedSums of {} parameters", self.parameter_count)
    }
}

/// # Safety
/// Both pointers must be valid for `count` values, which no other thread writes. Nor may one read
/// the sums.
unsafe extern "C" fn add(
    values: *const f32,
    sums: *mut i32,
    count: usize,
    scale: f32,
    limit: f32,
    is_first: bool,
) -> u32 {
    // SAFETY: upheld by the shim, which gives each thread its own range.
    let values = unsafe { slice::from_raw_parts(values, count) };
    // SAFETY: as above.
    let sums = unsafe { slice::from_raw_parts_mut(sums, count) };
    cpu::add_gradient(values, sums, Some(Rounding { scale, limit }), is_first).to_bits()
}

/// # Safety
/// As for [`add`].
unsafe extern "C" fn to_floats(sums: *mut i32, count: usize, factor: f32) {
    // SAFETY: upheld by the shim, which gives each thread its own range.
    cpu::to_floats(unsafe { slice::from_raw_parts_mut(sums, count) }, factor);
}

#[cfg(test)]
mod tests;
