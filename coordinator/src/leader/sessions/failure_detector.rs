//! Detects agents and workers whose heartbeats have timed out.

use std::collections::BTreeMap;

use convoy_common::ids::{NodeId, WorkerRef};
use convoy_state_machine::time::MonotonicTime;

/// A sender of heartbeats. Nodes sort first, so that a lost node is reported as the cause of its
/// workers' timeouts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::leader) enum Peer {
    Node(NodeId),
    Worker(WorkerRef),
}

/// A timeout-based failure detector. Only its verdicts go into the Raft log, never the heartbeats.
/// Time comes from [`crate::leader::clock`], which excludes the leader's own stalls.
#[derive(Debug)]
pub(super) struct FailureDetector {
    timeout_ms: u64,
    /// Multiplies the timeout of nodes. Above 1 in large clusters, whose agents send fewer
    /// heartbeats.
    pub(super) node_slowdown: u32,
    last_seen: BTreeMap<Peer, LastSeen>,
}

#[derive(Clone, Copy, Debug)]
struct LastSeen {
    at: MonotonicTime,
    /// Extra time allowed beyond the timeout.
    grace_ms: u64,
}

impl FailureDetector {
    /// Peers are lost after `timeout_ms` of silence.
    pub(super) fn new(timeout_ms: u64) -> Self {
        Self {
            timeout_ms,
            node_slowdown: 1,
            last_seen: BTreeMap::new(),
        }
    }

    /// Records a message from `peer`, and monitors it from now on.
    pub(super) fn mark_seen(&mut self, peer: Peer, now: MonotonicTime) {
        self.monitor_with_grace(peer, 0, now);
    }

    /// Starts monitoring a peer of the previous leader, with `grace_ms` of extra time to reconnect.
    pub(super) fn monitor_with_grace(&mut self, peer: Peer, grace_ms: u64, now: MonotonicTime) {
        let last_seen = LastSeen { at: now, grace_ms };
        self.last_seen.insert(peer, last_seen);
    }

    pub(super) fn remove(&mut self, peer: &Peer) {
        self.last_seen.remove(peer);
    }

    pub(super) fn clear(&mut self) {
        self.last_seen.clear();
    }

    /// Time since the last message from `peer`, if it is monitored.
    pub(super) fn silent_ms(&self, peer: &Peer, now: MonotonicTime) -> Option<u64> {
        let last_seen = self.last_seen.get(peer)?;
        Some(now.ms_since(last_seen.at))
    }

    /// Returns the peers that timed out, each with its silence in ms, and stops monitoring them.
    pub(super) fn take_timed_out(&mut self, now: MonotonicTime) -> Vec<(Peer, u64)> {
        let lost = self.last_seen.extract_if(.., |peer, last_seen| {
            let timeout_ms = match peer {
                Peer::Node(_) => self.timeout_ms * u64::from(self.node_slowdown),
                Peer::Worker(_) => self.timeout_ms,
            };
            now.ms_since(last_seen.at) >= timeout_ms + last_seen.grace_ms
        });
        lost.map(|(peer, last_seen)| (peer, now.ms_since(last_seen.at)))
            .collect()
    }
}
