//! Runs a network as a list of ATen calls. They go through libtorch's dispatcher as in PyTorch, so
//! autograd records them and the results are bitwise equal to PyTorch's.
#![expect(
    unsafe_code,
    reason = "FFI: tensors, texts and values cross as pointers"
)]

use std::ffi::{CString, c_char};
use std::ops::Range;
use std::ptr;

use convoy_network::{MAX_FIELDS, Value};
use tch::Tensor;

use crate::to_i64;
use crate::{TorchError, sys};

/// The activation after BatchNorm in `convoy::norm`. The values match `shim/normalise_kernels.h`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activation {
    None = 0,
    Relu = 1,
    Silu = 2,
}

/// The most tensors that a run takes: the images and the named inputs or, for a loss or metric, the
/// network's outputs and the targets.
const MAX_RUN_INPUTS: usize = 1 + MAX_FIELDS;

const OPERATION: &str = "run the model's graph";

/// A tensor that a call returned, or saved for backward.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceEvent {
    /// Index of the call.
    pub call: usize,
    /// Whether the call saved the tensor for the backward pass.
    pub is_saved: bool,
    /// Identifies the storage among those allocated by the run, from 0. Views share the id of their
    /// base.
    pub storage: usize,
    /// The size of the storage.
    pub bytes: u64,
}

/// What [`Program::observe`] measured for one call. `output` and `gradient` are each `[root mean
/// square, largest absolute value]`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Observation {
    /// Index of the call.
    pub call: usize,
    /// `None` unless the call returns floats.
    pub output: Option<[f64; 2]>,
    pub gradient: Option<[f64; 2]>,
    /// Whether its backward pass returned a value that is not finite.
    pub has_bad_backward: bool,
}

/// A list of calls that refer to values by index: first the inputs, then the result of each call.
pub struct Program {
    raw: *mut sys::Program,
    input_count: usize,
    call_count: usize,
}

// SAFETY: this value owns the pointer, the tensors behind it may move between threads, and
// `Program` is not `Sync`, so only one thread uses it at a time.
unsafe impl Send for Program {}

impl Program {
    /// Creates an empty program with the given number of inputs.
    ///
    /// # Errors
    /// If allocation fails.
    pub fn new(input_count: usize) -> Result<Self, TorchError> {
        let mut raw = ptr::null_mut();
        // SAFETY: the call writes a pointer that is ours to free.
        let status = unsafe { sys::convoy_program_new(input_count, &raw mut raw) };
        sys::check(OPERATION, status)?;
        Ok(Self {
            raw,
            input_count,
            call_count: 0,
        })
    }

    /// Binds `tensor` to an input for all runs, sharing its memory. Calls may write to it only if
    /// `is_buffer`. Each call runs on the device of the first bound tensor that it reads.
    ///
    /// # Errors
    /// If there is no such input.
    pub fn bind(
        &mut self,
        input: usize,
        tensor: &Tensor,
        is_buffer: bool,
    ) -> Result<(), TorchError> {
        let value_index = input.min(self.input_count);
        // SAFETY: we own the program, and the tensor outlives the call, which keeps its own handle.
        let status = unsafe {
            sys::convoy_program_hold(self.raw, value_index, sys::pointer(tensor), is_buffer)
        };
        sys::check(OPERATION, status)
    }

    /// Appends a call of `operator`, such as `aten::add.Tensor`, with all of its arguments.
    /// `last_uses` lists the values that no later call reads.
    ///
    /// # Errors
    /// If libtorch has no such operator, or the arguments don't match it.
    pub fn push_call(
        &mut self,
        operator: &str,
        values: &[Value],
        last_uses: &[usize],
    ) -> Result<(), TorchError> {
        let call_error = |message: String| TorchError {
            operation: OPERATION,
            message: format!("{operator}: {message}"),
        };
        let to_c_string =
            |text: &str| CString::new(text).map_err(|error| call_error(error.to_string()));
        let value_count = self.input_count + self.call_count;
        let mut all_defined = true;
        for value in values {
            value.for_each_ref(&mut |value_index| all_defined &= value_index < value_count);
        }
        if !all_defined {
            return Err(call_error(
                "the operator reads a value that is computed later in the graph".to_owned(),
            ));
        }
        let (name, overload) = operator.split_once('.').unwrap_or((operator, ""));
        let (name, overload) = (to_c_string(name)?, to_c_string(overload)?);
        let (mut flat, mut strings) = (Vec::new(), Vec::new());
        for value in values {
            flatten(value, &mut flat, &mut strings).map_err(call_error)?;
        }
        // SAFETY: all pointers are valid for the given lengths during the call, which retains none
        // of them.
        let status = unsafe {
            sys::convoy_program_call(
                self.raw,
                name.as_ptr(),
                overload.as_ptr(),
                flat.as_ptr(),
                flat.len(),
                last_uses.as_ptr(),
                last_uses.len(),
            )
        };
        sys::check(OPERATION, status).map_err(|error| call_error(error.message))?;
        self.call_count += 1;
        Ok(())
    }

    /// Makes the profiler record the latest call inside a span named `label`.
    ///
    /// # Errors
    /// If there is no call yet.
    pub fn label_call(&mut self, label: &str) -> Result<(), TorchError> {
        // The profiler does not escape names in its JSON.
        let label = label.replace(|c: char| c.is_control() || c == '\\', " ");
        let label = CString::new(label.replace('"', "'")).unwrap_or_default();
        // SAFETY: we own the program, and the shim copies the text.
        let status = unsafe { sys::convoy_program_label(self.raw, label.as_ptr()) };
        sys::check(OPERATION, status)
    }

    /// Whether any call draws from libtorch's random generator.
    #[must_use]
    pub fn uses_rng(&self) -> bool {
        // SAFETY: the program is ours.
        unsafe { sys::convoy_program_draws(self.raw) }
    }

    /// Enables activation checkpointing for `calls`: they keep no activations, and the backward
    /// pass recomputes them.
    ///
    /// # Errors
    /// If `calls` is out of bounds.
    pub fn recompute(&mut self, calls: Range<usize>) -> Result<(), TorchError> {
        // SAFETY: we own the program, and the shim checks the range.
        let status = unsafe { sys::convoy_program_recompute(self.raw, calls.start, calls.end) };
        sys::check(OPERATION, status)
    }

    /// Makes runs keep the result at `value_index` for [`Program::take_kept`].
    pub fn keep(&mut self, value_index: usize) {
        // SAFETY: we own the program, and the shim only compares the index.
        unsafe { sys::convoy_program_keep(self.raw, value_index) };
    }

    /// The tensor that the latest run kept, without its gradient.
    ///
    /// # Errors
    /// If allocation fails.
    pub fn take_kept(&self) -> Result<Option<Tensor>, TorchError> {
        let mut out = ptr::null_mut();
        // SAFETY: one thread at a time uses the program. It writes an owned handle or nothing.
        let status = unsafe { sys::convoy_program_take_kept(self.raw, &raw mut out) };
        // SAFETY: `status` and `out` come from the call above.
        unsafe { sys::take_tensor(OPERATION, status, out) }
    }

    /// Measures the following runs and their backward passes, which slows them down severalfold.
    ///
    /// # Errors
    /// If allocation fails.
    pub fn observe(&self) -> Result<(), TorchError> {
        // SAFETY: one thread at a time uses the program.
        sys::check(OPERATION, unsafe { sys::convoy_program_observe(self.raw) })
    }

    /// Ends [`Program::observe`], and returns the measurements of the calls that ran.
    ///
    /// # Errors
    /// If allocation fails.
    pub fn take_observations(&self) -> Result<Vec<Observation>, TorchError> {
        let mut out = ptr::null_mut();
        // SAFETY: one thread at a time uses the program. The call writes an owned handle.
        let status = unsafe { sys::convoy_program_observations(self.raw, &raw mut out) };
        // SAFETY: `status` and `out` come from the call above.
        let rows = unsafe { sys::take_tensor(OPERATION, status, out) }?;
        let rows = rows.and_then(|rows| Vec::<f64>::try_from(rows).ok());
        // The shim returns six values per call (see `shim.h`), with -1 for a missing measurement.
        let size =
            |rms: f64, largest: f64| (largest.is_nan() || largest >= 0.0).then_some([rms, largest]);
        let observation = |(call, row): (usize, &[f64; 6])| {
            (row[0] > 0.0).then(|| Observation {
                call,
                output: size(row[1], row[2]),
                gradient: size(row[3], row[4]),
                has_bad_backward: row[5] > 0.0,
            })
        };
        let rows = rows.unwrap_or_default();
        let rows = rows.as_chunks().0.iter().enumerate();
        Ok(rows.filter_map(observation).collect())
    }

    /// Runs all calls like [`Program::run`], but saves nothing for the backward pass. Also returns
    /// a trace of the tensors that were produced or would have been saved.
    ///
    /// # Errors
    /// As [`Program::run`].
    pub fn trace<'t>(
        &self,
        inputs: impl IntoIterator<Item = (usize, &'t Tensor)>,
        output: usize,
    ) -> Result<(Tensor, Vec<TraceEvent>), TorchError> {
        let mut rows = Tensor::new();
        let result = self.run_with(0..self.call_count, inputs, output, rows.as_mut_ptr())?;
        let rows = Vec::<i64>::try_from(rows).map_err(|error| TorchError {
            operation: OPERATION,
            message: error.to_string(),
        })?;
        // The shim returns the trace as a flat tensor, with four integers per event.
        let event = |&[call, is_saved, storage, bytes]: &[i64; 4]| TraceEvent {
            call: call as usize,
            is_saved: is_saved != 0,
            storage: storage as usize,
            bytes: bytes.cast_unsigned(),
        };
        Ok((result, rows.as_chunks().0.iter().map(event).collect()))
    }

    /// Runs `calls` on `inputs`, given as `(value index, tensor)`, and returns the value at index
    /// `output`.
    ///
    /// # Errors
    /// If an operator rejects its arguments.
    ///
    /// # Panics
    /// If there are more inputs than a validated network can have.
    pub fn run<'t>(
        &self,
        calls: Range<usize>,
        inputs: impl IntoIterator<Item = (usize, &'t Tensor)>,
        output: usize,
    ) -> Result<Tensor, TorchError> {
        self.run_with(calls, inputs, output, ptr::null_mut())
    }

    /// `events` receives the trace. It must be a live tensor that nothing else uses, or null for no
    /// trace.
    fn run_with<'t>(
        &self,
        calls: Range<usize>,
        inputs: impl IntoIterator<Item = (usize, &'t Tensor)>,
        output: usize,
        events: *mut torch_sys::C_tensor,
    ) -> Result<Tensor, TorchError> {
        // The shim takes the inputs as two parallel lists. Fixed arrays avoid an allocation per
        // run.
        let (mut value_indexes, mut tensors) =
            ([0; MAX_RUN_INPUTS], [ptr::null_mut(); MAX_RUN_INPUTS]);
        let mut count = 0;
        for (value_index, tensor) in inputs {
            (value_indexes[count], tensors[count]) = (value_index, sys::pointer(tensor));
            count += 1;
        }
        let mut out = ptr::null_mut();
        // SAFETY: one thread at a time uses the program, and the shim checks value indexes and
        // calls. The tensors outlive the call, which writes an owned handle to `out`.
        let status = unsafe {
            sys::convoy_program_run(
                self.raw,
                calls.start,
                calls.end,
                value_indexes.as_ptr(),
                tensors.as_ptr(),
                count,
                output,
                events,
                &raw mut out,
            )
        };
        // SAFETY: `status` and `out` come from the call above.
        let result = unsafe { sys::take_tensor(OPERATION, status, out) }?;
        result.ok_or_else(|| TorchError {
            operation: OPERATION,
            message: "the graph returned no tensor".to_owned(),
        })
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        // SAFETY: made by `convoy_program_new`, freed once.
        unsafe { sys::convoy_program_free(self.raw) };
    }
}

/// Appends `value` to `flat` in the shim's format. `strings` owns the text that the entries point
/// to.
fn flatten(
    value: &Value,
    flat: &mut Vec<sys::Value>,
    strings: &mut Vec<CString>,
) -> Result<(), String> {
    // The numbers are the shim's type tags. A list is its length, followed by its items.
    let (kind, integer, real, text) = match value {
        Value::None => (0, 0, 0.0, ptr::null::<c_char>()),
        Value::Bool(value) => (1, i64::from(*value), 0.0, ptr::null()),
        Value::Integer(value) => (2, *value, 0.0, ptr::null()),
        Value::Float(value) => (3, 0, *value, ptr::null()),
        Value::Text(value) => {
            let text = CString::new(value.as_str()).map_err(|error| error.to_string())?;
            // Moving a `CString` into the list does not move its bytes.
            let pointer = text.as_ptr();
            strings.push(text);
            (4, 0, 0.0, pointer)
        }
        Value::List(items) => (5, to_i64(items.len()), 0.0, ptr::null()),
        Value::Ref(value_index) => (6, to_i64(*value_index), 0.0, ptr::null()),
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
            flatten(item, flat, strings)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
