//! Makes a child process exit when its parent dies, using `PR_SET_PDEATHSIG`.

use rustix::process::{Signal, getppid, set_parent_process_death_signal};

/// The process could not be tied to its parent and must exit.
#[derive(Debug, thiserror::Error)]
pub enum ParentDeathError {
    /// The parent exited before the child could request the signal.
    #[error(
        "the parent process (pid {expected}) has exited; this process was reparented to pid {actual}"
    )]
    ParentGone {
        /// The pid that started this process.
        expected: u32,
        /// The current parent's pid; 0 if it is outside this pid namespace.
        actual: i32,
    },
    /// `prctl` failed, which is not expected on Linux.
    #[error("cannot set the parent-death signal to {signal}: {source}")]
    Prctl { signal: i32, source: std::io::Error },
}

/// Makes the kernel send `signal` to this process when its parent dies. Call it first in `main`, on
/// the main thread, because the setting is per thread.
///
/// `expected_parent` is the value of [`PARENT_PID_FLAG`](crate::PARENT_PID_FLAG). It is compared
/// with the actual parent after the signal has been requested, which avoids a race: the comparison
/// detects a parent that died before the request, and the kernel reports one that dies after it.
///
/// # Errors
/// If the parent is already gone; the caller should return from `main` at once.
pub fn die_with_parent(expected_parent: u32, signal: Signal) -> Result<(), ParentDeathError> {
    set_parent_process_death_signal(Some(signal)).map_err(|source| ParentDeathError::Prctl {
        signal: signal.as_raw(),
        source: source.into(),
    })?;
    let actual = getppid().map_or(0, |pid| pid.as_raw_nonzero().get());
    if u32::try_from(actual) == Ok(expected_parent) {
        Ok(())
    } else {
        Err(ParentDeathError::ParentGone {
            expected: expected_parent,
            actual,
        })
    }
}
