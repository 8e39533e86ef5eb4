//! Fault injection, latency and operation counters of the simulated disk.

use std::io;

/// Scheduled faults and counters. Each `*_after` field counts the operations left until its fault
/// fires.
#[derive(Clone, Debug, Default)]
pub(in super::super) struct Faults {
    pub(in super::super) has_stopped: bool,
    pub(in super::super) crash_after: Option<u64>,
    pub(in super::super) fail_sync_after: Option<u64>,
    pub(in super::super) fail_write_after: Option<u64>,
    pub(in super::super) write_us: u64,
    pub(in super::super) sync_us: u64,
    pub(in super::super) busy_us: u64,
    pub(in super::super) changes: u64,
    pub(in super::super) syncs: u64,
}

impl Faults {
    pub(super) fn check_running(&self) -> io::Result<()> {
        if self.has_stopped {
            return Err(stopped_error());
        }
        Ok(())
    }

    /// Counts a mutation. Returns whether the machine crashes during it.
    pub(super) fn begin_change(&mut self) -> io::Result<bool> {
        self.check_running()?;
        self.changes += 1;
        self.busy_us += self.write_us;
        Ok(count_down(&mut self.crash_after))
    }

    /// Ends a mutation. Stops the machine if `begin_change` returned true.
    pub(super) fn end_change(&mut self, crashes: bool) -> io::Result<()> {
        if crashes {
            self.has_stopped = true;
            return Err(stopped_error());
        }
        Ok(())
    }

    /// Counts a sync. Returns whether it must fail.
    pub(super) fn begin_sync(&mut self) -> bool {
        self.syncs += 1;
        self.busy_us += self.sync_us;
        count_down(&mut self.fail_sync_after)
    }

    pub(super) fn write_fails(&mut self) -> bool {
        count_down(&mut self.fail_write_after)
    }
}

/// Decrements a one-shot countdown. Returns true, and clears it, if it was already zero.
fn count_down(countdown: &mut Option<u64>) -> bool {
    match countdown {
        Some(0) => {
            *countdown = None;
            true
        }
        Some(remaining) => {
            *remaining -= 1;
            false
        }
        None => false,
    }
}

fn stopped_error() -> io::Error {
    io::Error::other("the simulated machine has stopped")
}
