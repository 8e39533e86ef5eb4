//! Raft membership changes and leadership transfer.

use convoy_common::ids::ReplicaId;
use convoy_journal::Disk;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};

use super::Replica;
use crate::error::ProposalError;
use crate::membership::{MAX_PROMOTION_LAG, MembershipChange};
use crate::output::ProposalId;

impl<D: Disk> Replica<D> {
    /// Proposes a membership change. The result appears in
    /// [`Output::committed_changes`](crate::Output::committed_changes) or
    /// [`Output::rejected`](crate::Output::rejected). A change of several members is reported when
    /// its joint configuration starts; the next change must wait until Raft has left that
    /// configuration.
    pub fn change_membership(&mut self, id: ProposalId, change: MembershipChange) {
        match self.propose_change(id, change) {
            Ok(term) => self.proposals.mark_in_flight(id, term),
            Err(error) => self.proposals.reject(id, error),
        }
    }

    /// Validates and proposes the change. Returns the current term.
    fn propose_change(
        &mut self,
        id: ProposalId,
        change: MembershipChange,
    ) -> Result<u64, ProposalError> {
        self.check_leadership()?;
        let raft = &self.raw.raft;
        // A leader must first commit an entry of its own term (Ongaro's 2015 correction).
        if !raft.commit_to_current_term() {
            return Err(ProposalError::LeaderNotReady);
        }
        // raft-rs would silently replace the change with an empty entry.
        if raft.has_pending_conf() || self.members.is_joint() {
            return Err(ProposalError::ChangeInProgress);
        }
        change.check(&self.members, self.config.id)?;
        if let Some(replica) = change.promoted() {
            self.check_caught_up(replica)?;
        }
        let mut entry = Entry {
            data: change.encode(&self.author.proposer(id)),
            ..Entry::default()
        };
        entry.set_entry_type(EntryType::EntryConfChangeV2);
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.set_entries(vec![entry].into());
        self.raw.raft.step(message).map_err(|_| {
            // The only remaining cause of failure is too much uncommitted data.
            ProposalError::Busy {
                waiting_bytes: self.raw.raft.uncommitted_size() as u64,
                limit_bytes: self.config.limits.max_uncommitted_bytes,
            }
        })?;
        Ok(self.raw.raft.term)
    }

    fn check_caught_up(&self, replica: ReplicaId) -> Result<(), ProposalError> {
        let raft = &self.raw.raft;
        let last_index = raft.raft_log.last_index();
        let (matched, is_active) = raft.prs().get(replica.0).map_or((0, false), |progress| {
            (progress.matched, progress.recent_active)
        });
        // Require `matched > 0` even if the log is short: a voter with an empty log is treated as
        // one that lost its disk.
        if is_active && matched > 0 && matched + MAX_PROMOTION_LAG >= last_index {
            return Ok(());
        }
        Err(ProposalError::NotCaughtUp {
            replica,
            matched,
            last_index,
            is_active,
        })
    }

    /// Starts a leadership transfer, during which commands are rejected. If `to` doesn't take over
    /// within an election timeout, this replica stays leader.
    ///
    /// # Errors
    /// If this replica is not the leader, or `to` is not another voter.
    pub fn transfer_leadership(&mut self, to: ReplicaId) -> Result<(), ProposalError> {
        match self.check_leadership() {
            // A new transfer replaces the one in progress.
            Ok(()) | Err(ProposalError::Transferring { .. }) => {}
            Err(error) => return Err(error),
        }
        if to == self.config.id || !self.members.is_voter(to) {
            let reason = format!(
                "cannot transfer leadership to coordinator {to}: the target must be a voter other than the current leader"
            );
            return Err(ProposalError::InvalidChange { reason });
        }
        self.raw.transfer_leader(to.0);
        self.override_election_timeout(false);
        Ok(())
    }
}
