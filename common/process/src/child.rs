//! A handle to a child process: signalling, waiting, pausing and graceful termination.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, kill_process, kill_process_group, waitid,
};

use crate::exit::ExitDescription;

/// A signal could not be sent.
#[derive(Debug, thiserror::Error)]
#[error("cannot send signal {signal} to process {pid}: {source}")]
pub struct SignalError {
    pid: u32,
    signal: i32,
    source: io::Error,
}

/// Sends `signal` to a process that is not our child. The caller must have just checked that it is
/// running, because pids are reused.
///
/// # Errors
/// If there is no such process, or the kernel refuses.
pub fn signal_process(pid: u32, signal: Signal) -> Result<(), SignalError> {
    let process = i32::try_from(pid).ok().and_then(Pid::from_raw);
    let sent = process.map_or(Err(Errno::SRCH), |process| kill_process(process, signal));
    sent.map_err(|source| SignalError {
        pid,
        signal: signal.as_raw(),
        source: source.into(),
    })
}

/// A cloneable handle to a child started by [`Spawner`](crate::Spawner). Dropping it leaves the
/// process running; a dedicated thread reaps it.
#[derive(Clone, Debug)]
pub struct Child {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    pid: Pid,
    /// The process is reaped under this lock, so it is safe to signal the pid while holding the
    /// lock and seeing `None`.
    exit: Mutex<Option<ExitDescription>>,
    exited: Condvar,
    stopping: AtomicBool,
    /// The number of live pause guards. The lock is held while `SIGSTOP` or `SIGCONT` is sent.
    pauses: Mutex<u32>,
}

/// Keeps a process stopped until this and all its other guards are dropped.
#[derive(Debug)]
#[must_use = "a pause ends when it is dropped"]
pub struct PauseGuard(Child);

impl Child {
    pub(crate) fn new(pid: Pid) -> Self {
        Self {
            shared: Arc::new(Shared {
                pid,
                exit: Mutex::new(None),
                exited: Condvar::new(),
                stopping: AtomicBool::new(false),
                pauses: Mutex::new(0),
            }),
        }
    }

    /// Valid until [`Child::exit`] returns `Some`; after that the pid may be reused.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.shared.pid.as_raw_nonzero().get().unsigned_abs()
    }

    /// How the process exited, or `None` while it runs.
    #[must_use]
    pub fn exit(&self) -> Option<ExitDescription> {
        self.lock().clone()
    }

    /// Blocks until the process exits.
    #[must_use]
    pub fn wait(&self) -> ExitDescription {
        let mut exit = self.lock();
        loop {
            if let Some(exit) = exit.as_ref() {
                return exit.clone();
            }
            exit = self
                .shared
                .exited
                .wait(exit)
                .unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Blocks until the process exits or `timeout` expires.
    #[must_use]
    pub fn wait_timeout(&self, timeout: Duration) -> Option<ExitDescription> {
        let exited = &self.shared.exited;
        let waited = exited.wait_timeout_while(self.lock(), timeout, |exit| exit.is_none());
        let (exit, _) = waited.unwrap_or_else(PoisonError::into_inner);
        exit.clone()
    }

    /// Sends `signal` to the child's process group. Returns false if the child has already exited.
    ///
    /// # Errors
    /// If the kernel refuses, which it does for a process that changed its user.
    pub fn signal(&self, signal: Signal) -> Result<bool, SignalError> {
        let exit = self.lock();
        if exit.is_some() {
            return Ok(false);
        }
        kill_process_group(self.shared.pid, signal)
            .map(|()| true)
            .map_err(|source| SignalError {
                pid: self.pid(),
                signal: signal.as_raw(),
                source: source.into(),
            })
    }

    /// Sends `SIGSTOP` to the child's process group. Returns `None` if the child has already
    /// exited.
    ///
    /// # Errors
    /// As [`Child::signal`].
    pub fn pause(&self) -> Result<Option<PauseGuard>, SignalError> {
        let mut pauses = self.pauses();
        if !self.signal(Signal::STOP)? {
            return Ok(None);
        }
        *pauses += 1;
        Ok(Some(PauseGuard(self.clone())))
    }

    /// Sends `SIGTERM` now and, if needed, `SIGKILL` after `grace`. Does not block. Idempotent.
    pub fn begin_stop(&self, grace: Duration) {
        self.stop_with(grace, kill_process_group);
    }

    /// Like [`Self::begin_stop`], for a child that forwards SIGTERM to its own children. Only the
    /// child gets SIGTERM, not its process group: otherwise the kernel could merge the direct and
    /// the forwarded signal, and the receiver would see only one of the senders.
    pub fn begin_relayed_stop(&self, grace: Duration) {
        self.stop_with(grace, kill_process);
    }

    /// Sends `SIGTERM` through `kill`, which targets either the process or its group. The `SIGKILL`
    /// after `grace` always goes to the group.
    fn stop_with(&self, grace: Duration, kill: fn(Pid, Signal) -> Result<(), Errno>) {
        if self.shared.stopping.swap(true, Ordering::AcqRel) {
            return;
        }
        // Errors are ignored: SIGKILL follows a failed SIGTERM, and nothing can follow a failed
        // SIGKILL.
        let exit = self.lock();
        if exit.is_none() {
            let _ = kill(self.shared.pid, Signal::TERM);
        }
        drop(exit);
        let child = self.clone();
        let killer = thread::Builder::new()
            .name(format!("stop-{}", self.pid()))
            .spawn(move || {
                if child.wait_timeout(grace).is_none() {
                    let _ = child.signal(Signal::KILL);
                }
            });
        // Without a thread to time the grace period, kill the child at once.
        if killer.is_err() {
            let _ = self.signal(Signal::KILL);
        }
    }

    /// Calls [`Child::begin_stop`] and waits for the exit.
    #[must_use]
    pub fn stop(&self, grace: Duration) -> ExitDescription {
        self.begin_stop(grace);
        self.wait()
    }

    /// Waits for the process, reaps it and wakes the waiters.
    pub(crate) fn reap(&self, mut process: std::process::Child) -> ExitDescription {
        // Wait without reaping, so that the pid can't be reused before the lock is taken.
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        while let Err(Errno::INTR) = waitid(WaitId::Pid(self.shared.pid), options) {}
        let mut exit = self.lock();
        let description = match process.wait() {
            Ok(status) => ExitDescription::from(status),
            Err(error) => ExitDescription {
                success: false,
                message: format!("unknown exit status: {error}"),
                status: None,
            },
        };
        *exit = Some(description.clone());
        self.shared.exited.notify_all();
        description
    }

    fn lock(&self) -> MutexGuard<'_, Option<ExitDescription>> {
        self.shared
            .exit
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn pauses(&self) -> MutexGuard<'_, u32> {
        self.shared
            .pauses
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for PauseGuard {
    fn drop(&mut self) {
        let mut pauses = self.0.pauses();
        *pauses -= 1;
        if *pauses == 0 {
            // Ignore errors: the child may have been killed while paused.
            let _ = self.0.signal(Signal::CONT);
        }
    }
}
