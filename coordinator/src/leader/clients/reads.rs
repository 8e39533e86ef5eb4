//! Linearizable client reads. A read is served once a quorum has confirmed this leader and the
//! state has caught up with the read index.

use std::collections::BTreeMap;

use convoy_consensus::ProposalError;

use crate::command_log::{Log, ReadId};
use crate::leader::{ClientRequest, Leader, LeaderError};

#[derive(Debug, Default)]
pub(super) struct PendingReads {
    /// Waiting for a quorum to confirm leadership.
    unconfirmed: BTreeMap<ReadId, ClientRequest>,
    /// Waiting for this log index to be applied.
    confirmed: BTreeMap<u64, Vec<ClientRequest>>,
}

impl PendingReads {
    /// Call on loss of leadership.
    pub(super) fn reject_all(&mut self, error: &LeaderError) {
        let reads = std::mem::take(self);
        let unconfirmed = reads.unconfirmed.into_values();
        for request in unconfirmed.chain(reads.confirmed.into_values().flatten()) {
            request.reject(error.clone());
        }
    }
}

impl<L: Log> Leader<L> {
    /// Serves `request` later, from a state that includes every write acknowledged so far.
    pub(super) fn start_read(&mut self, request: ClientRequest) {
        let read = self.proposals.log.read_index();
        self.clients.reads.unconfirmed.insert(read, request);
    }

    pub(in crate::leader) fn on_read_ready(
        &mut self,
        read: ReadId,
        result: Result<u64, ProposalError>,
    ) {
        let Some(request) = self.clients.reads.unconfirmed.remove(&read) else {
            return;
        };
        match result {
            // Leadership was lost after the read was confirmed.
            Ok(_) if !self.leadership.is_leader() => {
                request.reject(LeaderError::not_leader(&self.directory));
            }
            Ok(index) if index <= self.applied => self.serve(request),
            Ok(index) => {
                let waiting = self.clients.reads.confirmed.entry(index).or_default();
                waiting.push(request);
            }
            Err(reason) => request.reject(LeaderError::from_log_error(reason, &self.directory)),
        }
    }

    /// Serves the reads whose index has now been applied.
    pub(in crate::leader) fn serve_reads(&mut self) {
        while let Some(first) = self.clients.reads.confirmed.first_entry()
            && *first.key() <= self.applied
        {
            for request in first.remove() {
                self.serve(request);
            }
        }
    }
}
