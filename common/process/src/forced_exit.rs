//! Kills this process, immediately or after a deadline, so that a shutdown can't hang.

use std::thread;
use std::time::Duration;

use rustix::process::{Signal, getpid, kill_process};

/// The watchdog thread could not be started.
#[derive(Debug, thiserror::Error)]
#[error("cannot start the thread that enforces the shutdown timeout: {source}")]
pub struct ForcedExitError {
    source: std::io::Error,
}

/// Sends this process `SIGKILL` if it is still running after `timeout`; its children die with it.
/// Call this at the start of a graceful shutdown, which may still return from `main` earlier.
///
/// # Errors
/// If the watchdog thread can't be started.
pub fn force_exit_after(timeout: Duration) -> Result<(), ForcedExitError> {
    thread::Builder::new()
        .name("forced-end".to_owned())
        .spawn(move || {
            thread::sleep(timeout);
            force_exit();
        })
        .map(|_| ())
        .map_err(|source| ForcedExitError { source })
}

/// Sends this process `SIGKILL`; its children die with it.
pub fn force_exit() -> ! {
    // Fails only for a pid that isn't ours.
    let _ = kill_process(getpid(), Signal::KILL);
    // PID 1 of a container is immune to its own `SIGKILL`.
    std::process::abort();
}
