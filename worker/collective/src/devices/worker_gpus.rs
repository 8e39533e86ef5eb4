//! What the successive groups of one process share.

use std::sync::{Arc, Mutex, PoisonError, Weak};

use super::Limits;
use super::shrink::{Revoked, RevokedSlot};

/// The GPUs of this process, which all its [`DeviceGroup`](super::DeviceGroup)s use in turn.
pub struct WorkerGpus {
    pub(super) count: usize,
    pub(super) limits: Limits,
    /// By ordinal, the slots of the newest group.
    slots: Mutex<Vec<Arc<RevokedSlot>>>,
}

impl WorkerGpus {
    /// The first `count` GPUs that the process sees.
    #[must_use]
    pub fn new(count: usize, limits: Limits) -> Arc<Self> {
        let slots = Mutex::new((0..count).map(|_| Arc::default()).collect());
        Arc::new(Self {
            count,
            limits,
            slots,
        })
    }

    /// Returns what the previous group left on this GPU, and a slot for the new group. If the
    /// previous one still runs, its slot is gone when it ends, and it aborts its communicator.
    pub(super) fn replace_slot(&self, ordinal: usize) -> (Option<Revoked>, Weak<RevokedSlot>) {
        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        let previous = std::mem::take(&mut slots[ordinal]);
        let revoked = previous
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take();
        (revoked, Arc::downgrade(&slots[ordinal]))
    }

    /// Frees the GPU memory of communicators that will not be shrunk.
    pub(super) fn abort_revoked(&self) {
        let revoked = (0..self.count).filter_map(|ordinal| self.replace_slot(ordinal).0);
        revoked.for_each(|revoked| revoked.abort(&self.limits));
    }
}

impl Drop for WorkerGpus {
    fn drop(&mut self) {
        self.abort_revoked();
    }
}
