//! Tracks how far each connected agent and worker has followed a rotation (the replacement of the
//! cluster's certificate authority, in several steps). Their heartbeats carry a trust stamp, which
//! identifies the authority keys that they currently use.
//!
//! **Invariant:** an entry lasts only as long as its session, so a new leader never relies on an
//! old report.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use convoy_common::accounts::Rotation;
use convoy_common::ids::{Incarnation, NodeId, WorkerRef};

use crate::leader::SessionId;

/// The other end of a session.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SessionPeer {
    Node(NodeId),
    Worker(WorkerRef),
}

/// The latest trust stamp that a session reported, if any.
type Confirmation = Option<u64>;

/// The confirmations of all open sessions. Clones share the entries.
#[derive(Clone, Default)]
pub(super) struct Confirmations {
    sessions: Arc<Mutex<BTreeMap<SessionId, (SessionPeer, Confirmation)>>>,
    /// See [`Confirmations::newest_awaited`].
    awaited: Arc<Mutex<Option<(StepOfLeader, Incarnation)>>>,
}

/// Identifies a rotation step under one leader: the leader's Raft term, and the step.
type StepOfLeader = (u64, Rotation);

/// Removes its session's entry when it is dropped.
pub(super) struct ConfirmationHandle(Confirmations, SessionId);

impl Confirmations {
    pub(super) fn register(&self, session: SessionId, peer: SessionPeer) -> ConfirmationHandle {
        self.lock().insert(session, (peer, None));
        ConfirmationHandle(self.clone(), session)
    }

    /// Returns the newest worker incarnation (process) that `step` must wait for: the value of
    /// `newest` at the first call for this step. If workers started later counted too, the wait
    /// would never end in a busy cluster.
    pub(super) fn newest_awaited(&self, step: StepOfLeader, newest: Incarnation) -> Incarnation {
        let mut awaited = self.awaited.lock().unwrap_or_else(PoisonError::into_inner);
        // Forget the value of an earlier step, so that the next line stores `newest` for this one.
        awaited.take_if(|(earlier, _)| *earlier != step);
        awaited.get_or_insert((step, newest)).1
    }

    /// Returns each peer's confirmation. If a peer has several sessions, the newest one is used.
    pub(super) fn by_peer(&self) -> BTreeMap<SessionPeer, Confirmation> {
        // Session ids count up, so a peer's newer session comes later and overwrites the older one.
        self.lock().values().cloned().collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<SessionId, (SessionPeer, Confirmation)>> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ConfirmationHandle {
    /// Records the stamp of a heartbeat. A heartbeat without a stamp leaves the previous one in
    /// place.
    pub(super) fn record(&self, trust_stamp: Option<u64>) {
        if trust_stamp.is_some()
            && let Some((_, confirmation)) = self.0.lock().get_mut(&self.1)
        {
            *confirmation = trust_stamp;
        }
    }
}

impl Drop for ConfirmationHandle {
    fn drop(&mut self) {
        self.0.lock().remove(&self.1);
    }
}
