//! Implements the raft-rs `Storage` trait with an in-memory copy of the journal's entries.

use std::cell::Cell;
use std::collections::VecDeque;

use convoy_common::ids::ReplicaId;
use convoy_journal::{Position, SnapshotMeta};
use raft::eraftpb::{ConfState, Entry, HardState, Snapshot, SnapshotMetadata};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use crate::membership::{Replicas, conf_state};

/// Added to an entry's data length for size accounting.
const ENTRY_OVERHEAD_BYTES: u64 = 32;

/// The entries after `start`, and the metadata of the newest snapshot.
pub(crate) struct LogStore {
    initial: RaftState,
    /// The index and term of the entry just before the first stored one.
    start: Position,
    entries: VecDeque<Entry>,
    snapshot: Option<SnapshotMeta>,
    /// Set when a follower needs a snapshot and no suitable one exists.
    snapshot_needed: Cell<bool>,
}

impl LogStore {
    pub(crate) fn new(
        hard_state: HardState,
        start: Position,
        entries: Vec<Entry>,
        snapshot: Option<SnapshotMeta>,
    ) -> Self {
        let members = snapshot
            .as_ref()
            .map_or_else(ConfState::default, conf_state);
        Self {
            initial: RaftState::new(hard_state, members),
            start,
            entries: entries.into(),
            snapshot,
            snapshot_needed: Cell::new(false),
        }
    }

    pub(crate) fn start(&self) -> Position {
        self.start
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.start.index + self.entries.len() as u64
    }

    pub(crate) fn snapshot_meta(&self) -> Option<&SnapshotMeta> {
        self.snapshot.as_ref()
    }

    /// The term of a stored entry or of `start`.
    pub(crate) fn term_at(&self, index: u64) -> Option<u64> {
        if index == self.start.index {
            return Some(self.start.term);
        }
        self.entry(index).map(|entry| entry.term)
    }

    fn entry(&self, index: u64) -> Option<&Entry> {
        let offset = index.checked_sub(self.start.index + 1)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    /// Appends entries. As in the journal, an existing index truncates the log from there.
    pub(crate) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else {
            return;
        };
        let retained = first.index.saturating_sub(self.start.index + 1);
        self.entries
            .truncate(usize::try_from(retained).unwrap_or(usize::MAX));
        assert_eq!(self.last_index() + 1, first.index, "entries leave no gap");
        self.entries.extend(entries.iter().cloned());
    }

    /// Replaces the whole log with an installed snapshot.
    pub(crate) fn restart_after(&mut self, meta: SnapshotMeta) {
        self.start = meta.position();
        self.entries.clear();
        self.snapshot = Some(meta);
    }

    /// Records a new local snapshot and drops the entries before `keep_from`.
    pub(crate) fn compact(&mut self, meta: SnapshotMeta, keep_from: u64) {
        self.snapshot = Some(meta);
        self.snapshot_needed.set(false);
        while self.start.index + 1 < keep_from {
            let Some(dropped) = self.entries.pop_front() else {
                break;
            };
            self.start = Position {
                index: dropped.index,
                term: dropped.term,
            };
        }
    }

    /// Bytes of entries after `index`.
    pub(crate) fn bytes_after(&self, index: u64) -> u64 {
        let skipped = index.saturating_sub(self.start.index);
        let entries = self.entries.iter();
        entries
            .skip(usize::try_from(skipped).unwrap_or(usize::MAX))
            .map(entry_bytes)
            .sum()
    }

    pub(crate) fn is_snapshot_needed(&self) -> bool {
        self.snapshot_needed.get()
    }
}

pub(crate) fn entry_bytes(entry: &Entry) -> u64 {
    entry.data.len() as u64 + ENTRY_OVERHEAD_BYTES
}

impl Storage for LogStore {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(self.initial.clone())
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.start.index {
            return Err(StorageError::Compacted.into());
        }
        assert!(
            high <= self.last_index() + 1,
            "raft-rs asks for entries that exist"
        );
        let max_bytes = max_size.into().unwrap_or(u64::MAX);
        let mut bytes = 0;
        let mut batch = Vec::new();
        for index in low..high {
            let Some(entry) = self.entry(index) else {
                return Err(StorageError::Unavailable.into());
            };
            bytes += entry_bytes(entry);
            // Always return one entry, or replication would stall on an entry larger than the
            // message limit.
            if bytes > max_bytes && !batch.is_empty() {
                break;
            }
            batch.push(entry.clone());
        }
        Ok(batch)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index < self.start.index {
            return Err(StorageError::Compacted.into());
        }
        self.term_at(index)
            .ok_or_else(|| StorageError::Unavailable.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.start.index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last_index())
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        let usable = self.snapshot.as_ref().filter(|meta| {
            // A replica ignores a snapshot that doesn't list it as a member, so the leader would
            // resend it forever.
            meta.index >= request_index.max(self.start.index) && has_member(meta, to)
        });
        let Some(meta) = usable else {
            self.snapshot_needed.set(true);
            return Err(StorageError::SnapshotTemporarilyUnavailable.into());
        };
        Ok(snapshot(meta))
    }
}

fn has_member(meta: &SnapshotMeta, replica: u64) -> bool {
    Replicas::from_conf_state(&conf_state(meta)).contains(ReplicaId(replica))
}

/// Builds a raft-rs snapshot with metadata only. The file is transferred separately.
pub(crate) fn snapshot(meta: &SnapshotMeta) -> Snapshot {
    let mut metadata = SnapshotMetadata {
        index: meta.index,
        term: meta.term,
        ..SnapshotMetadata::default()
    };
    metadata.set_conf_state(conf_state(meta));
    let mut snapshot = Snapshot::default();
    snapshot.set_metadata(metadata);
    snapshot
}
