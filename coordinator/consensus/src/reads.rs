//! Tracks pending linearizable reads (Raft's ReadIndex).
//!
//! A *round* is one exchange of heartbeats, by which the leader confirms that a majority still
//! follows it. Reads that arrive together share one round. A read never joins a round that started
//! before it arrived. The leader runs one round at a time, so batches grow with the load.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::error::ProposalError;
use crate::output::ReadId;
use crate::payload::Author;

/// The size of the request context that uniquely identifies a round: the replica's id, its
/// process's id (incarnation) and the round number.
const CONTEXT_BYTES: usize = 24;

#[derive(Debug)]
struct Round {
    reads: Vec<PendingRead>,
    sent_tick: u64,
}

#[derive(Clone, Copy, Debug)]
struct PendingRead {
    id: ReadId,
    arrival_tick: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Reads {
    waiting: Vec<PendingRead>,
    rounds: BTreeMap<u64, Round>,
    newest_round: u64,
    results: Vec<(ReadId, Result<u64, ProposalError>)>,
}

impl Reads {
    pub(crate) fn enqueue(&mut self, id: ReadId, now: u64) {
        self.waiting.push(PendingRead {
            id,
            arrival_tick: now,
        });
    }

    pub(crate) fn reject(&mut self, id: ReadId, error: ProposalError) {
        self.results.push((id, Err(error)));
    }

    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether a round is under way.
    pub(crate) fn has_round(&self) -> bool {
        !self.rounds.is_empty()
    }

    /// Starts a round for all waiting reads and returns its request context.
    pub(crate) fn start_round(&mut self, author: Author, now: u64) -> Bytes {
        self.newest_round += 1;
        let round = Round {
            reads: std::mem::take(&mut self.waiting),
            sent_tick: now,
        };
        self.rounds.insert(self.newest_round, round);
        let mut context = BytesMut::with_capacity(CONTEXT_BYTES);
        context.put_u64(author.replica);
        context.put_u64(author.incarnation);
        context.put_u64(self.newest_round);
        context.freeze()
    }

    /// Completes a round that a majority has confirmed. Ignores the rounds of other processes.
    pub(crate) fn confirm(&mut self, author: Author, mut context: &[u8], index: u64) {
        // Each `get_u64` consumes the next field, in the order in which `start_round` wrote them.
        if context.len() != CONTEXT_BYTES
            || context.get_u64() != author.replica
            || context.get_u64() != author.incarnation
        {
            return;
        }
        let Some(round) = self.rounds.remove(&context.get_u64()) else {
            return;
        };
        let confirmed = round.reads.iter().map(|read| (read.id, Ok(index)));
        self.results.extend(confirmed);
    }

    /// Completes all waiting reads without confirmation. Used only to inject a bug in simulations.
    pub(crate) fn confirm_waiting(&mut self, index: u64) {
        let waiting = self.waiting.drain(..);
        self.results
            .extend(waiting.map(|read| (read.id, Ok(index))));
    }

    /// Requeues the reads of rounds that may have been lost. `should_retry` gets the tick at which
    /// a round was sent.
    pub(crate) fn retry(&mut self, should_retry: impl Fn(u64) -> bool) {
        let waiting = &mut self.waiting;
        self.rounds.retain(|_, round| {
            let is_lost = should_retry(round.sent_tick);
            if is_lost {
                waiting.append(&mut round.reads);
            }
            !is_lost
        });
    }

    /// Fails the reads that have waited for `ticks` or longer.
    pub(crate) fn expire(&mut self, now: u64, ticks: u64) {
        let results = &mut self.results;
        let mut keep = |read: &PendingRead| {
            let is_live = now < read.arrival_tick + ticks;
            if !is_live {
                results.push((read.id, Err(ProposalError::TimedOut { ticks })));
            }
            is_live
        };
        self.waiting.retain(&mut keep);
        self.rounds.retain(|_, round| {
            round.reads.retain(&mut keep);
            !round.reads.is_empty()
        });
    }

    pub(crate) fn take_results(&mut self) -> Vec<(ReadId, Result<u64, ProposalError>)> {
        std::mem::take(&mut self.results)
    }
}
