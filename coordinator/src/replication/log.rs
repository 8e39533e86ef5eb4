//! Implements the leader loop's [`Log`] interface by sending requests to the Raft driver task.

use std::collections::{BTreeMap, VecDeque};

use convoy_common::address::CoordinatorAddress;
use convoy_common::limits::MAX_COORDINATORS;
use convoy_consensus::{MembershipChange, ProposalError, ReplicaId};
use convoy_journal::SnapshotMeta;
use convoy_state_machine::codec::{self, CodecError};
use convoy_state_machine::limits::MAX_COMMAND_BYTES;
use convoy_state_machine::{Cluster, Envelope};
use tokio::sync::{mpsc, oneshot, watch};

use super::directory::Addresses;
use super::request::DriverRequest;
use crate::command_log::{Log, LogEvent, ProposalId, ReadId};

/// Capacity of the driver's request queue. If it fills up, the disk cannot keep up and clients
/// should back off.
pub(super) const MAX_QUEUED_REQUESTS: usize = 8_192;

/// Writes a snapshot of the state in the background.
pub(super) type SaveSnapshot = Box<dyn FnMut(SnapshotMeta, Cluster) + Send>;

/// The leader loop's handle to the Raft log.
pub(crate) struct ReplicatedLog {
    requests: mpsc::Sender<DriverRequest>,
    save: SaveSnapshot,
    addresses: watch::Sender<Addresses>,
    /// Addresses from the configuration. They take precedence, since an operator who moves a
    /// coordinator updates them first.
    configured: BTreeMap<ReplicaId, CoordinatorAddress>,
    /// Addresses that peers announced for themselves. Used only as a last resort.
    introduced: BTreeMap<ReplicaId, CoordinatorAddress>,
    last_id: u64,
    /// Errors of requests that never reached the driver.
    local_events: VecDeque<LogEvent>,
    /// A request for a snapshot found the queue full, and must be repeated.
    owes_snapshot_request: bool,
}

impl ReplicatedLog {
    pub(super) fn new(
        requests: mpsc::Sender<DriverRequest>,
        save: SaveSnapshot,
        addresses: watch::Sender<Addresses>,
        configured: BTreeMap<ReplicaId, CoordinatorAddress>,
    ) -> Self {
        Self {
            requests,
            save,
            addresses,
            configured,
            introduced: BTreeMap::new(),
            last_id: 0,
            local_events: VecDeque::new(),
            owes_snapshot_request: false,
        }
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn enqueue(&self, request: DriverRequest) -> Result<(), ProposalError> {
        self.requests
            .try_send(request)
            .map_err(|error| match error {
                // The queue is limited by count, so there are no byte counts to report.
                mpsc::error::TrySendError::Full(_) => ProposalError::Busy {
                    waiting_bytes: 0,
                    limit_bytes: 0,
                },
                mpsc::error::TrySendError::Closed(_) => ProposalError::Stopped,
            })
    }

    fn try_propose(&self, id: ProposalId, envelope: &Envelope) -> Result<(), ProposalError> {
        let data = codec::encode_command(envelope).map_err(|error| too_large(&error))?;
        self.enqueue(DriverRequest::Propose { id, data })
    }
}

/// Logs and converts an encoding error. Encoding a command fails only if it is too large.
fn too_large(error: &CodecError) -> ProposalError {
    tracing::warn!(%error, "rejected a change to the cluster state because it is too large");
    let limit_bytes = MAX_COMMAND_BYTES as u64;
    ProposalError::TooLarge {
        // The actual size is unknown.
        bytes: limit_bytes + 1,
        limit_bytes,
    }
}

impl Log for ReplicatedLog {
    fn propose(&mut self, envelope: Envelope) -> ProposalId {
        let id = ProposalId(self.next_id());
        if let Err(error) = self.try_propose(id, &envelope) {
            self.local_events.push_back(LogEvent::Rejected(id, error));
        }
        id
    }

    fn read_index(&mut self) -> ReadId {
        let id = ReadId(self.next_id());
        if let Err(error) = self.enqueue(DriverRequest::Read(id)) {
            self.local_events
                .push_back(LogEvent::ReadReady(id, Err(error)));
        }
        id
    }

    fn change_membership(&mut self, change: MembershipChange) -> ProposalId {
        let id = ProposalId(self.next_id());
        if let Err(error) = self.enqueue(DriverRequest::Change { id, change }) {
            self.local_events.push_back(LogEvent::Rejected(id, error));
        }
        id
    }

    fn transfer_leadership(&mut self) {
        let (reply, _response) = oneshot::channel();
        if let Err(error) = self.enqueue(DriverRequest::Transfer { to: None, reply }) {
            tracing::warn!(why = %error, "could not start transferring leadership to another coordinator");
        }
    }

    fn request_snapshot(&mut self) {
        self.owes_snapshot_request = self.enqueue(DriverRequest::Snapshot).is_err();
    }

    fn save_snapshot(&mut self, meta: SnapshotMeta, cluster: Cluster) {
        (self.save)(meta, cluster);
    }

    fn publish_addresses(&mut self, cluster: &Cluster) {
        let committed = cluster.replicas().filter_map(|(id, replica)| {
            let address = format!("http://{}", replica.raft_address).parse();
            Some((ReplicaId(id.0), address.ok()?))
        });
        let introduced = self.introduced.clone().into_iter();
        let configured = self.configured.iter();
        let configured = configured.map(|(id, address)| (*id, address.clone()));
        // For the same id, a later source overrides an earlier one.
        let mut addresses: Addresses = introduced.chain(committed).chain(configured).collect();
        addresses.epoch = cluster.epoch();
        self.addresses.send_if_modified(|published| {
            let has_changed = *published != addresses;
            *published = addresses;
            has_changed
        });
    }

    fn introduce(&mut self, id: ReplicaId, address: &str, cluster: &Cluster) {
        let Ok(address) = format!("http://{address}").parse() else {
            return;
        };
        self.introduced.insert(id, address);
        // Bound the map by starting over. Peers introduce themselves again when they reconnect.
        if self.introduced.len() > MAX_COORDINATORS {
            self.introduced.retain(|other, _| *other == id);
        }
        self.publish_addresses(cluster);
    }

    fn next_event(&mut self) -> Option<LogEvent> {
        // The leader loop calls this at least once per tick.
        if self.owes_snapshot_request {
            self.request_snapshot();
        }
        self.local_events.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_request_that_finds_the_queue_full_is_repeated_until_it_fits() {
        let (requests, mut queue) = mpsc::channel(1);
        let save: SaveSnapshot = Box::new(|_, _| {});
        let addresses = watch::Sender::new(Addresses::default());
        let mut log = ReplicatedLog::new(requests, save, addresses, BTreeMap::new());
        log.read_index();
        log.request_snapshot();
        assert!(matches!(queue.try_recv(), Ok(DriverRequest::Read(_))));
        assert!(log.next_event().is_none());
        assert!(matches!(queue.try_recv(), Ok(DriverRequest::Snapshot)));
        assert!(log.next_event().is_none());
        assert!(queue.is_empty());
    }
}
