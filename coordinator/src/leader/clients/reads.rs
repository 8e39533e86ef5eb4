//! Reads of clients: answered once it is sure that nothing newer was acknowledged elsewhere.

use std::collections::BTreeMap;

use convoy_consensus::ProposalError;

use crate::command_log::{Log, ReadId};
use crate::leader::{ClientRequest, Leader, Refused};

/// Reads that wait.
#[derive(Debug, Default)]
pub(super) struct Reads {
    /// For the others to confirm that this leader still leads.
    unconfirmed: BTreeMap<ReadId, ClientRequest>,
    /// For the state to be the one after an entry.
    confirmed: BTreeMap<u64, Vec<ClientRequest>>,
}

impl Reads {
    /// Reads whose answer would come from a leader that is none.
    pub(super) fn refuse_all(&mut self, refused: &Refused) {
        let reads = std::mem::take(self);
        let unconfirmed = reads.unconfirmed.into_values();
        for request in unconfirmed.chain(reads.confirmed.into_values().flatten()) {
            request.refuse(refused.clone());
        }
    }
}

impl<L: Log> Leader<L> {
    /// Answers `request` later, from a state that holds everything that was acknowledged before now.
    pub(super) fn read(&mut self, request: ClientRequest) {
        let read = self.proposals.log.read();
        self.clients.reads.unconfirmed.insert(read, request);
    }

    pub(in crate::leader) fn read_ready(
        &mut self,
        read: ReadId,
        answer: Result<u64, ProposalError>,
    ) {
        let Some(request) = self.clients.reads.unconfirmed.remove(&read) else {
            return;
        };
        match answer {
            // A read that was confirmed for the leader of before.
            Ok(_) if !self.leadership.leads() => {
                request.refuse(Refused::not_leader(&self.directory));
            }
            Ok(index) if index <= self.applied => self.serve(request),
            Ok(index) => {
                let waiting = self.clients.reads.confirmed.entry(index).or_default();
                waiting.push(request);
            }
            Err(why) => request.refuse(Refused::by_log(why, &self.directory)),
        }
    }

    /// The state became newer.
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
