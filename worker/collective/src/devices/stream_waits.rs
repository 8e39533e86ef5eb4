//! Makes the default stream wait for NCCL's stream, and observes whether it is stalled by that.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use super::driver::{Event, EventPool, Stream};
use crate::error::CollectiveError;
use crate::stalls::GpuStalls;
use crate::sync::locked;

/// The waits of the default stream. The caller adds them, and the progress thread observes them.
pub(super) struct StreamWaits {
    events: Arc<EventPool>,
    stalls: Arc<GpuStalls>,
    /// Oldest first.
    pending: Mutex<VecDeque<StreamWait>>,
}

struct StreamWait {
    /// Signals that the default stream has done all its work before the wait.
    reached: Event,
    /// The wait is for the operations with a lower sequence number than this.
    operations: u64,
}

impl StreamWaits {
    pub(super) fn new(events: Arc<EventPool>, stalls: Arc<GpuStalls>) -> Self {
        Self {
            events,
            stalls,
            pending: Mutex::default(),
        }
    }

    /// Makes the default stream wait for `stream`, on which `operations` have been launched.
    pub(super) fn add(&self, stream: &Stream, operations: u64) -> Result<(), CollectiveError> {
        let reached = self.events.take()?;
        reached.record(None)?;
        let done = self.events.take()?;
        done.record(Some(stream))?;
        done.block(None)?;
        // A later use of an event does not affect the waits that are already queued.
        self.events.release(done);
        locked(&self.pending).push_back(StreamWait {
            reached,
            operations,
        });
        Ok(())
    }

    /// Updates the record of stalls. `oldest` is the sequence number of the oldest operation in
    /// flight.
    pub(super) fn observe(&self, oldest: Option<u64>) -> Result<(), CollectiveError> {
        let mut pending = locked(&self.pending);
        let is_over = |wait: &mut StreamWait| oldest.is_none_or(|oldest| oldest >= wait.operations);
        while let Some(wait) = pending.pop_front_if(is_over) {
            self.events.release(wait.reached);
        }
        let is_stalled = match pending.front() {
            Some(wait) => wait.reached.is_done()?,
            None => false,
        };
        self.stalls.record(is_stalled);
        Ok(())
    }

    /// Ends the current stall. Call this once no operation is in flight any more.
    pub(super) fn end(&self) {
        self.stalls.record(false);
    }
}
