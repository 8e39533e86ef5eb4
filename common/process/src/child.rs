//! A running child: signals, waiting, and the orderly end.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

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

/// Sends `signal` to a process that somebody else started and waits for. The caller has just seen that it runs: an id that
/// is free again may be anyone's.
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

/// A child started by [`Spawner`](crate::Spawner). Clones name the same process. Dropping it neither ends nor forgets
/// the process: a thread of its own waits for it.
#[derive(Clone, Debug)]
pub struct Child {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    pid: Pid,
    /// Set while the process is reaped under this lock, so that a holder who finds `None` may signal the pid.
    exit: Mutex<Option<ExitDescription>>,
    exited: Condvar,
    stopping: AtomicBool,
    /// How many pauses last. Locked until the signal that follows from it is sent.
    pauses: Mutex<u32>,
}

/// A process that stands still until this and all its other pauses are dropped.
#[derive(Debug)]
#[must_use = "a pause ends when it is dropped"]
pub struct Pause(Child);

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

    /// Its process id; valid as the name of a running process until [`Child::exit`] says otherwise.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.shared.pid.as_raw_nonzero().get().unsigned_abs()
    }

    /// How it ended, if it has.
    #[must_use]
    pub fn exit(&self) -> Option<ExitDescription> {
        self.lock().clone()
    }

    /// Blocks until it has ended.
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

    /// Blocks until it has ended, or `limit` has passed.
    #[must_use]
    pub fn wait_for(&self, limit: Duration) -> Option<ExitDescription> {
        let started = Instant::now();
        let mut exit = self.lock();
        while exit.is_none() {
            let left = limit.checked_sub(started.elapsed())?;
            (exit, _) = self
                .shared
                .exited
                .wait_timeout(exit, left)
                .unwrap_or_else(PoisonError::into_inner);
        }
        exit.clone()
    }

    /// Sends `signal` to the process and whatever it started in its group; false when it had ended before.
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

    /// Makes the process stand still, and whatever it started in its group; none when it had ended before.
    ///
    /// # Errors
    /// As [`Child::signal`].
    pub fn pause(&self) -> Result<Option<Pause>, SignalError> {
        let mut pauses = self.pauses();
        if !self.signal(Signal::STOP)? {
            return Ok(None);
        }
        *pauses += 1;
        Ok(Some(Pause(self.clone())))
    }

    /// Starts the orderly end and returns at once: `SIGTERM` now, `SIGKILL` when it is still there after `grace`.
    /// Only the first call does anything.
    pub fn begin_stop(&self, grace: Duration) {
        if self.shared.stopping.swap(true, Ordering::AcqRel) {
            return;
        }
        // A refused SIGTERM leaves the SIGKILL after the grace; a refused SIGKILL leaves nothing to try.
        let _ = self.signal(Signal::TERM);
        let child = self.clone();
        let killer = thread::Builder::new()
            .name(format!("stop-{}", self.pid()))
            .spawn(move || {
                if child.wait_for(grace).is_none() {
                    let _ = child.signal(Signal::KILL);
                }
            });
        if killer.is_err() {
            let _ = self.signal(Signal::KILL);
        }
    }

    /// The orderly end as [`Child::begin_stop`], waited for.
    #[must_use]
    pub fn stop(&self, grace: Duration) -> ExitDescription {
        self.begin_stop(grace);
        self.wait()
    }

    /// Waits for the process, reaps it and tells the waiters.
    pub(crate) fn reap(&self, mut process: std::process::Child) -> ExitDescription {
        // Without reaping, so that nobody else can get the pid before the lock is taken.
        let ended = || {
            let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            !matches!(
                waitid(WaitId::Pid(self.shared.pid), options),
                Err(Errno::INTR)
            )
        };
        while !ended() {}
        let mut exit = self.lock();
        let described = match process.wait() {
            Ok(status) => ExitDescription::from(status),
            Err(error) => ExitDescription {
                clean: false,
                how: format!("ended, but how is unknown: {error}"),
                status: None,
            },
        };
        *exit = Some(described.clone());
        self.shared.exited.notify_all();
        described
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

impl Drop for Pause {
    fn drop(&mut self) {
        let mut pauses = self.0.pauses();
        *pauses -= 1;
        if *pauses == 0 {
            // It may have been killed meanwhile.
            let _ = self.0.signal(Signal::CONT);
        }
    }
}
