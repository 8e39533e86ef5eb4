//! What is left of a group that lost its majority, and the first folder of the group that follows.

use std::sync::Arc;

use bytes::Bytes;
use convoy_journal::{
    Disk, EntryKind, HardState, Identity, Journal, JournalError, JournalLimits, SnapshotMeta,
    SnapshotWriter, Snapshots,
};
use convoy_proto::raft::v1;
use prost::Message as _;

use crate::births::Births;
use crate::error::ReplicaError;

/// Why a survivor's log can't be read.
#[derive(Debug, thiserror::Error)]
pub enum SurvivorError {
    /// The log or its snapshot is damaged, or the disk fails.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// No replica has used the folder.
    #[error("it holds no log")]
    Empty,
    /// An entry passed its checksum and is not what a replica writes.
    #[error("entry {index} of its log is malformed: {source}")]
    Malformed {
        /// The entry's index.
        index: u64,
        /// What the decoder found.
        source: prost::DecodeError,
    },
}

/// All that the folder of a surviving replica holds.
#[derive(Debug)]
pub struct Survivor {
    /// Whose folder it was.
    pub identity: Identity,
    /// The state that `commands` follow; none for the empty one.
    pub snapshot: Option<SnapshotMeta>,
    /// In order, to the end of the log. A replica learns late what is committed, so that entries
    /// past its commit index may have been acknowledged to clients.
    pub commands: Vec<Bytes>,
    /// Term and index of the last entry. Of a majority's logs, the greatest has all that was
    /// committed.
    pub end: (u64, u64),
}

impl Survivor {
    /// Reads the folder. Like any start of a replica, this cuts a torn end off its log.
    ///
    /// # Errors
    /// If it holds no log, or anything that was durable is damaged.
    pub fn read<D: Disk>(disk: Arc<D>, limits: JournalLimits) -> Result<Self, SurvivorError> {
        let (_, recovered) = Journal::open(disk, limits)?;
        let end = (recovered.last().term, recovered.last().index);
        let is_empty = end.1 == 0;
        let identity = recovered.identity.filter(|_| !is_empty);
        let identity = identity.ok_or(SurvivorError::Empty)?;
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

/// The only voter of a new group that begins with a state.
#[derive(Clone, Copy, Debug)]
pub struct Founder {
    /// Its cluster number must be new: that is what keeps the old group's replicas out.
    pub identity: Identity,
    /// Its first leader has the term after this one.
    pub term: u64,
    /// A random number; see `births`.
    pub birth: u64,
}

impl Founder {
    /// Fills an empty folder, which [`crate::Replica::open`] opens afterwards. `write_state` writes
    /// the first snapshot. A folder whose creation was interrupted can't be opened.
    ///
    /// # Errors
    /// If the folder holds a log, or the disk or `write_state` fails.
    pub fn create<D: Disk, E: From<ReplicaError>>(
        self,
        disk: Arc<D>,
        limits: JournalLimits,
        write_state: impl FnOnce(&mut SnapshotWriter<D>) -> Result<(), E>,
    ) -> Result<(), E> {
        let failed = |error: JournalError| E::from(error.into());
        let snapshots = Snapshots::open(Arc::clone(&disk)).map_err(failed)?;
        let (mut journal, _) = Journal::open(Arc::clone(&disk), limits).map_err(failed)?;
        journal.initialise(self.identity).map_err(failed)?;
        let meta = SnapshotMeta {
            index: 1,
            term: self.term,
            voters: vec![self.identity.replica],
            ..SnapshotMeta::default()
        };
        let mut writer = snapshots.writer(meta.clone()).map_err(failed)?;
        write_state(&mut writer)?;
        writer.finish().map_err(failed)?;
        journal.restart_after(meta.position()).map_err(failed)?;
        let hard_state = HardState {
            term: self.term,
            vote: 0,
            commit: meta.index,
        };
        journal
            .append(Some(hard_state), &[], true)
            .map_err(failed)?;
        Ok(Births::create(disk, self.identity.replica, self.birth)?)
    }
}
