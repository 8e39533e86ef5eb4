//! `Link` lets Python's backward pass start the all-reduces of a step as gradients become ready,
//! and lets Rust wait for them afterwards.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use convoy_step::reduce::{ReduceError, ReduceTag, Reducer};
use pyo3::exceptions::PyBaseException;
use pyo3::prelude::*;

pyo3::create_exception!(
    convoy_native,
    GroupBroken,
    PyBaseException,
    "Ends a backward pass whose group has failed."
);

/// Tracks the all-reduces of one attempt at a step. Clones share their state, and autograd may use
/// them from any thread.
#[pyclass(frozen)]
#[derive(Clone)]
pub(crate) struct Link {
    reducer: Arc<dyn Reducer>,
    tag: ReduceTag,
    pending: Arc<Mutex<Vec<usize>>>,
}

#[pymethods]
impl Link {
    /// Raises `GroupBroken` if the group of workers has failed.
    pub(crate) fn check(&self) -> PyResult<()> {
        self.reducer.check().map_err(group_broken)
    }

    #[pyo3(name = "submit")]
    fn submit_from_python(&self, index: usize) -> PyResult<()> {
        self.submit(index).map_err(group_broken)
    }
}

impl Link {
    pub(crate) fn new(reducer: Arc<dyn Reducer>, tag: ReduceTag) -> Self {
        Self {
            reducer,
            tag,
            pending: Arc::default(),
        }
    }

    /// Starts the reduction with this index. Its buffer must not be used until [`Link::finish`].
    pub(crate) fn submit(&self, index: usize) -> Result<(), ReduceError> {
        self.reducer.submit(index, self.tag)?;
        self.pending().push(index);
        Ok(())
    }

    /// Waits for all submitted reductions, even if one of them fails.
    pub(crate) fn finish(&self) -> Result<(), ReduceError> {
        let mut outcome = Ok(());
        for index in self.pending().drain(..) {
            outcome = outcome.and(self.reducer.wait(index));
        }
        outcome
    }

    /// See [`Reducer::wait_on_gpu`].
    pub(crate) fn wait_on_gpu(&self) -> Result<(), ReduceError> {
        self.reducer.wait_on_gpu()
    }

    /// See [`Reducer::gpu_stall_time`].
    pub(crate) fn gpu_stall_time(&self) -> Duration {
        self.reducer.gpu_stall_time()
    }

    /// See [`Reducer::needs_confirmation`].
    pub(crate) fn needs_confirmation(&self) -> bool {
        self.reducer.needs_confirmation()
    }

    fn pending(&self) -> MutexGuard<'_, Vec<usize>> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(crate) fn group_broken(error: ReduceError) -> PyErr {
    GroupBroken::new_err(error.0)
}
