//! Processes that are killed, or stand still.

use convoy_common::ids::WorkerRef;
use convoy_process::{Child, PauseGuard, Signal, SignalError};

/// Why a process goes on.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProcessError {
    #[error("{0} does not run on this node")]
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

/// Makes a worker stand still until its last pause is dropped. One whose agent dies is killed by the kernel, also while it stands still.
pub(super) fn pause(
    worker: &WorkerRef,
    process: Option<&Child>,
) -> Result<PauseGuard, ProcessError> {
    let not_here = || ProcessError::NotHere(worker.clone());
    let process = process.ok_or_else(not_here)?;
    process.pause()?.ok_or_else(not_here)
}
