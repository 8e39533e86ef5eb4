//! Process faults for chaos testing: killing and pausing workers.

use convoy_common::ids::WorkerRef;
use convoy_process::{Child, PauseGuard, Signal, SignalError};

/// Why a worker could not be signalled.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProcessError {
    #[error("{0} is not running on this node")]
    NotHere(WorkerRef),
    #[error(transparent)]
    Signal(#[from] SignalError),
}

/// Sends a signal to the process of a worker.
pub(super) fn signal(
    worker: &WorkerRef,
    process: Option<&Child>,
    signal: Signal,
) -> Result<(), ProcessError> {
    let process = process.ok_or_else(|| ProcessError::NotHere(worker.clone()))?;
    match process.signal(signal)? {
        true => Ok(()),
        false => Err(ProcessError::NotHere(worker.clone())),
    }
}

/// Suspends a worker until all its [`PauseGuard`]s are dropped. If the agent dies, the kernel
/// kills the worker even while it is suspended.
pub(super) fn pause(
    worker: &WorkerRef,
    process: Option<&Child>,
) -> Result<PauseGuard, ProcessError> {
    let not_here = || ProcessError::NotHere(worker.clone());
    let process = process.ok_or_else(not_here)?;
    process.pause()?.ok_or_else(not_here)
}
