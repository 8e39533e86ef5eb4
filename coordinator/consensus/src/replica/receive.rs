//! Validates messages from other replicas and passes them to raft-rs. This includes checking
//! *storage ids* (`birth` on the wire): random ids of the replicas' data folders, which reveal
//! replicas whose disk was wiped.

use convoy_common::ids::ReplicaId;
use convoy_journal::Disk;
use convoy_proto::raft::v1;
use raft::StateRole;
use raft::eraftpb::{EntryType, Message, MessageType};

use super::start::BOOTSTRAP_TERM;
use super::{Mutation, Replica};
use crate::error::{FatalError, MessageError};
use crate::storage_ids;
use crate::wire::{IncomingMessage, from_wire};

impl<D: Disk> Replica<D> {
    /// Handles a peer's message. For a snapshot message, call this only once the snapshot file is
    /// on disk.
    ///
    /// # Errors
    /// If the message is rejected; Raft then ignores it.
    pub fn receive(&mut self, message: v1::RaftMessage) -> Result<(), MessageError> {
        if self.is_stopping() {
            return Err(MessageError::Stopped);
        }
        let (from, storage_id) = (ReplicaId(message.from), message.birth);
        self.check_envelope(&message)?;
        let decoded =
            from_wire(message).map_err(|reason| MessageError::Malformed { from, reason })?;
        self.record_storage_id(from.0, storage_id)?;
        match decoded {
            IncomingMessage::StorageIdRejection(rejection) => {
                self.on_rejection(from, &rejection);
                Ok(())
            }
            IncomingMessage::Raft(message, storage_ids) => {
                for peer in storage_ids {
                    // An id that can't be stored now is sent again with the next heartbeat.
                    match self.record_storage_id(peer.replica, peer.birth) {
                        Ok(()) | Err(MessageError::DiskFull { .. }) => {}
                        Err(error) => return Err(error),
                    }
                }
                self.check_against_log(from, &message)?;
                self.step(from, *message)
            }
        }
    }

    /// Checks the cluster, recipient and sender. A sender whose storage id has changed is also sent
    /// a rejection.
    fn check_envelope(&mut self, message: &v1::RaftMessage) -> Result<(), MessageError> {
        let own = self.config.id;
        let from = ReplicaId(message.from);
        if message.cluster != self.config.cluster {
            return Err(MessageError::ClusterMismatch {
                received: message.cluster,
                own: self.config.cluster,
            });
        }
        if message.to != own.0 {
            let to = ReplicaId(message.to);
            return Err(MessageError::Misdirected { to, own });
        }
        if from == own {
            return Err(MessageError::OwnId { own });
        }
        if from.0 == 0 {
            let reason = "its sender is 0, which is not a valid coordinator id".to_owned();
            return Err(MessageError::Malformed { from, reason });
        }
        match self.storage_ids.get(from.0) {
            Some(known)
                if known != message.birth && !self.is_mutated(Mutation::TrustWipedReplicas) =>
            {
                let received = message.birth;
                let rejection = v1::Refusal {
                    known_birth: known,
                    given_birth: received,
                };
                self.pending_rejections.push((from.0, rejection));
                Err(MessageError::StorageIdMismatch {
                    from,
                    known,
                    received,
                })
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Persists a replica's storage id. This must happen before any of its messages is processed.
    fn record_storage_id(&mut self, replica: u64, storage_id: u64) -> Result<(), MessageError> {
        if let Some(known) = self.storage_ids.get(replica) {
            if known != storage_id {
                tracing::warn!(
                    replica,
                    known,
                    birth = storage_id,
                    "two data folders use the same coordinator id; a coordinator that lost its \
                     data must rejoin under a new id"
                );
            }
            return Ok(());
        }
        match self.storage_ids.record(replica, storage_id) {
            Ok(()) => Ok(()),
            Err(error) if storage_ids::is_full(&error) => Err(MessageError::DiskFull {
                from: ReplicaId(replica),
                reason: format!("the sender's storage id cannot be saved: {error}"),
            }),
            Err(error) => {
                self.pending_fatal =
                    Some(FatalError::Journal(storage_ids::fatal_write_error(error)));
                Err(MessageError::Stopped)
            }
        }
    }

    /// Handles a peer's report that it knows this replica's id with another storage id. If this
    /// replica has no entries from a leader yet, it must be reusing the id, so it stops. Otherwise
    /// it continues, because the peer may be wrong.
    fn on_rejection(&mut self, by: ReplicaId, rejection: &v1::Refusal) {
        let has_leader_entries = self.raw.raft.raft_log.last_term() > BOOTSTRAP_TERM;
        // Ignore a report that is not about this storage id, or that shows no mismatch.
        if rejection.given_birth != self.storage_id || rejection.known_birth == self.storage_id {
            return;
        }
        if has_leader_entries {
            tracing::error!(%by, known = rejection.known_birth, own = self.storage_id, "a peer rejects this coordinator, because this coordinator's id was previously used with a different data folder");
            return;
        }
        self.pending_fatal = Some(FatalError::ReplicaIdReused {
            by,
            own_id: self.config.id,
            known: rejection.known_birth,
            own: self.storage_id,
        });
    }

    /// Rejects messages that this replica's log or disk can't accept, including those that would
    /// panic raft-rs.
    fn check_against_log(
        &mut self,
        from: ReplicaId,
        message: &Message,
    ) -> Result<(), MessageError> {
        let raft = &self.raw.raft;
        let last_index = raft.raft_log.last_index();
        let kind = message.get_msg_type();
        let is_vote_request = matches!(
            kind,
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
        );
        if is_vote_request && last_index == 0 {
            return Err(MessageError::EmptyLog { from });
        }
        if let Some(reason) = &self.low_space_reason
            && contains_commands(message)
        {
            let reason = reason.clone();
            return Err(MessageError::DiskFull { from, reason });
        }
        // A heartbeat's commit index never exceeds what this follower has acknowledged. If it is
        // beyond the end of the log, the disk has lost synced writes.
        if kind == MessageType::MsgHeartbeat
            && message.term >= raft.term
            && message.commit > last_index
        {
            self.pending_fatal = Some(FatalError::LostWrites {
                leader: from,
                acknowledged: message.commit,
                last_index,
            });
            return Err(MessageError::Stopped);
        }
        let is_ack = kind == MessageType::MsgAppendResponse && !message.reject;
        if is_ack
            && raft.state == StateRole::Leader
            && message.term == raft.term
            && message.index > last_index
        {
            let reason = format!(
                "it acknowledges entry {}, but the leader's log ends at entry {last_index}",
                message.index
            );
            return Err(MessageError::Malformed { from, reason });
        }
        Ok(())
    }

    fn step(&mut self, from: ReplicaId, message: Message) -> Result<(), MessageError> {
        let result = self.raw.step(message);
        self.override_election_timeout(false);
        match result {
            Ok(()) => Ok(()),
            Err(raft::Error::StepPeerNotFound) => Err(MessageError::UnknownSender { from }),
            Err(error) => {
                let reason = error.to_string();
                Err(MessageError::Malformed { from, reason })
            }
        }
    }
}

fn contains_commands(message: &Message) -> bool {
    let is_command = |entry: &raft::eraftpb::Entry| {
        entry.get_entry_type() == EntryType::EntryNormal && !entry.data.is_empty()
    };
    message.get_msg_type() == MessageType::MsgAppend && message.get_entries().iter().any(is_command)
}
