//! Splits the handling of a raft-rs `Ready` in two, so that the caller can do other work before the
//! disk write.

use convoy_journal::Disk;
use raft::Ready;

use super::Replica;
use super::advance::SendFn;
use crate::error::FatalError;
use crate::output::Output;

/// A step that has not been persisted yet. Dropping it without calling `complete` stops the
/// replica, because the pending writes are lost.
#[must_use]
pub struct PendingStep<'a, D: Disk> {
    replica: &'a mut Replica<D>,
    /// `None` once the step is completed.
    ready: Option<Ready>,
}

impl<'a, D: Disk> PendingStep<'a, D> {
    pub(super) fn new(replica: &'a mut Replica<D>, ready: Ready) -> Self {
        Self {
            replica,
            ready: Some(ready),
        }
    }

    /// Whether `complete` will block on an fsync.
    #[must_use]
    pub fn waits_for_disk(&self) -> bool {
        self.ready.as_ref().is_some_and(Ready::must_sync)
    }

    /// Persists the new state, sends the messages that depend on it, and delivers committed
    /// entries.
    ///
    /// # Errors
    /// As [`Replica::advance`].
    pub fn complete(mut self, send: &mut SendFn<'_>, out: &mut Output) -> Result<(), FatalError> {
        match self.ready.take() {
            Some(ready) => {
                let result = self.replica.complete(ready, send, out);
                result.map_err(|error| self.replica.stop(error))
            }
            None => Ok(()),
        }
    }
}

impl<D: Disk> Drop for PendingStep<'_, D> {
    fn drop(&mut self) {
        if self.ready.is_some() {
            self.replica.has_stopped = true;
        }
    }
}
