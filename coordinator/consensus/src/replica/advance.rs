//! The `Ready` loop of raft-rs: proposes queued commands, persists entries, sends messages and
//! delivers committed entries, in the order that durability requires.

use convoy_common::ids::ReplicaId;
use convoy_journal::{Disk, HardState, Position, SnapshotMeta};
use convoy_proto::raft::v1;
use convoy_proto::raft::v1::raft_message::Body;
use raft::eraftpb::{Entry, EntryType, Message, MessageType, Snapshot};
use raft::{Ready, StateRole};

use super::{Mutation, PendingStep, Replica};
use crate::error::{FatalError, ProposalError};
use crate::membership::{self, Replicas};
use crate::output::{CommittedCommand, Output, ProposalId, SnapshotToSend};
use crate::payload;
use crate::storage::entry_bytes;
use crate::wire::{hard_state_to_journal, to_journal, to_wire};

/// A batch of this size (hundreds of small commands) is worth its own fsync even while another
/// entry is uncommitted.
const MIN_PIPELINED_BYTES: u64 = 64 << 10;

/// The callback that sends a message to a peer.
pub(super) type SendFn<'a> = dyn FnMut(ReplicaId, v1::RaftMessage) + 'a;

impl<D: Disk> Replica<D> {
    /// Processes all pending work and appends the results to `out`. A leader's entries go to `send`
    /// before its own fsync, so that followers write in parallel. Votes and acknowledgements go
    /// after the fsync.
    ///
    /// # Errors
    /// If the replica must stop. Messages already passed to `send` remain valid.
    pub fn advance(&mut self, send: &mut SendFn<'_>, out: &mut Output) -> Result<(), FatalError> {
        while let Some(step) = self.next_step(send, out)? {
            step.complete(send, out)?;
        }
        Ok(())
    }

    /// The first half of one [`advance`](Self::advance) iteration, for callers that have work to do
    /// before blocking on the disk. Sends the messages that need no fsync. Returns `None` when no
    /// work is left; only then is `out` complete.
    ///
    /// # Errors
    /// As `advance`.
    pub fn next_step(
        &mut self,
        send: &mut SendFn<'_>,
        out: &mut Output,
    ) -> Result<Option<PendingStep<'_, D>>, FatalError> {
        if let Some(error) = self.pending_fatal.take() {
            return Err(self.stop(error));
        }
        if self.has_stopped {
            return Err(FatalError::Stopped);
        }
        self.send_rejections(send);
        self.propose_waiting();
        self.start_read_round();
        if !self.raw.has_ready() {
            self.finish_output(out);
            return Ok(None);
        }
        let mut ready = self.raw.ready();
        self.send_all(ready.take_messages(), send, out);
        Ok(Some(PendingStep::new(self, ready)))
    }

    fn send_rejections(&mut self, send: &mut SendFn<'_>) {
        let (envelope, term) = (self.envelope(), self.raw.raft.term);
        for (to, rejection) in std::mem::take(&mut self.pending_rejections) {
            send(
                ReplicaId(to),
                envelope.wrap(to, term, Body::Refusal(rejection)),
            );
        }
    }

    /// Batches queued commands into entries while raft-rs accepts them. Each entry costs an fsync
    /// and messages on every replica, so a small batch waits until the previous entry is committed.
    fn propose_waiting(&mut self) {
        while self.proposals.has_waiting() && self.raw.raft.state == StateRole::Leader {
            let log = &self.raw.raft.raft_log;
            let min_bytes = MIN_PIPELINED_BYTES.min(self.config.limits.max_entry_bytes);
            if log.committed < log.last_index() && self.proposals.waiting_bytes() < min_bytes {
                return;
            }
            let batch = self
                .proposals
                .next_batch(self.config.limits.max_entry_bytes);
            let ids: Vec<ProposalId> = batch.iter().map(|(id, _)| *id).collect();
            let data = payload::encode(self.author, batch.clone());
            if !self.raw_propose(data) {
                self.proposals.requeue(batch);
                return;
            }
            let term = self.raw.raft.term;
            for id in ids {
                self.proposals.mark_in_flight(id, term);
            }
        }
    }

    /// Returns whether raft-rs accepted the entry. It declines if too much is uncommitted or
    /// leadership is being transferred.
    fn raw_propose(&mut self, data: bytes::Bytes) -> bool {
        let entry = Entry {
            data,
            ..Entry::default()
        };
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.set_entries(vec![entry].into());
        self.raw.raft.step(message).is_ok()
    }

    /// Starts one confirmation round for all waiting reads, including those whose round may have
    /// been lost.
    fn start_read_round(&mut self) {
        let raft = &self.raw.raft;
        let leader_and_term = (raft.leader_id, raft.term);
        let has_changed = leader_and_term != self.read_leader_and_term;
        self.read_leader_and_term = leader_and_term;
        let is_leader = raft.state == StateRole::Leader;
        let retry_before = self.now.saturating_sub(self.config.read_retry_ticks());
        // A round may have been lost if the leader or term has changed, or if a follower has had no
        // response for too long.
        self.reads
            .retry(|sent| has_changed || (!is_leader && sent < retry_before));
        // A leader runs one round at a time, since its heartbeats retry that round. A follower
        // doesn't wait, because its request may have been lost.
        if !self.reads.has_waiting() || (is_leader && self.reads.has_round()) {
            return;
        }
        if self.is_mutated(Mutation::SkipReadQuorum) {
            self.reads.confirm_waiting(raft.raft_log.committed);
            return;
        }
        // raft-rs silently drops a read if there is no leader, or the leader has not committed in
        // its term yet.
        let can_start = match raft.state {
            StateRole::Leader => raft.commit_to_current_term(),
            StateRole::Follower => raft.leader_id != raft::INVALID_ID,
            StateRole::Candidate | StateRole::PreCandidate => false,
        };
        if can_start {
            let context = self.reads.start_round(self.author, self.now);
            self.raw.read_index(context.to_vec());
        }
    }

    /// The second half of a step: persists `ready`, sends the remaining messages and delivers
    /// committed entries.
    pub(super) fn complete(
        &mut self,
        mut ready: Ready,
        send: &mut SendFn<'_>,
        out: &mut Output,
    ) -> Result<(), FatalError> {
        let persisted_messages = ready.take_persisted_messages();
        if self.is_mutated(Mutation::SendBeforeSync) {
            self.send_all(persisted_messages, send, out);
            self.persist(&mut ready, out)?;
        } else {
            self.persist(&mut ready, out)?;
            self.send_all(persisted_messages, send, out);
        }
        for state in ready.take_read_states() {
            self.reads
                .confirm(self.author, &state.request_ctx, state.index);
        }
        // Tell raft-rs that `ready` is persisted. That may commit further entries and produce
        // further messages, which it returns in `light_ready`.
        let mut committed = ready.take_committed_entries();
        let mut light_ready = self.raw.advance_append(ready);
        if let Some(commit) = light_ready.commit_index() {
            self.hard_state.commit = commit;
        }
        self.send_all(light_ready.take_messages(), send, out);
        committed.append(&mut light_ready.take_committed_entries());
        for entry in committed {
            self.deliver_entry(entry, out)?;
        }
        // raft-rs needs the applied index to track pending membership changes and to leave a joint
        // configuration.
        if self.applied.index > self.raw.raft.raft_log.applied {
            self.raw.advance_apply_to(self.applied.index);
        }
        self.override_election_timeout(false);
        Ok(())
    }

    fn send_all(&mut self, messages: Vec<Message>, send: &mut SendFn<'_>, out: &mut Output) {
        let envelope = self.envelope();
        for message in messages {
            let to = ReplicaId(message.to);
            let is_snapshot = message.get_msg_type() == MessageType::MsgSnapshot;
            let meta = is_snapshot.then(|| to_snapshot_meta(message.get_snapshot()));
            let storage_ids = || self.storage_ids.all().collect();
            let Some(message) = to_wire(envelope, message, storage_ids) else {
                continue;
            };
            // A snapshot message goes to the caller instead, which must send the file first.
            match meta {
                Some(meta) => {
                    let snapshot = SnapshotToSend { to, meta, message };
                    out.snapshots_to_send.push(snapshot);
                }
                None => send(to, message),
            }
        }
    }

    /// Makes the snapshot, hard state and entries of `ready` durable, as far as messages or commits
    /// depend on them.
    fn persist(&mut self, ready: &mut Ready, out: &mut Output) -> Result<(), FatalError> {
        if !ready.snapshot().is_empty() {
            let meta = to_snapshot_meta(ready.snapshot());
            self.install_snapshot(meta, out)?;
        }
        if let Some(state) = ready.hs() {
            self.hard_state = hard_state_to_journal(state);
        }
        if !ready.must_sync() {
            // At most the commit index changed. It is written with the next batch; see the crate's
            // documentation.
            return Ok(());
        }
        let entries = ready.take_entries();
        self.write(&entries)?;
        self.bytes_since_snapshot += entries.iter().map(entry_bytes).sum::<u64>();
        self.raw.mut_store().append(&entries);
        Ok(())
    }

    /// Appends `entries` with one sync. They are split before each membership change, so that the
    /// commit index is written there. Otherwise a torn write could keep a change but lose the fact
    /// that the previous one is committed.
    fn write(&mut self, entries: &[Entry]) -> Result<(), FatalError> {
        let is_change = |entry: &Entry| entry.get_entry_type() != EntryType::EntryNormal;
        // `rest` holds the entries that are not written yet, and `written` counts those that are.
        // The first entry needs no split before it.
        let mut rest: Vec<_> = entries.iter().map(to_journal).collect();
        let mut changes = entries.iter().enumerate().skip(1);
        let mut written = 0;
        while let Some((offset, _)) = changes.find(|(_, entry)| is_change(entry)) {
            // Write the entries before this change, with a commit index that does not go past them.
            let later = rest.split_off(offset - written);
            written = offset;
            let last = rest.last().map_or(0, |entry| entry.index);
            let hard_state = HardState {
                commit: self.hard_state.commit.min(last),
                ..self.hard_state
            };
            let sync = false;
            self.journal.append(Some(hard_state), &rest, sync)?;
            rest = later;
        }
        let sync = !self.is_mutated(Mutation::AcknowledgeBeforeSync);
        self.journal.append(Some(self.hard_state), &rest, sync)?;
        Ok(())
    }

    /// Replaces the state and log with a leader's snapshot, whose file is already on disk.
    fn install_snapshot(&mut self, meta: SnapshotMeta, out: &mut Output) -> Result<(), FatalError> {
        self.journal.restart_after(meta.position())?;
        self.applied = meta.position();
        self.members = Replicas::from_conf_state(&membership::conf_state(&meta));
        self.members_changed = true;
        self.bytes_since_snapshot = 0;
        // The snapshot already covers the commands in `out` that the caller has not applied yet.
        for committed in out.committed.drain(..) {
            if let Some(id) = committed.proposal {
                out.rejected.push((id, ProposalError::OutcomeUnknown));
            }
        }
        out.restore = Some(meta.clone());
        self.raw.mut_store().restart_after(meta);
        Ok(())
    }

    /// Passes the commands of a committed entry to `out`, or applies its membership change.
    fn deliver_entry(&mut self, entry: Entry, out: &mut Output) -> Result<(), FatalError> {
        let position = Position {
            index: entry.index,
            term: entry.term,
        };
        assert_eq!(
            position.index,
            self.applied.index + 1,
            "entries come in order"
        );
        self.applied = position;
        let malformed = |reason: String| FatalError::MalformedEntry {
            index: position.index,
            reason,
        };
        match entry.get_entry_type() {
            // A new leader's first entry.
            EntryType::EntryNormal if entry.data.is_empty() => {}
            EntryType::EntryNormal => {
                let (is_own, commands) =
                    payload::decode(self.author, entry.data).map_err(malformed)?;
                for command in commands {
                    let id = ProposalId(command.proposal);
                    out.committed.push(CommittedCommand {
                        index: position.index,
                        term: position.term,
                        proposal: if is_own {
                            self.proposals.on_committed(id)
                        } else {
                            None
                        },
                        data: command.data,
                    });
                }
            }
            EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
                self.apply_change(position.index, entry.data, out)
                    .map_err(malformed)?;
            }
        }
        Ok(())
    }

    fn apply_change(
        &mut self,
        index: u64,
        data: bytes::Bytes,
        out: &mut Output,
    ) -> Result<(), String> {
        let (change, proposer) = membership::decode(data)?;
        match self.raw.apply_conf_change(&change) {
            Ok(state) => {
                self.members = Replicas::from_conf_state(&state);
                self.members_changed = true;
            }
            // Safe to skip: the change fails identically on every replica.
            Err(error) => {
                tracing::error!(index, %error, "ignoring an invalid Raft membership change")
            }
        }
        if let Some(proposer) = proposer.filter(|proposer| self.author.matches(proposer))
            && let Some(id) = self.proposals.on_committed(ProposalId(proposer.proposal))
        {
            out.committed_changes.push((id, index));
        }
        let raft = &mut self.raw.raft;
        if raft.state == StateRole::Leader && !raft.promotable() {
            // The leader was removed. raft-rs would keep it as leader and panic at its next commit.
            raft.become_follower(raft.term, raft::INVALID_ID);
        }
        Ok(())
    }

    /// Adds rejections, read results, role and membership changes, and the snapshot request to
    /// `out`.
    fn finish_output(&mut self, out: &mut Output) {
        let raft = &self.raw.raft;
        let leader_term = (raft.state == StateRole::Leader).then_some(raft.term);
        self.proposals.reject_stale(leader_term);
        if leader_term.is_none() {
            let leader = self.known_leader();
            self.proposals
                .reject_waiting(&ProposalError::NotLeader { leader });
        }
        out.rejected.append(&mut self.proposals.take_rejected());
        out.reads.append(&mut self.reads.take_results());
        out.applied = self.applied.index;
        let role = self.role();
        if self.reported_role != Some(role) {
            self.reported_role = Some(role);
            out.role = Some(role);
        }
        if self.members_changed {
            self.members_changed = false;
            out.members = Some(self.members.clone());
        }
        let store = self.raw.store();
        let newest = store.snapshot_meta().map_or(0, |meta| meta.index);
        out.snapshot_due = self.applied.index > newest
            && (store.is_snapshot_needed()
                || self.bytes_since_snapshot > self.config.limits.compact_after_bytes);
    }
}

fn to_snapshot_meta(snapshot: &Snapshot) -> SnapshotMeta {
    let metadata = snapshot.get_metadata();
    let members = Replicas::from_conf_state(metadata.get_conf_state());
    members.to_meta(metadata.index, metadata.term)
}
