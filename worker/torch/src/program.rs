//! A network as a list of ATen calls, which libtorch's dispatcher makes as it does for PyTorch: with the same bits, seen by autograd.
#![expect(
    unsafe_code,
    reason = "FFI: tensors, texts and values cross as pointers"
)]

use std::ffi::{CString, c_char};
use std::ops::Range;
use std::ptr;

use convoy_network::{MAX_FIELDS, Value};
use tch::Tensor;

use crate::{TorchError, sys};

/// What follows BatchNorm in the call `convoy::norm`, by the numbers of `shim/normalise_kernels.h`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names say it")]
pub enum Activation {
    None = 0,
    Relu = 1,
    Silu = 2,
}

/// Images or outputs, and named inputs or targets.
const MOST_GIVEN: usize = 1 + MAX_FIELDS;

const OPERATION: &str = "run a network's calls";

/// A tensor that a call returned, or saved for backward.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceEvent {
    /// Index of the call.
    pub call: usize,
    /// Whether it saved the tensor.
    pub is_saved: bool,
    /// Numbers the memory that the run made, from 0; views have that of their base.
    pub storage: usize,
    /// Of that memory.
    pub bytes: u64,
}

/// The calls. Places are numbered: first those of the inputs, then one for what each call makes.
pub struct Program {
    raw: *mut sys::Program,
    inputs: usize,
    calls: usize,
}

// SAFETY: the pointer is this value's own, the tensors behind it may go from thread to thread, and a value is used by one at a time, as
// it is not `Sync`.
unsafe impl Send for Program {}

impl Program {
    /// One without calls, with so many inputs.
    ///
    /// # Errors
    /// If there is no memory.
    pub fn new(inputs: usize) -> Result<Self, TorchError> {
        let mut raw = ptr::null_mut();
        // SAFETY: the call writes a pointer that is ours to free.
        let status = unsafe { sys::convoy_program_new(inputs, &raw mut raw) };
        sys::check(OPERATION, status)?;
        Ok(Self {
            raw,
            inputs,
            calls: 0,
        })
    }

    /// What an input is in every run; its memory is shared. Calls may write only to a buffer. They
    /// run on the device of the first such tensor that they read.
    ///
    /// # Errors
    /// If there is no such input.
    pub fn hold(
        &mut self,
        input: usize,
        tensor: &Tensor,
        is_buffer: bool,
    ) -> Result<(), TorchError> {
        let place = input.min(self.inputs);
        // SAFETY: the program is ours and the tensor lives through the call, which keeps a handle of its own.
        let status =
            unsafe { sys::convoy_program_hold(self.raw, place, sys::pointer(tensor), is_buffer) };
        sys::check(OPERATION, status)
    }

    /// Adds a call of an operator, `aten::add.Tensor` for example, with all that it takes. Nobody reads the places `done` after it.
    ///
    /// # Errors
    /// If libtorch has no such operator, or it takes other values.
    pub fn call(
        &mut self,
        operator: &str,
        values: &[Value],
        done: &[usize],
    ) -> Result<(), TorchError> {
        let refused = |message: String| TorchError {
            operation: OPERATION,
            message: format!("{operator}: {message}"),
        };
        let own = |text: &str| CString::new(text).map_err(|error| refused(error.to_string()));
        let places = self.inputs + self.calls;
        let mut is_made = true;
        for value in values {
            value.for_each_ref(&mut |place| is_made &= place < places);
        }
        if !is_made {
            return Err(refused("it takes what is made later".to_owned()));
        }
        let (name, overload) = operator.split_once('.').unwrap_or((operator, ""));
        let (name, overload) = (own(name)?, own(overload)?);
        let (mut flat, mut texts) = (Vec::new(), Vec::new());
        for value in values {
            flatten(value, &mut flat, &mut texts).map_err(refused)?;
        }
        // SAFETY: all pointers are of memory that lives through the call, with the lengths that are said; nothing of it is kept.
        let status = unsafe {
            sys::convoy_program_call(
                self.raw,
                name.as_ptr(),
                overload.as_ptr(),
                flat.as_ptr(),
                flat.len(),
                done.as_ptr(),
                done.len(),
            )
        };
        sys::check(OPERATION, status).map_err(|error| refused(error.message))?;
        self.calls += 1;
        Ok(())
    }

    /// Whether it draws random numbers, from libtorch's own generator.
    #[must_use]
    pub fn draws(&self) -> bool {
        // SAFETY: the program is ours.
        unsafe { sys::convoy_program_draws(self.raw) }
    }

    /// From now on these calls keep no activations: backward computes them again.
    ///
    /// # Errors
    /// If there are no such calls.
    pub fn recompute(&mut self, calls: Range<usize>) -> Result<(), TorchError> {
        // SAFETY: the program is ours, and checks the calls.
        let status = unsafe { sys::convoy_program_recompute(self.raw, calls.start, calls.end) };
        sys::check(OPERATION, status)
    }

    /// As [`Program::run`] of all calls, but nothing is kept for backward. Also returns what would be.
    ///
    /// # Errors
    /// As [`Program::run`].
    pub fn trace<'t>(
        &self,
        given: impl IntoIterator<Item = (usize, &'t Tensor)>,
        output: usize,
    ) -> Result<(Tensor, Vec<TraceEvent>), TorchError> {
        let mut rows = Tensor::new();
        let made = self.run_with(0..self.calls, given, output, rows.as_mut_ptr())?;
        let rows = Vec::<i64>::try_from(rows).map_err(|error| TorchError {
            operation: OPERATION,
            message: error.to_string(),
        })?;
        let event = |&[call, is_saved, storage, bytes]: &[i64; 4]| TraceEvent {
            call: call as usize,
            is_saved: is_saved != 0,
            storage: storage as usize,
            bytes: bytes.cast_unsigned(),
        };
        Ok((made, rows.as_chunks().0.iter().map(event).collect()))
    }

    /// Makes these calls, with what is `given` in its places, and returns what `output` holds then.
    ///
    /// # Errors
    /// If an operator refuses what it gets.
    ///
    /// # Panics
    /// If more is given than a checked network takes.
    pub fn run<'t>(
        &self,
        calls: Range<usize>,
        given: impl IntoIterator<Item = (usize, &'t Tensor)>,
        output: usize,
    ) -> Result<Tensor, TorchError> {
        self.run_with(calls, given, output, ptr::null_mut())
    }

    /// `events` is null, or a live tensor that nothing else uses.
    fn run_with<'t>(
        &self,
        calls: Range<usize>,
        given: impl IntoIterator<Item = (usize, &'t Tensor)>,
        output: usize,
        events: *mut torch_sys::C_tensor,
    ) -> Result<Tensor, TorchError> {
        let (mut places, mut tensors) = ([0; MOST_GIVEN], [ptr::null_mut(); MOST_GIVEN]);
        let mut count = 0;
        for (place, tensor) in given {
            (places[count], tensors[count]) = (place, sys::pointer(tensor));
            count += 1;
        }
        let mut out = ptr::null_mut();
        // SAFETY: the program is used by one thread at a time, and checks places and calls; the tensors live through the call, which
        // writes a handle of ours to `out`.
        let status = unsafe {
            sys::convoy_program_run(
                self.raw,
                calls.start,
                calls.end,
                places.as_ptr(),
                tensors.as_ptr(),
                count,
                output,
                events,
                &raw mut out,
            )
        };
        // SAFETY: `status` and `out` come from the call above.
        let made = unsafe { sys::made(OPERATION, status, out) }?;
        made.ok_or_else(|| TorchError {
            operation: OPERATION,
            message: "they made nothing".to_owned(),
        })
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        // SAFETY: made by `convoy_program_new`, freed once.
        unsafe { sys::convoy_program_free(self.raw) };
    }
}

/// As the shim reads it; `texts` owns what the values point to.
fn flatten(
    value: &Value,
    flat: &mut Vec<sys::Value>,
    texts: &mut Vec<CString>,
) -> Result<(), String> {
    let signed = |number: usize| i64::try_from(number).unwrap_or(i64::MAX);
    let (kind, integer, real, text) = match value {
        Value::None => (0, 0, 0.0, ptr::null::<c_char>()),
        Value::Bool(value) => (1, i64::from(*value), 0.0, ptr::null()),
        Value::Integer(value) => (2, *value, 0.0, ptr::null()),
        Value::Float(value) => (3, 0, *value, ptr::null()),
        Value::Text(value) => {
            let text = CString::new(value.as_str()).map_err(|error| error.to_string())?;
            // Where a string lies does not change with the list that owns it.
            let pointer = text.as_ptr();
            texts.push(text);
            (4, 0, 0.0, pointer)
        }
        Value::List(items) => (5, signed(items.len()), 0.0, ptr::null()),
        Value::Ref(place) => (6, signed(*place), 0.0, ptr::null()),
        Value::Device => (7, 0, 0.0, ptr::null()),
    };
    flat.push(sys::Value {
        kind,
        integer,
        real,
        text,
    });
    if let Value::List(items) = value {
        for item in items {
            flatten(item, flat, texts)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
