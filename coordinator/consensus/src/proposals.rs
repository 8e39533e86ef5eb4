//! Tracks the commands proposed to this Raft replica until they are committed or rejected.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::error::ProposalError;
use crate::output::ProposalId;
use crate::payload::accounted_bytes;

/// Commands that are queued for a log entry, or in an entry that is not committed yet.
#[derive(Debug, Default)]
pub(crate) struct Proposals {
    waiting: VecDeque<(ProposalId, Bytes)>,
    waiting_bytes: u64,
    /// Maps each proposal to the term of its entry.
    in_flight: BTreeMap<ProposalId, u64>,
    rejected: Vec<(ProposalId, ProposalError)>,
}

impl Proposals {
    pub(crate) fn waiting_bytes(&self) -> u64 {
        self.waiting_bytes
    }

    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(crate) fn enqueue(&mut self, id: ProposalId, data: Bytes) {
        self.waiting_bytes += accounted_bytes(&data);
        self.waiting.push_back((id, data));
    }

    pub(crate) fn reject(&mut self, id: ProposalId, error: ProposalError) {
        self.rejected.push((id, error));
    }

    /// Dequeues as many commands as fit in one entry, and at least one if any is waiting.
    pub(crate) fn next_batch(&mut self, max_bytes: u64) -> Vec<(ProposalId, Bytes)> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some((_, data)) = self.waiting.front() {
            bytes += accounted_bytes(data);
            if bytes > max_bytes && !batch.is_empty() {
                break;
            }
            let Some(command) = self.waiting.pop_front() else {
                break;
            };
            self.waiting_bytes -= accounted_bytes(&command.1);
            batch.push(command);
        }
        batch
    }

    /// Puts a batch that raft-rs did not accept back at the front of the queue.
    pub(crate) fn requeue(&mut self, batch: Vec<(ProposalId, Bytes)>) {
        for command in batch.into_iter().rev() {
            self.waiting_bytes += accounted_bytes(&command.1);
            self.waiting.push_front(command);
        }
    }

    pub(crate) fn mark_in_flight(&mut self, id: ProposalId, term: u64) {
        self.in_flight.insert(id, term);
    }

    /// Completes a proposal. Returns its id if it was still in flight.
    pub(crate) fn on_committed(&mut self, id: ProposalId) -> Option<ProposalId> {
        self.in_flight.remove(&id).map(|_| id)
    }

    /// Rejects all queued commands with `error`.
    pub(crate) fn reject_waiting(&mut self, error: &ProposalError) {
        self.waiting_bytes = 0;
        let waiting = self.waiting.drain(..);
        let rejections = waiting.map(|(id, _)| (id, error.clone()));
        self.rejected.extend(rejections);
    }

    /// Fails the in-flight proposals of terms other than `leader_term` with an unknown outcome.
    /// `leader_term` is `None` if this replica is not the leader.
    pub(crate) fn reject_stale(&mut self, leader_term: Option<u64>) {
        let rejected = &mut self.rejected;
        self.in_flight.retain(|id, term| {
            let is_current = leader_term == Some(*term);
            if !is_current {
                rejected.push((*id, ProposalError::OutcomeUnknown));
            }
            is_current
        });
    }

    pub(crate) fn take_rejected(&mut self) -> Vec<(ProposalId, ProposalError)> {
        std::mem::take(&mut self.rejected)
    }
}
