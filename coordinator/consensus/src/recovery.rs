//! Disaster recovery after a Raft group has lost its majority: reads the log of a surviving
//! replica, and bootstraps a new group from the recovered state.

use std::sync::Arc;

use bytes::Bytes;
use convoy_journal::{
    Disk, EntryKind, HardState, Identity, Journal, JournalError, JournalLimits, SnapshotMeta,
    SnapshotWriter, Snapshots,
};
use convoy_proto::raft::v1;
use prost::Message as _;

use crate::error::ReplicaError;
use crate::storage_ids::StorageIds;

/// Why a survivor's log can't be read.
#[derive(Debug, thiserror::Error)]
pub enum SurvivorError {
    /// The log or its snapshot is damaged, or the disk fails.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// No replica has used the folder.
    #[error("the folder contains no Raft log")]
    Empty,
    /// An entry has a valid checksum but can't be decoded.
    #[error("entry {index} of the Raft log is malformed: {source}")]
    Malformed {
        index: u64,
        source: prost::DecodeError,
    },
}

/// The contents of a surviving replica's data folder.
#[derive(Debug)]
pub struct SurvivorLog {
    pub identity: Identity,
    /// The snapshot to which `commands` apply, or `None` for the empty state.
    pub snapshot: Option<SnapshotMeta>,
    /// All commands after the snapshot, in order. This includes those past the stored commit index,
    /// which lags: they may have been acknowledged to clients.
    pub commands: Vec<Bytes>,
    /// The term and index of the last entry. Among the logs of a majority, the one with the
    /// greatest `end` contains every committed entry.
    pub end: (u64, u64),
}

impl SurvivorLog {
    /// Reads the folder. Like a normal startup, this discards an incomplete write at the end of the
    /// log.
    ///
    /// # Errors
    /// If it holds no log, or anything that was durable is damaged.
    pub fn read<D: Disk>(disk: Arc<D>, limits: JournalLimits) -> Result<Self, SurvivorError> {
        let (_, recovered) = Journal::open(disk, limits)?;
        let end = (recovered.last().term, recovered.last().index);
        let is_empty = end.1 == 0;
        let identity = recovered.identity.filter(|_| !is_empty);
        let identity = identity.ok_or(SurvivorError::Empty)?;
        // The snapshot already covers the entries up to this index. Membership entries are skipped
        // too.
        let applied = recovered.snapshot.as_ref().map_or(0, |meta| meta.index);
        let mut commands = Vec::new();
        for entry in recovered.entries {
            let index = entry.index;
            if index > applied && entry.kind == EntryKind::Command {
                let batch = v1::Batch::decode(Bytes::from(entry.data));
                let batch = batch.map_err(|source| SurvivorError::Malformed { index, source })?;
                commands.extend(batch.commands.into_iter().map(|command| command.data));
            }
        }
        Ok(Self {
            identity,
            snapshot: recovered.snapshot,
            commands,
            end,
        })
    }
}

/// The only voter of a new Raft group that starts from existing state.
#[derive(Clone, Copy, Debug)]
pub struct BootstrapVoter {
    /// The cluster id must be new, which fences off the old group's replicas.
    pub identity: Identity,
    /// The first leader is elected in the term after this one.
    pub term: u64,
    /// A random id for the new data folder; see the `storage_ids` module.
    pub storage_id: u64,
}

impl BootstrapVoter {
    /// Initialises an empty folder for [`crate::Replica::open`]. `write_state` writes the first
    /// snapshot. If this is interrupted, the folder can't be opened.
    ///
    /// # Errors
    /// If the folder holds a log, or the disk or `write_state` fails.
    pub fn create<D: Disk, E: From<ReplicaError>>(
        self,
        disk: Arc<D>,
        limits: JournalLimits,
        write_state: impl FnOnce(&mut SnapshotWriter<D>) -> Result<(), E>,
    ) -> Result<(), E> {
        let convert_error = |error: JournalError| E::from(error.into());
        let snapshots = Snapshots::open(Arc::clone(&disk)).map_err(convert_error)?;
        let (mut journal, _) = Journal::open(Arc::clone(&disk), limits).map_err(convert_error)?;
        journal.initialise(self.identity).map_err(convert_error)?;
        let meta = SnapshotMeta {
            // Index 0 means "no snapshot", so the state takes the place of the first entry.
            index: 1,
            term: self.term,
            voters: vec![self.identity.replica],
            ..SnapshotMeta::default()
        };
        let mut writer = snapshots.writer(meta.clone()).map_err(convert_error)?;
        write_state(&mut writer)?;
        writer.finish().map_err(convert_error)?;
        journal
            .restart_after(meta.position())
            .map_err(convert_error)?;
        let hard_state = HardState {
            term: self.term,
            vote: 0,
            commit: meta.index,
        };
        // Store and sync only the hard state; the log has no entries after the snapshot.
        journal
            .append(Some(hard_state), &[], true)
            .map_err(convert_error)?;
        // Written last: this file marks the creation as complete.
        Ok(StorageIds::create(
            disk,
            self.identity.replica,
            self.storage_id,
        )?)
    }
}
