//! Runs the all-reduces that a script *with ranks* (one that uses `torch.distributed`) requests
//! during a step.
//!
//! Their number and sizes are not known in advance. So the reducer is given [`Slot`]s for sums and
//! for maxima, each of which holds a tensor that Python has submitted.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use convoy_collective::{HostBuffer, ReduceOp};
use convoy_engine::SharedReduction;
use convoy_step::reduce::ReduceError;
use pyo3::prelude::*;

use crate::link::{Link, group_broken};
use crate::slot::Slot;
use crate::tensor::TensorBuffer;

/// How many all-reduces may be in flight before the host waits. ResNet-152 with `SyncBatchNorm`
/// makes about 330 in a step.
const MAX_IN_FLIGHT: usize = 512;

/// The index of the confirmation in [`Slots::reductions`], which follows all pairs.
const CONFIRMATION: usize = 2 * MAX_IN_FLIGHT;

/// The buffers of one group's all-reduces.
#[derive(Clone)]
pub(crate) struct Slots {
    pairs: Arc<[SlotPair]>,
    /// An extra reduction that validates the earlier ones; see `Collective::needs_confirmation`.
    confirmation: Arc<HostBuffer<i64>>,
    /// Counts the groups that this worker has joined.
    group_number: u64,
}

#[derive(Default)]
struct SlotPair {
    sum: Arc<Slot>,
    max: Arc<Slot>,
}

/// The reductions of one step. Clones share their state, and any rank's thread may use them.
#[pyclass(frozen)]
#[derive(Clone)]
pub(crate) struct Exchange {
    link: Link,
    slots: Slots,
    /// The reducer's index for the first slot.
    first_index: usize,
    /// How long the GPU had been stalled before this step.
    stalled_before: Duration,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    submitted: usize,
    filled: Vec<Arc<Slot>>,
    /// The time for which the host has waited.
    waited: Duration,
}

impl Slots {
    pub(crate) fn new() -> Self {
        let pairs = std::iter::repeat_with(SlotPair::default).take(MAX_IN_FLIGHT);
        Self {
            pairs: pairs.collect(),
            confirmation: Arc::new(HostBuffer::new(vec![0])),
            group_number: 0,
        }
    }

    /// Call this for each new group.
    pub(crate) fn connect(&mut self) {
        self.group_number += 1;
    }

    pub(crate) fn reductions(&self) -> Vec<SharedReduction> {
        let mut reductions: Vec<SharedReduction> = Vec::new();
        for pair in self.pairs.iter() {
            reductions.push((Arc::clone(&pair.sum) as _, ReduceOp::Sum));
            reductions.push((Arc::clone(&pair.max) as _, ReduceOp::Max));
        }
        let confirmation = (Arc::clone(&self.confirmation) as _, ReduceOp::Sum);
        reductions.push(confirmation);
        reductions
    }

    /// The slot for the step's all-reduce with this number, and its index in [`Self::reductions`].
    /// The members compare the index, so it must not depend on when a member has waited.
    fn choose(&self, number: usize, is_max: bool) -> (&Arc<Slot>, usize) {
        let pair_index = number % MAX_IN_FLIGHT;
        let pair = &self.pairs[pair_index];
        let slot = if is_max { &pair.max } else { &pair.sum };
        (slot, 2 * pair_index + usize::from(is_max))
    }
}

#[pymethods]
impl Exchange {
    /// Starts an all-reduce. Waits first if its slot is still in use.
    fn submit(&self, py: Python<'_>, tensor: TensorBuffer, is_max: bool) -> PyResult<()> {
        let number = self.state().submitted;
        let (slot, index) = self.slots.choose(number, is_max);
        if slot.is_filled() {
            self.wait(py)?;
        }
        slot.fill(Arc::new(tensor));
        self.state().submitted += 1;
        self.state().filled.push(Arc::clone(slot));
        let index = self.first_index + index;
        self.link.submit(index).map_err(group_broken)
    }

    fn wait(&self, py: Python<'_>) -> PyResult<()> {
        py.detach(|| self.finish()).map_err(group_broken)
    }

    fn wait_on_gpu(&self, py: Python<'_>) -> PyResult<()> {
        py.detach(|| self.link.wait_on_gpu()).map_err(group_broken)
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

    fn group_number(&self) -> u64 {
        self.slots.group_number
    }
}

impl Exchange {
    pub(crate) fn new(link: Link, slots: Slots, first_index: usize) -> Self {
        Self {
            stalled_before: link.gpu_stall_time(),
            link,
            slots,
            first_index,
            state: Arc::default(),
        }
    }

    /// Waits for all submitted reductions, even if one of them fails, and empties the slots.
    pub(crate) fn finish(&self) -> Result<(), ReduceError> {
        let start = Instant::now();
        let outcome = self.link.finish();
        self.state().waited += start.elapsed();
        // Freeing a tensor may run Python code, so do it outside the lock.
        let filled = std::mem::take(&mut self.state().filled);
        for slot in filled {
            slot.clear();
        }
        outcome
    }

    /// The time for which the host or the GPU has waited for other workers.
    pub(crate) fn waited(&self) -> Duration {
        let stalled = self.link.gpu_stall_time();
        self.state().waited + stalled.saturating_sub(self.stalled_before)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
