//! Accumulates gradients on a GPU, as floats or as the fixed-point integers of
//! [`FixedSums`](crate::FixedSums).
//!
//! Autograd would launch one addition per gradient. Here a hook collects the gradients instead, so
//! that many are added in a few calls. No method synchronizes with the device.
//!
//! The calls are libtorch's operators, which is the *plain path*, unless Convoy's own kernels are
//! switched on and the sums are integers.
#![expect(unsafe_code, reason = "FFI: tensors and lists cross as pointers")]

mod kernel_sums;
mod trial;

use std::fmt;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};

use convoy_kernels::gpu::SumKernels;
use tch::{Device, Tensor};

use crate::sys::{self, pointer};
use crate::{FlatBuffer, TorchError};
use kernel_sums::KernelSums;

pub use trial::{SumTimes, TrialError, try_gpu_sums};

const OPERATION: &str = "sum gradients on a GPU";

/// Intercepts and sums parameter gradients. Dropping it restores autograd's own accumulation.
pub struct DeviceSums {
    /// The gradient hooks write to the state without taking this lock. So while a backward pass
    /// runs, only its thread may call methods.
    state: Mutex<State>,
    parameter_count: usize,
    has_integers: bool,
}

struct State {
    raw: *mut sys::DeviceSums,
    /// The parameters of each [`DeviceSums::add`] that measured *magnitudes*: the largest absolute
    /// value of each gradient.
    measured: Vec<Range<usize>>,
    /// `None` on the plain path.
    kernel_sums: Option<KernelSums>,
}

// SAFETY: this value owns the pointer, which is only used under the lock.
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
    /// Sums the gradients of `parameters` into `views`, which are views of `floats` on one device.
    /// If `integers` (i32, same layout) is given, it holds the sums, and `floats` is scratch memory
    /// until [`DeviceSums::to_floats`]. The padding between views must be 0, and stays 0.
    ///
    /// # Errors
    /// If a parameter does not require a gradient, or its view does not match it.
    ///
    /// # Panics
    /// If `views` and `parameters` differ in length.
    pub fn attach(
        parameters: &[Tensor],
        views: &[Tensor],
        floats: &FlatBuffer,
        integers: Option<&FlatBuffer>,
    ) -> Result<Self, TorchError> {
        let kernels = match (integers, views.first().map(Tensor::device)) {
            (Some(_), Some(Device::Cuda(ordinal))) => {
                SumKernels::load_if_switched_on(ordinal).map_err(kernel_sums::error)?
            }
            _ => None,
        };
        Self::attach_with(parameters, views, floats, integers, kernels)
    }

    fn attach_with<'a>(
        parameters: &[Tensor],
        views: &[Tensor],
        floats: &'a FlatBuffer,
        integers: Option<&'a FlatBuffer>,
        kernels: Option<SumKernels>,
    ) -> Result<Self, TorchError> {
        assert_eq!(parameters.len(), views.len(), "one view per parameter");

        let (parameter_ptrs, view_ptrs) = (sys::pointers(parameters), sys::pointers(views));
        // A flat buffer has one tensor per device. Find the one on the device of `views`.
        let piece = |memory: &'a FlatBuffer| {
            let is_on_same_device =
                |piece: &&Tensor| views.iter().all(|view| view.device() == piece.device());
            memory
                .tensors()
                .find(is_on_same_device)
                .ok_or_else(|| TorchError {
                    operation: OPERATION,
                    message: "the gradients are not all on the same device".to_owned(),
                })
        };
        let floats = piece(floats)?;
        let integers = integers.map(piece).transpose()?;
        let mut raw = std::ptr::null_mut();
        // SAFETY: both lists have `parameter_ptrs.len()` tensors; all tensors outlive the call,
        // which copies their handles.
        let status = unsafe {
            sys::convoy_device_sums_new(
                parameter_ptrs.as_ptr(),
                view_ptrs.as_ptr(),
                parameter_ptrs.len(),
                pointer(floats),
                integers.map_or(std::ptr::null_mut(), pointer),
                &raw mut raw,
            )
        };
        sys::check(OPERATION, status)?;
        let kernel_sums = kernels
            .zip(integers)
            .map(|(kernels, integers)| KernelSums::new(kernels, views, floats, integers));
        let state = State {
            raw,
            measured: Vec::new(),
            kernel_sums,
        };
        Ok(Self {
            state: Mutex::new(state),
            parameter_count: parameters.len(),
            has_integers: integers.is_some(),
        })
    }

    /// Resets the sums. Float sums take no exponents. Integer sums take one per parameter, as in
    /// [`FixedSums::begin`](crate::FixedSums::begin), but nothing is clamped: a sum is valid only
    /// if the magnitudes show that its terms were small enough.
    ///
    /// # Panics
    /// If the number of exponents is wrong.
    pub fn begin(&self, exponents: &[i32]) {
        let (expected, exponents_ptr) = match self.has_integers {
            true => (self.parameter_count, exponents.as_ptr()),
            false => (0, std::ptr::null()),
        };
        assert_eq!(exponents.len(), expected, "exponents of parameters");
        let mut state = self.state();
        state.measured.clear();
        // SAFETY: null, or as many exponents as parameters, checked above.
        unsafe { sys::convoy_device_sums_begin(state.raw, exponents_ptr) };
        if let Some(kernel_sums) = &mut state.kernel_sums {
            kernel_sums.begin(exponents);
        }
    }

    /// Adds these parameters' gradients from the latest backward pass; a missing gradient counts
    /// as 0. Integer mode measures the magnitude of every gradient; float mode measures only the
    /// sum after the last pass.
    ///
    /// # Errors
    /// If libtorch fails, or only some of the parameters have a sum already.
    ///
    /// # Panics
    /// If `parameters` is out of bounds.
    pub fn add(&self, parameters: Range<usize>, is_last: bool) -> Result<(), TorchError> {
        if self.is_empty(&parameters) {
            return Ok(());
        }
        let measures_floats = is_last && !self.has_integers;
        let state = &mut *self.state();
        if let Some(kernel_sums) = &mut state.kernel_sums {
            let take = |index| {
                let mut out = std::ptr::null_mut();
                // SAFETY: we own the pointer; the call writes an owned handle to `out` or leaves it
                // null.
                unsafe {
                    let status = sys::convoy_device_sums_take(state.raw, index, &raw mut out);
                    sys::take_tensor(OPERATION, status, out)
                }
            };
            let gradients: Result<Vec<_>, _> = parameters.clone().map(take).collect();
            return kernel_sums.add(parameters, &gradients?);
        }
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

    /// Takes the magnitudes measured since [`DeviceSums::begin`], if any.
    ///
    /// # Errors
    /// If libtorch fails.
    pub fn magnitudes(&self) -> Result<Option<Magnitudes>, TorchError> {
        let (mut state, mut out) = (self.state(), std::ptr::null_mut());
        if let Some(kernel_sums) = &state.kernel_sums {
            let all = 0..self.parameter_count;
            let parameters = vec![all];
            let values = kernel_sums.magnitudes();
            return Ok(values.map(|values| Magnitudes { values, parameters }));
        }
        // SAFETY: we own the pointer; the call writes an owned handle to `out` or leaves it null.
        let values = unsafe {
            let status = sys::convoy_device_sums_magnitudes(state.raw, &raw mut out);
            sys::take_tensor(OPERATION, status, out)
        }?;
        let parameters = std::mem::take(&mut state.measured);
        Ok(values.map(|values| Magnitudes { values, parameters }))
    }

    /// Converts these parameters' integer sums like
    /// [`FixedSums::to_floats`](crate::FixedSums::to_floats) and writes them to their views. Does
    /// nothing for float sums.
    ///
    /// # Errors
    /// If libtorch fails.
    ///
    /// # Panics
    /// If `parameters` is out of bounds.
    pub fn to_floats(&self, parameters: Range<usize>) -> Result<(), TorchError> {
        if self.is_empty(&parameters) || !self.has_integers {
            return Ok(());
        }
        let state = self.state();
        if let Some(kernel_sums) = &state.kernel_sums {
            return kernel_sums.to_floats(parameters);
        }
        // SAFETY: the parameters exist, checked above.
        let status = unsafe {
            sys::convoy_device_sums_to_floats(state.raw, parameters.start, parameters.end)
        };
        sys::check("convert sums to gradients", status)
    }

    /// Whether `parameters` is empty. Also asserts that it is in bounds, which the C++ shim relies
    /// on.
    fn is_empty(&self, parameters: &Range<usize>) -> bool {
        let count = self.parameter_count;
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
        write!(f, "DeviceSums of {} parameters", self.parameter_count)
    }
}

#[cfg(test)]
mod tests;
