//! Converts Raft messages and entries between three representations: our protobuf types, those of
//! raft-rs, and the journal's.

mod incoming;
mod outgoing;

use bytes::Bytes;
use convoy_journal::{EntryKind, HardState};
use convoy_proto::raft::v1;
use raft::eraftpb;

pub(crate) use incoming::{IncomingMessage, from_wire};
pub(crate) use outgoing::to_wire;

pub(crate) fn to_journal(entry: &eraftpb::Entry) -> convoy_journal::Entry {
    convoy_journal::Entry {
        index: entry.index,
        term: entry.term,
        kind: match entry.get_entry_type() {
            eraftpb::EntryType::EntryNormal => EntryKind::Command,
            // `EntryConfChange` never occurs: all membership changes are proposed as V2.
            eraftpb::EntryType::EntryConfChange | eraftpb::EntryType::EntryConfChangeV2 => {
                EntryKind::Membership
            }
        },
        data: entry.data.to_vec(),
    }
}

pub(crate) fn from_journal(entry: convoy_journal::Entry) -> eraftpb::Entry {
    let kind = match entry.kind {
        EntryKind::Command => eraftpb::EntryType::EntryNormal,
        EntryKind::Membership => eraftpb::EntryType::EntryConfChangeV2,
    };
    raft_entry(entry.index, entry.term, kind, entry.data.into())
}

fn raft_entry(index: u64, term: u64, kind: eraftpb::EntryType, data: Bytes) -> eraftpb::Entry {
    let mut entry = eraftpb::Entry {
        index,
        term,
        data,
        ..eraftpb::Entry::default()
    };
    entry.set_entry_type(kind);
    entry
}

pub(crate) fn hard_state_to_journal(state: &eraftpb::HardState) -> HardState {
    HardState {
        term: state.term,
        vote: state.vote,
        commit: state.commit,
    }
}

pub(crate) fn hard_state_from_journal(state: HardState) -> eraftpb::HardState {
    eraftpb::HardState {
        term: state.term,
        vote: state.vote,
        commit: state.commit,
        ..eraftpb::HardState::default()
    }
}

/// The sender's identity, which is added to every outgoing message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Envelope {
    pub(crate) cluster: u64,
    pub(crate) from: u64,
    pub(crate) storage_id: u64,
}

impl Envelope {
    pub(crate) fn wrap(self, to: u64, term: u64, body: v1::raft_message::Body) -> v1::RaftMessage {
        v1::RaftMessage {
            cluster: self.cluster,
            from: self.from,
            to,
            birth: self.storage_id,
            term,
            body: Some(body),
        }
    }
}
