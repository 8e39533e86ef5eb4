//! Which key authenticates the next ring: that of the job, or the cluster key while a member has no other.

use convoy_access::{Access, ClusterKey};
use convoy_collective::{RingKey, RingListener};
use convoy_proto::v1;
use convoy_proto::v1::worker_directive::Directive;

pub(super) struct RingKeys {
    of_listener: RingKey,
    /// For a ring without a key of its job.
    initial: Option<ClusterKey>,
}

impl RingKeys {
    pub(super) fn new(listener: &RingListener, access: &Access) -> Self {
        Self {
            of_listener: listener.ring_key(),
            initial: access.key().cloned(),
        }
    }

    /// Takes the key from a directive that begins a ring.
    pub(super) fn follow(&self, directive: &Directive) {
        let (Directive::Prepare(v1::Prepare { ring_key, .. })
        | Directive::PrepareNext(v1::PrepareNext { ring_key, .. })) = directive
        else {
            return;
        };
        let of_job = (!ring_key.is_empty()).then(|| ClusterKey::derive(ring_key));
        if let Some(key) = of_job.or_else(|| self.initial.clone()) {
            self.of_listener.set(key);
        }
    }
}
