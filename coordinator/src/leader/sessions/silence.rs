//! Who has not been heard for too long.

use std::collections::BTreeMap;

use convoy_common::ids::{NodeId, WorkerRef};
use convoy_state_machine::time::MonotonicTime;

/// Someone who sends heartbeats. Nodes come first, so that a lost node explains its workers' silence.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::leader) enum Peer {
    Node(NodeId),
    Worker(WorkerRef),
}

/// Failure detector by silence. What is heard is never logged; only the verdict is. Its time is that of a
/// [`crate::leader::clock::PatientClock`], on which a leader that did not run finds nobody silent.
#[derive(Debug)]
pub(super) struct SilenceDetector {
    timeout_ms: u64,
    /// Multiplies the timeout of nodes.
    pub(super) node_slowdown: u32,
    heard: BTreeMap<Peer, Heard>,
}

#[derive(Clone, Copy, Debug)]
struct Heard {
    at: MonotonicTime,
    /// Silence that is borne beyond the timeout.
    grace_ms: u64,
}

impl SilenceDetector {
    /// Peers are lost after `timeout_ms` of silence.
    pub(super) fn new(timeout_ms: u64) -> Self {
        Self {
            timeout_ms,
            node_slowdown: 1,
            heard: BTreeMap::new(),
        }
    }

    /// Something was heard of `peer`, which is watched from now on.
    pub(super) fn heard(&mut self, peer: Peer, now: MonotonicTime) {
        let heard = Heard {
            at: now,
            grace_ms: 0,
        };
        self.heard.insert(peer, heard);
    }

    /// `peer` was heard by somebody else until now, and gets so much longer to be heard here.
    pub(super) fn expect(&mut self, peer: Peer, grace_ms: u64, now: MonotonicTime) {
        let heard = Heard { at: now, grace_ms };
        self.heard.insert(peer, heard);
    }

    /// Stops watching `peer`.
    pub(super) fn forget(&mut self, peer: &Peer) {
        self.heard.remove(peer);
    }

    pub(super) fn forget_all(&mut self) {
        self.heard.clear();
    }

    /// For how long nothing was heard of `peer`, if it is watched.
    pub(super) fn silent_ms(&self, peer: &Peer, now: MonotonicTime) -> Option<u64> {
        let heard = self.heard.get(peer)?;
        Some(now.ms_since(heard.at))
    }

    /// Who is lost, with the milliseconds of their silence; they are watched no longer.
    pub(super) fn lost(&mut self, now: MonotonicTime) -> Vec<(Peer, u64)> {
        let lost = self.heard.extract_if(.., |peer, heard| {
            let timeout_ms = match peer {
                Peer::Node(_) => self.timeout_ms * u64::from(self.node_slowdown),
                Peer::Worker(_) => self.timeout_ms,
            };
            now.ms_since(heard.at) >= timeout_ms + heard.grace_ms
        });
        lost.map(|(peer, heard)| (peer, now.ms_since(heard.at)))
            .collect()
    }
}
