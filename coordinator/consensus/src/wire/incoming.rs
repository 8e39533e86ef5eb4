//! Validates peer messages and converts them to raft-rs types. Input that would panic raft-rs is
//! rejected here. In the protobuf types, a *birth* is a storage id (the random id of a replica's
//! data folder) and a *rehearsal* is a pre-vote.

use std::collections::BTreeSet;

use bytes::Bytes;
use convoy_journal::SnapshotMeta;
use convoy_proto::raft::v1;
use convoy_proto::raft::v1::raft_message::Body;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};

use super::outgoing::TRANSFER_CONTEXT;
use super::raft_entry;
use crate::storage::snapshot;

/// The limit on indexes and terms. No real log reaches it, and sums below it can't overflow.
const MAX_INDEX: u64 = u64::MAX >> 2;

/// A validated peer message.
pub(crate) enum IncomingMessage {
    /// A message for raft-rs, and the storage ids that came with it if it is a heartbeat.
    Raft(Box<Message>, Vec<v1::Birth>),
    /// The sender knows this replica under a different storage id.
    StorageIdRejection(v1::Refusal),
}

/// Validates and converts a peer's message. The error describes what is invalid.
pub(crate) fn from_wire(message: v1::RaftMessage) -> Result<IncomingMessage, String> {
    let body = message
        .body
        .ok_or("the message body is missing, or comes from a newer release")?;
    let header = MessageHeader {
        from: message.from,
        to: message.to,
        term: message.term,
    };
    // raft-rs treats a message of term 0 as local. Read requests are exempt because they carry no
    // term.
    if header.term == 0 && !matches!(body, Body::ReadIndex(_) | Body::Refusal(_)) {
        return Err("the Raft term must not be 0".to_owned());
    }
    if header.term > MAX_INDEX {
        return Err(format!("Raft term {} is out of range", header.term));
    }
    let mut storage_ids = Vec::new();
    let converted = match body {
        Body::Append(append) => header.append(append)?,
        Body::AppendResponse(response) => header.append_response(&response)?,
        Body::VoteRequest(request) => header.vote_request(&request)?,
        Body::VoteResponse(response) => header.vote_response(&response)?,
        Body::Heartbeat(heartbeat) => {
            storage_ids = heartbeat.births;
            header.heartbeat(MessageType::MsgHeartbeat, heartbeat.commit, heartbeat.read)?
        }
        Body::HeartbeatResponse(response) => header.heartbeat(
            MessageType::MsgHeartbeatResponse,
            response.commit,
            response.read,
        )?,
        Body::InstallSnapshot(install) => {
            let mut message = header.message(MessageType::MsgSnapshot);
            message.set_snapshot(snapshot(&checked_meta(install)?));
            message
        }
        Body::TimeoutNow(v1::TimeoutNow {}) => header.message(MessageType::MsgTimeoutNow),
        Body::ReadIndex(read) => {
            let mut message = header.message(MessageType::MsgReadIndex);
            message.term = 0;
            with_read_context(message, read.read)?
        }
        Body::ReadIndexResponse(response) => {
            let mut message = header.message(MessageType::MsgReadIndexResp);
            message.index = checked_index(response.index)?;
            with_read_context(message, response.read)?
        }
        Body::Refusal(rejection) => return Ok(IncomingMessage::StorageIdRejection(rejection)),
    };
    Ok(IncomingMessage::Raft(Box::new(converted), storage_ids))
}

/// The fields common to all messages.
#[derive(Clone, Copy)]
struct MessageHeader {
    from: u64,
    to: u64,
    term: u64,
}

impl MessageHeader {
    fn message(self, kind: MessageType) -> Message {
        let mut message = Message {
            from: self.from,
            to: self.to,
            term: self.term,
            ..Message::default()
        };
        message.set_msg_type(kind);
        message
    }

    fn append(self, append: v1::Append) -> Result<Message, String> {
        let mut message = self.message(MessageType::MsgAppend);
        message.index = checked_index(append.previous_index)?;
        message.log_term = checked_index(append.previous_term)?;
        message.commit = checked_index(append.commit)?;
        // raft-rs reports term 0 for entries that it lacks. A previous term of 0 would therefore
        // match, and raft-rs would append past the end of its log.
        if append.previous_index > 0 && append.previous_term == 0 {
            return Err(format!(
                "the preceding log entry ({}) has the invalid term 0",
                append.previous_index
            ));
        }
        // The terms of the entries must not decrease. `term` is that of the previous entry.
        let mut term = append.previous_term;
        let mut entries = Vec::with_capacity(append.entries.len());
        for (offset, entry) in append.entries.into_iter().enumerate() {
            let entry_index = append.previous_index + 1 + offset as u64;
            if entry.term < term || entry.term > message.term {
                return Err(format!(
                    "entry {entry_index} has term {}, which must be between the previous entry's term ({term}) and the message's term ({})",
                    entry.term, message.term
                ));
            }
            term = entry.term;
            entries.push(convert_entry(entry_index, entry)?);
        }
        message.set_entries(entries.into());
        Ok(message)
    }

    fn append_response(self, response: &v1::AppendResponse) -> Result<Message, String> {
        let mut message = self.message(MessageType::MsgAppendResponse);
        message.index = checked_index(response.index)?;
        message.commit = checked_index(response.commit)?;
        if let Some(rejection) = &response.rejection {
            message.reject = true;
            message.reject_hint = checked_index(rejection.hint_index)?;
            message.log_term = checked_index(rejection.hint_term)?;
        }
        Ok(message)
    }

    fn vote_request(self, request: &v1::VoteRequest) -> Result<Message, String> {
        let mut message = self.message(if request.is_rehearsal {
            MessageType::MsgRequestPreVote
        } else {
            MessageType::MsgRequestVote
        });
        message.index = checked_index(request.last_index)?;
        message.log_term = checked_index(request.last_term)?;
        message.commit = checked_index(request.commit)?;
        message.commit_term = checked_index(request.commit_term)?;
        if request.is_transfer {
            message.context = Bytes::from_static(TRANSFER_CONTEXT);
        }
        Ok(message)
    }

    fn vote_response(self, response: &v1::VoteResponse) -> Result<Message, String> {
        let mut message = self.message(if response.is_rehearsal {
            MessageType::MsgRequestPreVoteResponse
        } else {
            MessageType::MsgRequestVoteResponse
        });
        message.reject = !response.is_granted;
        message.commit = checked_index(response.commit)?;
        message.commit_term = checked_index(response.commit_term)?;
        Ok(message)
    }

    fn heartbeat(self, kind: MessageType, commit: u64, read: Bytes) -> Result<Message, String> {
        let mut message = self.message(kind);
        message.commit = checked_index(commit)?;
        message.context = read;
        Ok(message)
    }
}

/// Checks that an index or term is at most `MAX_INDEX`.
fn checked_index(value: u64) -> Result<u64, String> {
    if value > MAX_INDEX {
        return Err(format!("index or term too large: {value}"));
    }
    Ok(value)
}

fn convert_entry(entry_index: u64, entry: v1::Entry) -> Result<Entry, String> {
    let kind = match v1::EntryKind::try_from(entry.kind) {
        Ok(v1::EntryKind::Command) => EntryType::EntryNormal,
        Ok(v1::EntryKind::Membership) => EntryType::EntryConfChangeV2,
        Err(_) => {
            return Err(format!(
                "entry {entry_index} is of unknown kind {}",
                entry.kind
            ));
        }
    };
    Ok(raft_entry(entry_index, entry.term, kind, entry.data))
}

/// Converts a snapshot's metadata, checking that its membership is consistent.
fn checked_meta(install: v1::InstallSnapshot) -> Result<SnapshotMeta, String> {
    let meta = SnapshotMeta {
        index: checked_index(install.index)?,
        term: checked_index(install.term)?,
        voters: install.voters,
        learners: install.learners,
        voters_outgoing: install.voters_outgoing,
        learners_next: install.learners_next,
        auto_leave: install.auto_leave,
    };
    let set = |ids: &[u64]| ids.iter().copied().collect::<BTreeSet<u64>>();
    let (voters, outgoing) = (set(&meta.voters), set(&meta.voters_outgoing));
    let (learners, next_learners) = (set(&meta.learners), set(&meta.learners_next));
    // Raft's invariants: no replica is both voter and learner, only outgoing voters become
    // learners, only a joint configuration is left automatically, and 0 is not a valid id.
    let is_consistent = meta.index > 0
        && meta.term > 0
        && !voters.is_empty()
        && learners.is_disjoint(&voters)
        && learners.is_disjoint(&outgoing)
        && next_learners.is_subset(&outgoing)
        && next_learners.is_disjoint(&voters)
        && (!meta.auto_leave || !outgoing.is_empty())
        && [&voters, &outgoing, &learners]
            .iter()
            .all(|ids| !ids.contains(&0));
    if !is_consistent {
        return Err(format!("its snapshot is invalid: {meta:?}"));
    }
    Ok(meta)
}

/// Attaches the id of a read request. raft-rs expects it as the data of the message's only entry.
fn with_read_context(mut message: Message, read: Bytes) -> Result<Message, String> {
    if read.is_empty() {
        return Err("the read request id is missing".to_owned());
    }
    let entry = Entry {
        data: read,
        ..Entry::default()
    };
    message.set_entries(vec![entry].into());
    Ok(message)
}
