//! Outgoing Raft messages, with one bounded queue and one sender task per peer.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use convoy_access::tls::Credentials;
use convoy_consensus::{ReplicaId, Replicas, SnapshotToSend};
use convoy_journal::{RealDisk, Snapshots};
use convoy_proto::raft::v1;
use tokio::sync::{mpsc, watch};

use super::directory::Addresses;
use super::peer::PeerSender;
use super::request::DriverRequest;
use super::snapshot_sender;

/// Capacity of a peer's queue. It fills up only if the peer is not reading, and Raft resends
/// whatever matters.
const MAX_QUEUED_MESSAGES: usize = 512;

/// Shared by all tasks that send to other replicas.
#[derive(Clone)]
pub(super) struct TransportContext {
    pub(super) introduction: v1::Introduction,
    pub(super) addresses: watch::Receiver<Addresses>,
    pub(super) credentials: Credentials,
    pub(super) requests: mpsc::Sender<DriverRequest>,
}

pub(super) struct Outbox {
    transport: TransportContext,
    queues: BTreeMap<ReplicaId, mpsc::Sender<v1::RaftMessage>>,
    unreachable: BTreeSet<ReplicaId>,
    /// Whether a message was queued since the last [`Self::yield_to_senders`].
    is_any_queued: bool,
    /// For chaos tests: all traffic to and from peers is dropped until this time.
    isolated_until: Option<Instant>,
}

impl Outbox {
    pub(super) fn new(transport: TransportContext) -> Self {
        Self {
            transport,
            queues: BTreeMap::new(),
            unreachable: BTreeSet::new(),
            is_any_queued: false,
            isolated_until: None,
        }
    }

    /// Never blocks: drops the message if the queue is full. Must be called within a tokio runtime.
    pub(super) fn send(&mut self, to: ReplicaId, message: v1::RaftMessage) {
        if self.is_isolated() {
            return;
        }
        let transport = &self.transport;
        let queue = self.queues.entry(to).or_insert_with(|| {
            let (queue, receiver) = mpsc::channel(MAX_QUEUED_MESSAGES);
            tokio::spawn(PeerSender::new(to, receiver, transport.clone()).run());
            queue
        });
        self.is_any_queued = true;
        if queue.try_send(message).is_err() {
            self.unreachable.insert(to);
        }
    }

    /// Drops all outgoing messages for `duration`; the driver drops the incoming ones. Never
    /// shortens an earlier isolation, but `None` ends it.
    pub(super) fn isolate(&mut self, duration: Option<Duration>) {
        self.isolated_until = match duration {
            Some(duration) => self.isolated_until.max(Some(Instant::now() + duration)),
            None => None,
        };
    }

    pub(super) fn is_isolated(&self) -> bool {
        self.isolated_until
            .is_some_and(|until| Instant::now() < until)
    }

    /// If messages were queued, yields until the thread's other tasks are idle or a few dozen have
    /// run. Unless many sessions are busy, the messages are then sent or waiting for the network.
    pub(super) async fn yield_to_senders(&mut self) {
        if std::mem::take(&mut self.is_any_queued) {
            tokio::task::yield_now().await;
        }
    }

    /// The peers whose messages were dropped since the last call.
    pub(super) fn take_unreachable(&mut self) -> BTreeSet<ReplicaId> {
        std::mem::take(&mut self.unreachable)
    }

    /// Disconnects from replicas that are no longer members.
    pub(super) fn retain_members(&mut self, members: &Replicas) {
        self.queues.retain(|id, _| members.contains(*id));
    }

    /// Sends a snapshot in the background and reports the outcome to the driver.
    pub(super) fn send_snapshot(&self, snapshots: Snapshots<RealDisk>, snapshot: SnapshotToSend) {
        if self.is_isolated() {
            let (requests, to) = (self.transport.requests.clone(), snapshot.to);
            let is_installed = false;
            // The driver may have stopped.
            tokio::spawn(async move {
                let _ = requests
                    .send(DriverRequest::SnapshotSent { to, is_installed })
                    .await;
            });
            return;
        }
        tokio::spawn(snapshot_sender::send_snapshot(
            self.transport.clone(),
            snapshots,
            snapshot,
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn isolation_is_not_shortened_by_a_later_request() {
        let mut outbox = Outbox::new(TransportContext {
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
