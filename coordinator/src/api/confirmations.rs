//! Which step of a rotation each connected agent and worker has completed, as its heartbeats say.
//!
//! **Invariant:** an entry lasts as long as its session, so a new leader relies on no old report.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use convoy_common::accounts::Rotation;
use convoy_common::ids::{Incarnation, NodeId, WorkerRef};
use tokio::time::Instant;

use crate::leader::SessionId;

/// A build that follows rotations sends its stamp as soon as its session is open.
const FIRST_STAMP_TIMEOUT: Duration = Duration::from_secs(2);

/// The other end of a session.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SessionPeer {
    Node(NodeId),
    Worker(WorkerRef),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Confirmation {
    pub(super) trust_stamp: Option<u64>,
    opened: Instant,
}

impl Confirmation {
    pub(super) fn is_from_older_build(self) -> bool {
        self.trust_stamp.is_none() && self.opened.elapsed() > FIRST_STAMP_TIMEOUT
    }
}

/// Clones share the entries.
#[derive(Clone, Default)]
pub(super) struct Confirmations {
    sessions: Arc<Mutex<BTreeMap<SessionId, (SessionPeer, Confirmation)>>>,
    /// See [`Confirmations::newest_awaited`].
    awaited: Arc<Mutex<Option<(StepOfLeader, Incarnation)>>>,
}

/// A Raft term, and a step of a rotation.
type StepOfLeader = (u64, Rotation);

/// Removes its session's entry when it is dropped.
pub(super) struct ConfirmationHandle(Confirmations, SessionId);

impl Confirmations {
    pub(super) fn register(&self, session: SessionId, peer: SessionPeer) -> ConfirmationHandle {
        let confirmation = Confirmation {
            trust_stamp: None,
            opened: Instant::now(),
        };
        self.lock().insert(session, (peer, confirmation));
        ConfirmationHandle(self.clone(), session)
    }

    /// The `newest` worker of the first call in this step. Waiting for later ones too would never
    /// end in a busy cluster.
    pub(super) fn newest_awaited(&self, step: StepOfLeader, newest: Incarnation) -> Incarnation {
        let mut awaited = self.awaited.lock().unwrap_or_else(PoisonError::into_inner);
        awaited.take_if(|(earlier, _)| *earlier != step);
        awaited.get_or_insert((step, newest)).1
    }

    /// Of several sessions of one peer, the newest counts.
    pub(super) fn by_peer(&self) -> BTreeMap<SessionPeer, Confirmation> {
        self.lock().values().cloned().collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<SessionId, (SessionPeer, Confirmation)>> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ConfirmationHandle {
    /// Not every heartbeat has a stamp.
    pub(super) fn record(&self, trust_stamp: Option<u64>) {
        if trust_stamp.is_some()
            && let Some((_, confirmation)) = self.0.lock().get_mut(&self.1)
        {
            confirmation.trust_stamp = trust_stamp;
        }
    }
}

impl Drop for ConfirmationHandle {
    fn drop(&mut self) {
        self.0.lock().remove(&self.1);
    }
}
