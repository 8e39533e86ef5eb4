//! Raft's write-ahead log: a sequence of segment files, with records appended to the newest one.
//!
//! Segments are append-only. Replaced entries stay in the file and are skipped on replay, so a torn
//! write can't damage earlier data.

mod active;
mod index;
mod record;
mod recovery;
mod replay;
mod reserve;
mod segment;
mod state;
mod tail;
mod write;

use std::io;
use std::sync::Arc;

use crate::disk::Disk;
use crate::error::JournalError;
use crate::limits::{JournalLimits, JournalSpace};
use crate::snapshots;
use crate::types::{Entry, HardState, Identity, Position, RecoveredLog};
use active::ActiveSegment;
use record::Record;
use state::LogState;

pub(crate) use segment::entry_capacity;

/// The write-ahead log of one replica. It keeps no entries in memory.
///
/// After a disk-full error ([`JournalError::is_full`]) the log is unchanged and the call can be
/// retried. A batch larger than a segment may be partly written, which the retry repairs.
/// [`JournalError::Misuse`] and [`JournalError::AlreadyInitialised`] write nothing. Any other write
/// error is fatal: all later calls fail and the process must abort.
pub struct Journal<D: Disk> {
    disk: Arc<D>,
    limits: JournalLimits,
    state: LogState,
    active: Option<ActiveSegment<D::File>>,
    /// A snapshot has replaced the log, but no segment records that yet. The next write starts a
    /// segment that does.
    restart_pending: bool,
    /// The size of the reserve segment, which is used when the disk is full; 0 if there is none.
    reserve_bytes: u64,
    /// Whether the disk was asked to preallocate the next segment.
    is_next_prepared: bool,
    /// The message of the fatal error that closed the log, if any.
    poison: Option<String>,
    /// The encoding buffer, reused across writes.
    buffer: Vec<u8>,
}

impl<D: Disk> Journal<D> {
    /// Opens and replays the log, verifies the newest snapshot, and removes temporary files and any
    /// torn tail left by a crash. Everything returned is durable.
    ///
    /// # Errors
    /// If the disk fails, or if durable data is corrupt or missing. In the latter case nothing is
    /// changed, and the error names the file, offset and entries.
    pub fn open(disk: Arc<D>, limits: JournalLimits) -> Result<(Self, RecoveredLog), JournalError> {
        recovery::open(disk, limits)
    }

    fn new(
        disk: Arc<D>,
        limits: JournalLimits,
        state: LogState,
        active: Option<ActiveSegment<D::File>>,
    ) -> Self {
        Self {
            disk,
            limits,
            state,
            active,
            restart_pending: false,
            reserve_bytes: 0,
            is_next_prepared: false,
            poison: None,
            buffer: Vec::new(),
        }
    }

    /// Durably creates the log with its identity, and the reserve segment. Call it before writing
    /// anything else, including snapshots: recovery treats a snapshot without a log as a lost log.
    ///
    /// # Errors
    /// [`JournalError::AlreadyInitialised`]; or if the disk is full or fails.
    pub fn initialise(&mut self, identity: Identity) -> Result<(), JournalError> {
        self.check_usable()?;
        if let (Some(found), Some(active)) = (self.state.identity, &self.active) {
            return Err(JournalError::AlreadyInitialised {
                file: active.name.clone(),
                found,
                requested: identity,
            });
        }
        // The first segment has the sequence number 1, and no previous seal to link to.
        let created = self.create_segment(1, 0, identity)?;
        self.state.identity = Some(identity);
        self.activate_segment(created);
        // This is called for its side effect: it creates the reserve if there is space.
        self.measure_space()
            .map(|_| ())
            .map_err(|source| self.on_io_error("create", segment::RESERVE, 0, source))
    }

    /// Appends a batch with one write and at most one sync, plus a few syncs if the segment is
    /// full. An entry at an existing index truncates the log from there. With `sync`, this batch
    /// and all earlier ones are durable on return; an empty batch only syncs.
    ///
    /// A crash keeps some prefix of the unsynced records, in the order hard state, then entries. A
    /// commit index is never recovered without the entries that it covers.
    ///
    /// # Errors
    /// See [`Journal`]. `Misuse` if entries have gaps or decreasing terms, are too large or
    /// overwrite committed entries; or if the hard state lowers the term or commit index, votes
    /// twice in a term, or commits beyond the last entry.
    pub fn append(
        &mut self,
        hard_state: Option<HardState>,
        entries: &[Entry],
        sync: bool,
    ) -> Result<(), JournalError> {
        self.check_usable()?;
        self.check_entries(entries)?;
        // The index of the last entry that stays in the log before this batch.
        let previous_index = match entries.first() {
            Some(first) => first.index - 1,
            None => self.state.log_index.last().index,
        };
        let end = entries.last().map_or(previous_index, |last| last.index);
        // The term and vote go before the entries. A commit index that covers them goes after them,
        // so that a crash can't leave it pointing past the end of the log.
        let mut records = Vec::with_capacity(entries.len() + 2);
        if let Some(new_state) = hard_state {
            self.check_hard_state(new_state, end)?;
            let state_before_entries = HardState {
                commit: new_state.commit.min(previous_index),
                ..new_state
            };
            if state_before_entries != self.state.hard_state {
                records.push(Record::HardState(state_before_entries));
            }
        }
        records.extend(entries.iter().map(|entry| Record::Entry {
            at: position(entry),
            kind: entry.kind,
            data: &entry.data,
        }));
        if let Some(state_after_entries) =
            hard_state.filter(|new_state| new_state.commit > previous_index)
        {
            records.push(Record::HardState(state_after_entries));
        }
        self.write(&records, sync)
    }

    /// Durably replaces the log up to `end` with an installed snapshot that ends there. Later
    /// entries are kept only if the log has the same term at `end`. Call it after
    /// [`SnapshotWriter::finish`](crate::SnapshotWriter::finish), and before appending a hard state
    /// that commits the snapshot's entries.
    ///
    /// # Errors
    /// See [`Journal`]. `Misuse` if there is no such snapshot, or `end` is below the committed or
    /// compacted index.
    pub fn restart_after(&mut self, end: Position) -> Result<(), JournalError> {
        self.check_usable()?;
        let (start, last) = (self.state.log_index.start(), self.state.log_index.last());
        if end == start {
            return Ok(());
        }
        // The snapshot must not end below the committed or compacted entries. If it ends exactly at
        // the last of them, its term must match the log's.
        let min_index = self.state.hard_state.commit.max(start.index);
        let log_term = self.state.log_index.term_at(end.index);
        let conflicts_with_committed =
            end.index == min_index && min_index > 0 && log_term != Some(end.term);
        if end.index < min_index || conflicts_with_committed {
            let reason = format!(
                "the log cannot restart after entry {} of term {}, because entries up to \
                 {min_index} are committed",
                end.index, end.term
            );
            return Err(JournalError::misuse("the log", reason));
        }
        self.check_snapshot("begin after", |snapshot| snapshot == end)?;
        let keeps_suffix = log_term == Some(end.term);
        let record = Record::Start {
            start: end,
            last: if keeps_suffix { last.index } else { end.index },
        };
        // Sync the record before deleting the segments that it makes obsolete.
        self.write(&[record], true)?;
        self.remove_obsolete_segments()
    }

    /// Discards the entries before `keep_from`, which a snapshot must cover, and deletes the
    /// obsolete segments. Does nothing if no segment would be deleted. The newest segment is always
    /// kept, so it is a lower bound for [`bytes`](Self::bytes). Also works on a full disk.
    ///
    /// # Errors
    /// See [`Journal`]. `Misuse` if there is no such snapshot, or `keep_from` is more than one past
    /// the last entry.
    pub fn compact(&mut self, keep_from: u64) -> Result<(), JournalError> {
        self.check_usable()?;
        let log_index = &self.state.log_index;
        // The last entry to discard.
        let end = keep_from.saturating_sub(1);
        if end <= log_index.start().index || self.state.segments.oldest_obsolete(end).is_none() {
            return Ok(());
        }
        let Some(term) = log_index.term_at(end) else {
            let last = log_index.last().index;
            let reason =
                format!("cannot compact up to entry {keep_from}, because the last entry is {last}");
            return Err(JournalError::misuse("the log", reason));
        };
        let last = log_index.last().index;
        self.check_snapshot("be compacted up to", |snapshot| snapshot.index >= end)?;
        let start = Position { index: end, term };
        // Sync the record before deleting the segments that it makes obsolete.
        self.write(&[Record::Start { start, last }], true)?;
        self.remove_obsolete_segments()
    }

    /// Bytes written to live segments. Compaction can free all but those of the newest segment.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.state.segments.used_bytes()
    }

    /// Reports the free disk space. If the reserve segment was used and there is enough space
    /// again, first recreates it, blocking while it is written.
    ///
    /// # Errors
    /// If the file system fails.
    pub fn disk_space(&mut self) -> io::Result<JournalSpace> {
        self.check_usable().map_err(io::Error::other)?;
        self.measure_space()
    }

    /// Deletes the segments that hold only compacted entries. The folder needs no sync: a segment
    /// that reappears after a crash is deleted again.
    fn remove_obsolete_segments(&mut self) -> Result<(), JournalError> {
        let start = self.state.log_index.start().index;
        while let Some(segment) = self.state.segments.oldest_obsolete(start) {
            let name = segment::name(segment.sequence);
            self.disk
                .remove(&name)
                .map_err(|source| self.on_io_error("remove", &name, 0, source))?;
            self.state.segments.pop_oldest();
        }
        Ok(())
    }

    fn check_usable(&self) -> Result<(), JournalError> {
        self.poison.as_ref().map_or(Ok(()), |cause| {
            Err(JournalError::Poisoned {
                cause: cause.clone(),
            })
        })
    }

    /// Fails unless a snapshot on disk satisfies `predicate`. `purpose` completes the error
    /// message.
    fn check_snapshot(
        &self,
        purpose: &str,
        predicate: impl Fn(Position) -> bool,
    ) -> Result<(), JournalError> {
        let positions = snapshots::positions(&*self.disk)?;
        if positions.into_iter().any(predicate) {
            return Ok(());
        }
        let reason = format!("it cannot {purpose} an entry that no snapshot contains");
        Err(JournalError::misuse("the log", reason))
    }

    fn check_entries(&self, entries: &[Entry]) -> Result<(), JournalError> {
        let reject = |reason: String| Err(JournalError::misuse("the log", reason));
        let Some(first) = entries.first() else {
            return Ok(());
        };
        if let Some(reason) = self.state.log_index.append_error(position(first)) {
            return reject(reason);
        }
        let committed = self.state.hard_state.commit;
        if first.index <= committed {
            let index = first.index;
            return reject(format!(
                "entry {index} is committed and cannot be replaced (the commit index is {committed})"
            ));
        }
        for pair in entries.windows(2) {
            if pair[1].index != pair[0].index + 1 || pair[1].term < pair[0].term {
                let (previous, next) = (position(&pair[0]), position(&pair[1]));
                return reject(format!("{next:?} cannot follow {previous:?}"));
            }
        }
        let max_bytes = self.limits.max_entry_bytes();
        let is_too_large = |entry: &&Entry| entry.data.len() as u64 > max_bytes;
        if let Some(entry) = entries.iter().find(is_too_large) {
            let (index, bytes) = (entry.index, entry.data.len());
            return reject(format!(
                "entry {index} is too large: {bytes} bytes (the limit is {max_bytes})"
            ));
        }
        Ok(())
    }

    /// Checks that `new_state` may follow the stored hard state. `end` is the log's last index once
    /// the batch is written.
    fn check_hard_state(&self, new_state: HardState, end: u64) -> Result<(), JournalError> {
        let stored = self.state.hard_state;
        let votes_twice =
            new_state.term == stored.term && stored.vote != 0 && new_state.vote != stored.vote;
        let regresses = new_state.term < stored.term || new_state.commit < stored.commit;
        if votes_twice || regresses || new_state.commit > end {
            let reason =
                format!("{new_state:?} cannot follow {stored:?} in a log that ends with {end}");
            return Err(JournalError::misuse("the log", reason));
        }
        Ok(())
    }
}

fn position(entry: &Entry) -> Position {
    Position {
        index: entry.index,
        term: entry.term,
    }
}
