//! Sums of gradients on a GPU: as floats, or as the integers of [`FixedSums`](crate::FixedSums).
//!
//! Autograd would add each gradient with a call of its own. Here a hook keeps them, and the
//! gradients of many parameters are added in a few calls. Nothing waits for the device.
#![expect(unsafe_code, reason = "FFI: tensors and lists cross as pointers")]

use std::fmt;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tch::Tensor;
use torch_sys::C_tensor;

use crate::sys::{self, pointer};
use crate::{FlatBuffer, TorchError};

const OPERATION: &str = "sum gradients on a GPU";

/// Takes the gradients of parameters from backward. Dropping it gives them back to autograd.
pub struct DeviceSums {
    /// Backward adds on a thread of its own. Its hooks write without the lock, so other threads
    /// must not call anything here while it runs.
    state: Mutex<State>,
    parameters: usize,
    has_integers: bool,
}

struct State {
    raw: *mut sys::DeviceSums,
    /// The parameters of each addition that was measured.
    measured: Vec<Range<usize>>,
}

// SAFETY: the pointer is this value's own, and used under its lock.
unsafe impl Send for State {}

/// Largest absolute values, still on the device.
#[derive(Debug)]
pub struct Magnitudes {
    /// One f32 for each index in `parameters`, in their order.
    pub values: Tensor,
    /// A parameter occurs once for each time that it was measured.
    pub parameters: Vec<Range<usize>>,
}

impl DeviceSums {
    /// Sums the gradients of `parameters` in `places`, their views of `floats` on one device. With `integers`, i32
    /// in the same layout, the sums are kept there, and `floats` is scratch memory until
    /// [`DeviceSums::to_floats`]. What lies between the places must be 0, and stays so.
    ///
    /// # Errors
    /// If a tensor takes no gradient, or its place does not fit it.
    ///
    /// # Panics
    /// If there are not as many places as parameters: an error of the caller.
    pub fn attach(
        parameters: &[Tensor],
        places: &[Tensor],
        floats: &FlatBuffer,
        integers: Option<&FlatBuffer>,
    ) -> Result<Self, TorchError> {
        assert_eq!(parameters.len(), places.len(), "places of parameters");
        let list = |tensors: &[Tensor]| tensors.iter().map(pointer).collect::<Vec<*mut C_tensor>>();
        let (own, at) = (list(parameters), list(places));
        let piece = |memory: &FlatBuffer| {
            let is_theirs =
                |piece: &&Tensor| places.iter().all(|place| place.device() == piece.device());
            memory
                .tensors()
                .find(is_theirs)
                .map(pointer)
                .ok_or_else(|| TorchError {
                    operation: OPERATION,
                    message: "the gradients don't lie on one device".to_owned(),
                })
        };
        let (has_integers, floats) = (integers.is_some(), piece(floats)?);
        let integers = integers.map_or(Ok(std::ptr::null_mut()), piece)?;
        let mut raw = std::ptr::null_mut();
        // SAFETY: both lists have `own.len()` tensors; all tensors live through the call, which
        // copies their handles.
        let status = unsafe {
            sys::convoy_device_sums_new(
                own.as_ptr(),
                at.as_ptr(),
                own.len(),
                floats,
                integers,
                &raw mut raw,
            )
        };
        sys::check(OPERATION, status)?;
        let measured = Vec::new();
        Ok(Self {
            state: Mutex::new(State { raw, measured }),
            parameters: parameters.len(),
            has_integers,
        })
    }

    /// Sums begin anew. Integers need an exponent for each parameter, as in
    /// [`FixedSums::begin`](crate::FixedSums::begin), but nothing is clamped: a sum is valid only if
    /// the magnitudes show that its parts were small enough. Floats need none.
    ///
    /// # Panics
    /// If the number of exponents is wrong: an error of the caller.
    pub fn begin(&self, exponents: &[i32]) {
        let (expected, first) = match self.has_integers {
            true => (self.parameters, exponents.as_ptr()),
            false => (0, std::ptr::null()),
        };
        assert_eq!(exponents.len(), expected, "exponents of parameters");
        let mut state = self.state();
        state.measured.clear();
        // SAFETY: null, or as many exponents as parameters, checked above.
        unsafe { sys::convoy_device_sums_begin(state.raw, first) };
    }

    /// Adds the gradients that the latest backward pass gave these parameters; a missing one counts
    /// as 0. For integers each gradient is measured, for floats the sum after the last pass.
    ///
    /// # Errors
    /// If libtorch fails, or only some of the parameters have a sum already.
    ///
    /// # Panics
    /// If there are no such parameters: an error of the caller.
    pub fn add(&self, parameters: Range<usize>, is_last: bool) -> Result<(), TorchError> {
        if self.is_empty(&parameters) {
            return Ok(());
        }
        let measures_floats = is_last && !self.has_integers;
        let mut state = self.state();
        // SAFETY: the parameters exist, checked above.
        let status = unsafe {
            sys::convoy_device_sums_add(
                state.raw,
                parameters.start,
                parameters.end,
                measures_floats,
            )
        };
        if self.has_integers || measures_floats {
            state.measured.push(parameters);
        }
        sys::check(OPERATION, status)
    }

    /// Takes what was measured since the sums began, if anything was.
    ///
    /// # Errors
    /// If libtorch fails.
    pub fn magnitudes(&self) -> Result<Option<Magnitudes>, TorchError> {
        let (mut state, mut out) = (self.state(), std::ptr::null_mut());
        // SAFETY: the pointer is ours; the call writes a handle of ours to `out`, or nothing.
        let values = unsafe {
            let status = sys::convoy_device_sums_magnitudes(state.raw, &raw mut out);
            sys::made(OPERATION, status, out)
        }?;
        let parameters = std::mem::take(&mut state.measured);
        Ok(values.map(|values| Magnitudes { values, parameters }))
    }

    /// As [`FixedSums::to_floats`](crate::FixedSums::to_floats), into the places of these
    /// parameters. Sums of floats are there already.
    ///
    /// # Errors
    /// If libtorch fails.
    ///
    /// # Panics
    /// If there are no such parameters: an error of the caller.
    pub fn to_floats(&self, parameters: Range<usize>) -> Result<(), TorchError> {
        if self.is_empty(&parameters) || !self.has_integers {
            return Ok(());
        }
        let state = self.state();
        // SAFETY: the parameters exist, checked above.
        let status = unsafe {
            sys::convoy_device_sums_to_floats(state.raw, parameters.start, parameters.end)
        };
        sys::check("make gradients of sums", status)
    }

    fn is_empty(&self, parameters: &Range<usize>) -> bool {
        let count = self.parameters;
        assert!(parameters.end <= count, "{parameters:?} of {count}");
        parameters.is_empty()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for DeviceSums {
    fn drop(&mut self) {
        // SAFETY: the pointer came from `convoy_device_sums_new` and is freed once; it removes its
        // hooks first.
        unsafe { sys::convoy_device_sums_free(self.state().raw) };
    }
}

impl fmt::Debug for DeviceSums {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DeviceSums of {} parameters", self.parameters)
    }
}

#[cfg(test)]
mod tests;
