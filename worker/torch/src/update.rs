//! SGD and AdamW updates with libtorch's fused kernels, in one pass over the *flat buffers*: the
//! large allocations that hold all parameters, gradients and optimizer state.
#![expect(unsafe_code, reason = "FFI: tensors cross as pointers")]

use std::fmt;
use std::ops::Range;

use tch::Tensor;

use crate::region::{ElementType, LentCount};
use crate::sys;
use crate::{FlatBuffer, TorchError};

/// The hyperparameters of one update, named as in `torch.optim.SGD` (dampening 0).
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct SgdStep {
    pub learning_rate: f64,
    /// 0 disables momentum.
    pub momentum: f64,
    pub nesterov: bool,
    /// L2 penalty, added to the gradient.
    pub weight_decay: f64,
    /// Gradients are first divided by this, in place; 1 leaves them unchanged.
    pub gradient_divisor: f64,
}

/// The hyperparameters of one update, named as in `torch.optim.AdamW`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct AdamWStep {
    pub learning_rate: f64,
    /// Decay rates of the running means of gradients and of their squares.
    pub betas: [f64; 2],
    /// Added to the denominator.
    pub eps: f64,
    /// Decoupled decay: each parameter shrinks by this fraction times the learning rate.
    pub weight_decay: f64,
    /// The number of this update, from 1; determines the bias correction.
    pub count: u64,
    /// Gradients are first divided by this, in place; 1 leaves them unchanged.
    pub gradient_divisor: f64,
}

/// Ranges of the flat buffers that share hyperparameters, prepared once for libtorch's kernels, so
/// that an update allocates nothing here.
pub struct FusedUpdate {
    raw: *mut sys::Update,
    state_count: usize,
    /// For each buffer, the count of its regions that are lent to the communication thread. It must
    /// be 0 during an update.
    lent: Vec<LentCount>,
}

// SAFETY: this value owns the pointer, and every use of it requires `&mut self`.
unsafe impl Send for FusedUpdate {}

impl FusedUpdate {
    /// Prepares updates of `ranges` of `parameters` from the same ranges of `gradients`, with up to
    /// two zero-initialized optimizer `states`. All ranges must be on one device. Keeps the
    /// buffers' memory alive.
    ///
    /// # Errors
    /// If a buffer is not f32 with the length of `parameters`, a range is out of bounds, or there
    /// are no ranges or more than two states.
    pub fn new(
        parameters: &FlatBuffer,
        gradients: &FlatBuffer,
        states: &[&FlatBuffer],
        ranges: &[Range<usize>],
    ) -> Result<Self, TorchError> {
        let buffers: Vec<&FlatBuffer> = [parameters, gradients]
            .into_iter()
            .chain(states.iter().copied())
            .collect();
        check_layouts(&buffers, ranges)?;
        // libtorch's kernels don't check view lengths, so build all views from the same ranges.
        let views: Vec<Vec<Tensor>> = buffers
            .iter()
            .map(|buffer| {
                ranges
                    .iter()
                    .map(|range| buffer.slice(range.clone()))
                    .collect()
            })
            .collect();
        let lists = Vec::from_iter(views.iter().map(|list| sys::pointers(list)));
        // The lists are parameters, gradients and up to two states. An absent state is null.
        let list = |index: usize| lists.get(index).map_or(std::ptr::null(), Vec::as_ptr);
        let mut raw = std::ptr::null_mut();
        // SAFETY: each list has `ranges.len()` tensors that outlive the call; the shim copies their
        // handles.
        let status = unsafe {
            sys::convoy_update_new(
                list(0),
                list(1),
                list(2),
                list(3),
                ranges.len(),
                &raw mut raw,
            )
        };
        sys::check("prepare the fused update", status)?;
        Ok(Self {
            raw,
            state_count: states.len(),
            lent: buffers.iter().map(|buffer| buffer.lent()).collect(),
        })
    }

    /// Applies one `torch.optim.SGD` update. The state, if any, is the momentum buffer. It starts
    /// at zero, so after the first update it equals the gradient, as in PyTorch.
    ///
    /// # Errors
    /// If libtorch fails, or if there is momentum without a state or the other way round.
    ///
    /// # Panics
    /// If a region of any buffer is lent.
    pub fn sgd(&mut self, step: SgdStep) -> Result<(), TorchError> {
        self.check_ready("run the fused SGD update", usize::from(step.momentum > 0.0))?;
        // SAFETY: we own `raw`; `check_ready` ensured that no other thread uses the memory.
        let status = unsafe {
            sys::convoy_update_sgd(
                self.raw,
                step.learning_rate,
                step.momentum,
                step.nesterov,
                step.weight_decay,
                step.gradient_divisor,
            )
        };
        sys::check("run the fused SGD update", status)
    }

    /// One update of `torch.optim.AdamW`. The states are the running means of gradients and of
    /// their squares.
    ///
    /// # Errors
    /// If libtorch fails, or if there are not two states.
    ///
    /// # Panics
    /// If a region of any buffer is lent.
    pub fn adamw(&mut self, step: AdamWStep) -> Result<(), TorchError> {
        self.check_ready("run the fused AdamW update", 2)?;
        // SAFETY: we own `raw`; `check_ready` ensured that no other thread uses the memory.
        let status = unsafe {
            sys::convoy_update_adamw(
                self.raw,
                step.learning_rate,
                step.betas[0],
                step.betas[1],
                step.eps,
                step.weight_decay,
                step.count as f64,
                step.gradient_divisor,
            )
        };
        sys::check("run the fused AdamW update", status)
    }

    fn check_ready(&self, operation: &'static str, states: usize) -> Result<(), TorchError> {
        let lent: usize = self.lent.iter().map(LentCount::count).sum();
        assert!(lent == 0, "{lent} regions of flat buffers are lent");
        if states == self.state_count {
            return Ok(());
        }
        let message = format!(
            "wrong number of optimizer states per parameter: expected {states}, got {}",
            self.state_count
        );
        Err(TorchError { operation, message })
    }
}

impl Drop for FusedUpdate {
    fn drop(&mut self) {
        // SAFETY: the pointer came from `convoy_update_new` and is freed once.
        unsafe { sys::convoy_update_free(self.raw) };
    }
}

impl fmt::Debug for FusedUpdate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FusedUpdate({} states)", self.state_count)
    }
}

/// `buffers` is the parameters, the gradients, and then the optimizer states.
fn check_layouts(buffers: &[&FlatBuffer], ranges: &[Range<usize>]) -> Result<(), TorchError> {
    let error = |message: String| TorchError {
        operation: "prepare the fused update",
        message,
    };
    let elements = buffers[0].len();
    if let Some(other) = buffers
        .iter()
        .find(|b| !b.ranges().eq(buffers[0].ranges()) || b.dtype() != ElementType::F32)
    {
        return Err(error(format!(
            "the buffers must all be F32 and have the same layout (got {other:?} and {:?})",
            buffers[0]
        )));
    }
    if let Some(range) = ranges.iter().find(|r| r.start > r.end || r.end > elements) {
        return Err(error(format!(
            "range {range:?} is out of bounds for length {elements}"
        )));
    }
    if ranges.is_empty() || buffers.len() > 4 {
        let states = buffers.len() - 2;
        return Err(error(format!(
            "expected at least 1 range and at most 2 optimizer states (got {} and {states})",
            ranges.len()
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
