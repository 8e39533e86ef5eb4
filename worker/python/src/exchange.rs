//! Runs the all-reduces that a script *with ranks* (one that uses `torch.distributed`) requests
//! during a step.
//!
//! Their number and sizes are not known in advance. So each operation, sum or maximum, has one
//! [`Slot`], which holds the tensor that Python has submitted.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use convoy_collective::{HostBuffer, ReduceOp};
use convoy_engine::SharedReduction;
use convoy_step::reduce::ReduceError;
use pyo3::prelude::*;

use crate::link::{Link, group_broken};
use crate::slot::Slot;
use crate::tensor::TensorBuffer;

/// `SUM`, `MAX` and `CONFIRMATION` are indexes into [`Slots::reductions`].
const SUM: usize = 0;
const MAX: usize = 1;
const CONFIRMATION: usize = 2;

#[derive(Clone)]
pub(crate) struct Slots {
    sum: Arc<Slot>,
    max: Arc<Slot>,
    /// An extra reduction that validates the earlier ones; see `Collective::needs_confirmation`.
    confirmation: Arc<HostBuffer<i64>>,
}

/// The reductions of one step. Clones share their state, and any rank's thread may use them.
#[pyclass(frozen)]
#[derive(Clone)]
pub(crate) struct Exchange {
    link: Link,
    slots: Slots,
    /// The reducer's index for the first slot.
    first_index: usize,
    waited: Arc<Mutex<Duration>>,
}

impl Slots {
    pub(crate) fn new() -> Self {
        Self {
            sum: Arc::default(),
            max: Arc::default(),
            confirmation: Arc::new(HostBuffer::new(vec![0])),
        }
    }

    pub(crate) fn reductions(&self) -> [SharedReduction; 3] {
        [
            (Arc::clone(&self.sum) as _, ReduceOp::Sum),
            (Arc::clone(&self.max) as _, ReduceOp::Max),
            (Arc::clone(&self.confirmation) as _, ReduceOp::Sum),
        ]
    }
}

#[pymethods]
impl Exchange {
    /// Starts an all-reduce. Waits first if the previous one of its kind is not complete.
    fn submit(&self, py: Python<'_>, tensor: TensorBuffer, is_max: bool) -> PyResult<()> {
        let (slot, position) = if is_max {
            (&self.slots.max, MAX)
        } else {
            (&self.slots.sum, SUM)
        };
        if slot.is_filled() {
            self.wait(py)?;
        }
        slot.fill(Arc::new(tensor));
        let index = self.first_index + position;
        self.link.submit(index).map_err(group_broken)
    }

    fn wait(&self, py: Python<'_>) -> PyResult<()> {
        py.detach(|| self.finish()).map_err(group_broken)
    }

    /// Like `wait`, but also confirms that the results are valid.
    fn confirm(&self, py: Python<'_>) -> PyResult<()> {
        self.wait(py)?;
        if !self.link.needs_confirmation() {
            return Ok(());
        }
        let index = self.first_index + CONFIRMATION;
        self.link.submit(index).map_err(group_broken)?;
        self.wait(py)
    }

    fn check(&self) -> PyResult<()> {
        self.link.check()
    }
}

impl Exchange {
    pub(crate) fn new(link: Link, slots: Slots, first_index: usize) -> Self {
        Self {
            link,
            slots,
            first_index,
            waited: Arc::default(),
        }
    }

    /// Waits for all submitted reductions, even if one of them fails, and empties the slots.
    pub(crate) fn finish(&self) -> Result<(), ReduceError> {
        let start = Instant::now();
        let outcome = self.link.finish();
        *locked(&self.waited) += start.elapsed();
        self.slots.sum.clear();
        self.slots.max.clear();
        outcome
    }

    /// The time spent waiting for other workers.
    pub(crate) fn waited(&self) -> Duration {
        *locked(&self.waited)
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
