//! A `poll` on sockets that other threads can interrupt through an eventfd.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};

use crate::abort::Wake;

/// An eventfd that interrupts a [`wait_for`] that polls it.
#[derive(Debug)]
pub(crate) struct WakeEvent(OwnedFd);

impl WakeEvent {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self(eventfd(
            0,
            EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK,
        )?))
    }

    /// Clears all pending wakeups.
    pub(crate) fn reset(&self) {
        // The read fails only if no wakeup was pending.
        let _ = rustix::io::read(&self.0, &mut [0u8; 8]);
    }
}

impl Wake for WakeEvent {
    fn wake(&self) {
        // Fails only if the counter would overflow, in which case the event is already signalled.
        let _ = rustix::io::write(&self.0, &1u64.to_ne_bytes());
    }
}

impl AsFd for WakeEvent {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Blocks until one of `interests` is ready or `timeout` expires.
pub(crate) fn wait_for(interests: &mut [PollFd<'_>], timeout: Option<Duration>) -> io::Result<()> {
    // A timeout too large for the kernel is treated as infinite.
    let timeout = timeout.and_then(|timeout| Timespec::try_from(timeout).ok());
    match poll(interests, timeout.as_ref()) {
        // EINTR counts as a spurious wakeup; callers recheck their state anyway.
        Ok(_) | Err(rustix::io::Errno::INTR) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// The poll events that indicate a closed or failed connection.
pub(crate) fn hangup_flags() -> PollFlags {
    PollFlags::RDHUP | PollFlags::HUP | PollFlags::ERR | PollFlags::NVAL
}
