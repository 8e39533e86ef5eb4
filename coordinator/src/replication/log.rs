//! The log as the leader loop sees it: requests to the replica's driver.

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
use super::request::Request;
use crate::command_log::{Log, LogEvent, ProposalId, ReadId};

/// Requests that wait for the replica's driver. More means that the disk can't keep up, and clients should wait.
pub(super) const QUEUED_REQUESTS: usize = 8_192;

/// Writes a state beside everything else.
pub(super) type Save = Box<dyn FnMut(SnapshotMeta, Cluster) + Send>;

/// The leader loop's end.
pub(crate) struct ReplicatedLog {
    requests: mpsc::Sender<Request>,
    save: Save,
    addresses: watch::Sender<Addresses>,
    /// From the configuration: whoever moves a coordinator writes it there first.
    configured: BTreeMap<ReplicaId, CoordinatorAddress>,
    /// As others have named themselves; the last resort.
    introduced: BTreeMap<ReplicaId, CoordinatorAddress>,
    named: u64,
    /// What needs no driver to be known.
    events: VecDeque<LogEvent>,
}

impl ReplicatedLog {
    pub(super) fn new(
        requests: mpsc::Sender<Request>,
        save: Save,
        addresses: watch::Sender<Addresses>,
        configured: BTreeMap<ReplicaId, CoordinatorAddress>,
    ) -> Self {
        Self {
            requests,
            save,
            addresses,
            configured,
            introduced: BTreeMap::new(),
            named: 0,
            events: VecDeque::new(),
        }
    }

    fn name(&mut self) -> u64 {
        self.named += 1;
        self.named
    }

    /// Whether the driver will hear of it.
    fn ask(&self, request: Request) -> Result<(), ProposalError> {
        self.requests
            .try_send(request)
            .map_err(|error| match error {
                mpsc::error::TrySendError::Full(_) => ProposalError::Busy {
                    waiting_bytes: 0,
                    limit_bytes: 0,
                },
                mpsc::error::TrySendError::Closed(_) => ProposalError::Stopped,
            })
    }

    fn try_propose(&self, id: ProposalId, envelope: &Envelope) -> Result<(), ProposalError> {
        let data = codec::encode_command(envelope).map_err(|error| too_large(&error))?;
        self.ask(Request::Propose { id, data })
    }
}

/// There is no other reason for which a command can't be encoded.
fn too_large(error: &CodecError) -> ProposalError {
    tracing::warn!(%error, "command refused");
    let limit_bytes = MAX_COMMAND_BYTES as u64;
    ProposalError::TooLarge {
        bytes: limit_bytes + 1,
        limit_bytes,
    }
}

impl Log for ReplicatedLog {
    fn propose(&mut self, envelope: Envelope) -> ProposalId {
        let id = ProposalId(self.name());
        if let Err(why) = self.try_propose(id, &envelope) {
            self.events.push_back(LogEvent::Rejected(id, why));
        }
        id
    }

    fn read(&mut self) -> ReadId {
        let id = ReadId(self.name());
        if let Err(why) = self.ask(Request::Read(id)) {
            self.events.push_back(LogEvent::ReadReady(id, Err(why)));
        }
        id
    }

    fn change(&mut self, change: MembershipChange) -> ProposalId {
        let id = ProposalId(self.name());
        if let Err(why) = self.ask(Request::Change { id, change }) {
            self.events.push_back(LogEvent::Rejected(id, why));
        }
        id
    }

    fn hand_over(&mut self) {
        let (reply, _unheard) = oneshot::channel();
        if let Err(why) = self.ask(Request::Transfer { to: None, reply }) {
            tracing::warn!(%why, "leadership can't be handed over");
        }
    }

    fn save(&mut self, meta: SnapshotMeta, cluster: Cluster) {
        (self.save)(meta, cluster);
    }

    fn publish_addresses(&mut self, cluster: &Cluster) {
        let known = cluster.replicas().filter_map(|(id, replica)| {
            let address = format!("http://{}", replica.raft_address).parse();
            Some((ReplicaId(id.0), address.ok()?))
        });
        let introduced = self.introduced.clone().into_iter();
        let configured = self.configured.iter();
        let configured = configured.map(|(id, address)| (*id, address.clone()));
        let mut addresses: Addresses = introduced.chain(known).chain(configured).collect();
        addresses.epoch = cluster.epoch();
        self.addresses.send_if_modified(|published| {
            let changes = *published != addresses;
            *published = addresses;
            changes
        });
    }

    fn introduce(&mut self, id: ReplicaId, address: &str, cluster: &Cluster) {
        let Ok(address) = format!("http://{address}").parse() else {
            return;
        };
        self.introduced.insert(id, address);
        if self.introduced.len() > MAX_COORDINATORS {
            self.introduced.retain(|other, _| *other == id);
        }
        self.publish_addresses(cluster);
    }

    fn next_event(&mut self) -> Option<LogEvent> {
        self.events.pop_front()
    }
}
