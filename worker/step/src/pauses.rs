//! Measures this process's pauses, from which the leading coordinator learns the job's timeouts
//! (see [`convoy_common::hangs`]). The meter is process-wide, so that an engine can say what it is
//! working on from any depth and thread.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::Instant;

use convoy_common::hangs::{PauseMeter, Pauses, Work};
use convoy_common::spec::ElasticSpec;

struct Shared {
    origin: Instant,
    /// The process that first used the meter. Its forks may inherit the lock in a held state.
    pid: u32,
    meter: Mutex<PauseMeter>,
}

static SHARED: LazyLock<Shared> = LazyLock::new(|| Shared {
    origin: Instant::now(),
    pid: std::process::id(),
    meter: Mutex::default(),
});

/// When the current wait for a batch began, or [`NOT_WAITING`].
static BATCH_WAIT_SINCE_MS: AtomicU64 = AtomicU64::new(NOT_WAITING);
const NOT_WAITING: u64 = u64::MAX;

fn now_ms() -> u64 {
    u64::try_from(SHARED.origin.elapsed().as_millis()).unwrap_or(u64::MAX)
}

fn with_meter<T>(action: impl FnOnce(&mut PauseMeter, u64) -> T) -> T {
    let mut meter = SHARED.meter.lock().unwrap_or_else(PoisonError::into_inner);
    action(&mut meter, now_ms())
}

/// A step or evaluation in progress. Dropping it counts it as interrupted.
pub struct Task(());

impl Task {
    #[must_use]
    pub fn start(work: Work) -> Self {
        set_work(work);
        Self(())
    }

    pub fn complete(self) {
        with_meter(PauseMeter::complete_task);
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        with_meter(PauseMeter::abandon_task);
    }
}

/// The current work, and the pauses so far.
#[must_use]
pub fn current() -> (Work, Pauses) {
    with_meter(|meter, _| (meter.work(), meter.pauses()))
}

/// See [`PauseMeter::is_overdue`].
#[must_use]
pub fn is_overdue(elastic: &ElasticSpec) -> bool {
    with_meter(|meter, now_ms| meter.is_overdue(elastic, now_ms))
}

pub fn record_progress() {
    with_meter(PauseMeter::record_progress);
}

/// See [`PauseMeter::discard_pause`].
pub fn discard_pause() {
    with_meter(PauseMeter::discard_pause);
}

/// Counts the rest of the current task as `work`. Returns the previous work.
pub fn set_work(work: Work) -> Work {
    with_meter(|meter, now_ms| meter.set_work(work, now_ms))
}

/// Runs `action`, which may be much slower than its task, under the job's full step timeout.
pub fn with_full_timeout<T>(action: impl FnOnce() -> T) -> T {
    let previous = set_work(Work::Other);
    let result = action();
    set_work(previous);
    result
}

/// Unlike the other functions, this may be called in a forked loader, where it does nothing.
pub fn set_compiling(is_compiling: bool) {
    if SHARED.pid == std::process::id() {
        with_meter(|meter, now_ms| meter.set_compiling(is_compiling, now_ms));
    }
}

/// Records that a wait for a script's batch begins or ends.
pub fn set_waiting_for_batch(is_waiting: bool) {
    let since_ms = if is_waiting { now_ms() } else { NOT_WAITING };
    BATCH_WAIT_SINCE_MS.store(since_ms, Ordering::Relaxed);
}

/// How long the current wait for a script's batch has lasted, if there is one.
#[must_use]
pub fn batch_wait_ms() -> Option<u64> {
    now_ms().checked_sub(BATCH_WAIT_SINCE_MS.load(Ordering::Relaxed))
}
