//! A single-node log for tests of the leader loop: commands commit immediately and aren't stored.

use std::collections::VecDeque;

use convoy_consensus::{MembershipChange, ProposalError, Role};
use convoy_journal::SnapshotMeta;
use convoy_state_machine::{Cluster, Envelope};

use super::{Log, LogEvent, ProposalId, ReadId};

/// The coordinator is the leader from the start, in this term.
pub(crate) const TERM: u64 = 1;

#[derive(Debug)]
pub(crate) struct InMemoryLog {
    /// While set, no events are delivered, as with a slow disk or follower.
    pub(crate) is_stalled: bool,
    /// While set, every proposal is rejected with it.
    pub(crate) rejection: Option<ProposalError>,
    last_id: u64,
    index: u64,
    events: VecDeque<LogEvent>,
}

impl Default for InMemoryLog {
    fn default() -> Self {
        let elected = LogEvent::RoleChanged(Role::Leader {
            term: TERM,
            is_settled: true,
        });
        Self {
            is_stalled: false,
            rejection: None,
            last_id: 0,
            index: 0,
            events: [elected].into(),
        }
    }
}

impl InMemoryLog {
    /// Discards everything that was proposed during a stall, and ends the stall.
    pub(crate) fn drop_pending(&mut self) {
        self.events.clear();
        self.is_stalled = false;
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }
}

impl Log for InMemoryLog {
    fn propose(&mut self, envelope: Envelope) -> ProposalId {
        let id = ProposalId(self.next_id());
        if let Some(error) = self.rejection.clone() {
            self.events.push_back(LogEvent::Rejected(id, error));
            return id;
        }
        self.index += 1;
        let proposal = Some(id);
        self.events
            .push_back(LogEvent::Committed { proposal, envelope });
        self.events.push_back(LogEvent::Applied(self.index));
        id
    }

    fn read_index(&mut self) -> ReadId {
        let id = ReadId(self.next_id());
        let ready = LogEvent::ReadReady(id, Ok(self.index));
        self.events.push_back(ready);
        id
    }

    fn change_membership(&mut self, _: MembershipChange) -> ProposalId {
        let id = ProposalId(self.next_id());
        self.events.push_back(LogEvent::MembershipCommitted(id));
        id
    }

    fn transfer_leadership(&mut self) {}

    fn request_snapshot(&mut self) {}

    fn save_snapshot(&mut self, _: SnapshotMeta, _: Cluster) {}

    fn publish_addresses(&mut self, _: &Cluster) {}

    fn next_event(&mut self) -> Option<LogEvent> {
        if self.is_stalled {
            return None;
        }
        self.events.pop_front()
    }
}
