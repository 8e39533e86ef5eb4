//! GPU state that outlives a single group: the timeouts, and the NCCL communicators of a broken
//! group. Those are *revoked* (their operations cancelled) rather than aborted, so that the next
//! group can *shrink* them to the surviving workers instead of connecting from scratch.

use std::sync::{Arc, Mutex, Weak};

use super::GpuTimeouts;
use super::shrink::{RevokedCommunicator, RevokedSlot};
use crate::sync::locked;

/// The GPUs of this process, which all its [`DeviceGroup`](super::DeviceGroup)s use in turn.
pub struct WorkerGpus {
    pub(super) count: usize,
    pub(super) timeouts: GpuTimeouts,
    /// Where the newest group leaves its revoked communicators, indexed by GPU ordinal.
    slots: Mutex<Vec<Arc<RevokedSlot>>>,
}

impl WorkerGpus {
    /// The first `count` GPUs that the process sees.
    #[must_use]
    pub fn new(count: usize, timeouts: GpuTimeouts) -> Arc<Self> {
        let slots = Mutex::new((0..count).map(|_| Arc::default()).collect());
        Arc::new(Self {
            count,
            timeouts,
            slots,
        })
    }

    /// Returns the previous group's revoked communicator for this GPU, and a slot for the new
    /// group. If the previous group is still running, it loses its slot and will abort its
    /// communicator instead.
    pub(super) fn replace_slot(
        &self,
        ordinal: usize,
    ) -> (Option<RevokedCommunicator>, Weak<RevokedSlot>) {
        let mut slots = locked(&self.slots);
        // `take` leaves a new, empty slot in the list. Dropping `previous` invalidates the old
        // group's weak reference.
        let previous = std::mem::take(&mut slots[ordinal]);
        let revoked = locked(&previous).take();
        (revoked, Arc::downgrade(&slots[ordinal]))
    }

    /// Frees the GPU memory of communicators that will not be shrunk.
    pub(super) fn abort_revoked(&self) {
        let revoked = (0..self.count).filter_map(|ordinal| self.replace_slot(ordinal).0);
        revoked.for_each(|revoked| revoked.abort(&self.timeouts));
    }
}

impl Drop for WorkerGpus {
    fn drop(&mut self) {
        self.abort_revoked();
    }
}
