//! Messages on their way to the other replicas: a bounded queue for each.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use convoy_access::tls::Credentials;
use convoy_consensus::{ReplicaId, Replicas, SnapshotToSend};
use convoy_journal::{RealDisk, Snapshots};
use convoy_proto::raft::v1;
use tokio::sync::{mpsc, watch};

use super::carry;
use super::directory::Addresses;
use super::peer::Peer;
use super::request::Request;

/// Messages that wait for one peer. More means that it does not read, and Raft sends anew whatever matters.
const QUEUED_MESSAGES: usize = 512;

/// What everything that speaks with other replicas needs.
#[derive(Clone)]
pub(super) struct Network {
    pub(super) introduction: v1::Introduction,
    pub(super) addresses: watch::Receiver<Addresses>,
    pub(super) credentials: Credentials,
    pub(super) requests: mpsc::Sender<Request>,
}

/// Queues to the others.
pub(super) struct Outbox {
    network: Network,
    queues: BTreeMap<ReplicaId, mpsc::Sender<v1::RaftMessage>>,
    unreachable: BTreeSet<ReplicaId>,
    is_any_queued: bool,
    /// Until then nobody hears this replica, and nobody is heard; on purpose.
    isolated_until: Option<Instant>,
}

impl Outbox {
    pub(super) fn new(network: Network) -> Self {
        Self {
            network,
            queues: BTreeMap::new(),
            unreachable: BTreeSet::new(),
            is_any_queued: false,
            isolated_until: None,
        }
    }

    /// Never waits: what does not fit is dropped. Only on a runtime.
    pub(super) fn send(&mut self, to: ReplicaId, message: v1::RaftMessage) {
        if self.is_isolated() {
            return;
        }
        let network = &self.network;
        let queue = self.queues.entry(to).or_insert_with(|| {
            let (queue, waiting) = mpsc::channel(QUEUED_MESSAGES);
            tokio::spawn(Peer::new(to, waiting, network.clone()).run());
            queue
        });
        self.is_any_queued = true;
        if queue.try_send(message).is_err() {
            self.unreachable.insert(to);
        }
    }

    /// Loses everything that is sent from now on, for so long, or for longer where that was asked for before; what came in is for the
    /// driver to lose. None ends it.
    pub(super) fn isolate(&mut self, time: Option<Duration>) {
        self.isolated_until =
            time.and_then(|time| self.isolated_until.max(Some(Instant::now() + time)));
    }

    pub(super) fn is_isolated(&self) -> bool {
        self.isolated_until
            .is_some_and(|until| Instant::now() < until)
    }

    /// Lets other tasks of this thread run, until none has anything to do or a few dozen had their turn. Unless many sessions
    /// are busy, what was queued has left then, or waits for the network.
    pub(super) async fn let_go(&mut self) {
        if std::mem::take(&mut self.is_any_queued) {
            tokio::task::yield_now().await;
        }
    }

    /// To whom messages were dropped since the last time.
    pub(super) fn take_unreachable(&mut self) -> BTreeSet<ReplicaId> {
        std::mem::take(&mut self.unreachable)
    }

    /// Hangs up on whoever is no member any more.
    pub(super) fn keep(&mut self, members: &Replicas) {
        self.queues.retain(|id, _| members.contains(*id));
    }

    /// Sends a snapshot beside everything else; the replica's driver hears what became of it.
    pub(super) fn send_snapshot(&self, snapshots: Snapshots<RealDisk>, snapshot: SnapshotToSend) {
        if self.is_isolated() {
            let (requests, to) = (self.network.requests.clone(), snapshot.to);
            let is_in_place = false;
            // The driver that would want to know may have ended.
            tokio::spawn(async move {
                let _ = requests
                    .send(Request::SnapshotSent { to, is_in_place })
                    .await;
            });
            return;
        }
        tokio::spawn(carry::carry(self.network.clone(), snapshots, snapshot));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cut_is_not_shortened_by_a_later_one() {
        let mut outbox = Outbox::new(Network {
            introduction: v1::Introduction::default(),
            addresses: watch::channel(Addresses::default()).1,
            credentials: Credentials::default(),
            requests: mpsc::channel(1).0,
        });
        outbox.isolate(Some(Duration::from_secs(3600)));
        outbox.isolate(Some(Duration::ZERO));
        assert!(outbox.is_isolated());
        outbox.isolate(None);
        assert!(!outbox.is_isolated());
    }
}
