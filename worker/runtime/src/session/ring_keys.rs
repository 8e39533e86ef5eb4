//! Selects the key that authenticates the next all-reduce ring: the job's own key, or the cluster
//! key as long as some member has only that.

use convoy_access::{Access, ClusterKey};
use convoy_collective::{RingKey, RingListener};
use convoy_proto::v1;
use convoy_proto::v1::worker_directive::Directive;

pub(super) struct RingKeys {
    listener_key: RingKey,
    /// The fallback for a ring without a job key.
    cluster_key: Option<ClusterKey>,
}

impl RingKeys {
    pub(super) fn new(listener: &RingListener, access: &Access) -> Self {
        Self {
            listener_key: listener.ring_key(),
            cluster_key: access.key().cloned(),
        }
    }

    /// Installs the key of a directive that starts a ring. Ignores other directives.
    pub(super) fn update_from(&self, directive: &Directive) {
        let (Directive::Prepare(v1::Prepare { ring_key, .. })
        | Directive::PrepareNext(v1::PrepareNext { ring_key, .. })) = directive
        else {
            return;
        };
        let job_key = (!ring_key.is_empty()).then(|| ClusterKey::derive(ring_key));
        if let Some(key) = job_key.or_else(|| self.cluster_key.clone()) {
            self.listener_key.set(key);
        }
    }
}
