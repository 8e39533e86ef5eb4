//! Process faults for chaos testing: killing, pausing and throttling workers.

use std::time::Duration;

use convoy_common::ids::WorkerRef;
use convoy_process::{Child, PauseGuard, Signal, SignalError};
use tokio::time::{MissedTickBehavior, interval, sleep_until};

/// A throttled worker is suspended once in each period. This is far below any timeout, and long
/// enough for timers with a resolution of a millisecond.
const THROTTLE_PERIOD: Duration = Duration::from_millis(50);

/// Why a worker could not be signalled.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProcessError {
    #[error("{0} is not running on this node")]
    NotHere(WorkerRef),
    #[error("{0} can't receive this fault: it is not running, or belongs to a command")]
    NotSubscribed(WorkerRef),
    #[error("{0} has no GPU")]
    NoGpu(WorkerRef),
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
/// kills the worker even while it is suspended, unless it was suspended before its `main` began.
pub(super) fn pause(
    worker: &WorkerRef,
    process: Option<&Child>,
) -> Result<PauseGuard, ProcessError> {
    let not_here = || ProcessError::NotHere(worker.clone());
    let process = process.ok_or_else(not_here)?;
    process.pause()?.ok_or_else(not_here)
}

/// Suspends the current `processes` for `percent` of the time, until this future is dropped.
pub(super) async fn throttle(percent: u32, processes: impl Fn() -> Vec<Child>) {
    let mut periods = interval(THROTTLE_PERIOD);
    periods.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        let start = periods.tick().await;
        // A process that has exited needs no throttling.
        let pause = |process: Child| process.pause().ok().flatten();
        let _pauses = Vec::from_iter(processes().into_iter().filter_map(pause));
        sleep_until(start + THROTTLE_PERIOD * percent / 100).await;
    }
}
