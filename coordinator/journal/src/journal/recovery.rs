//! Recovers the Raft log at startup. Its segments (files) and the snapshots are read and checked
//! against each other before anything on disk is changed.
//!
//! A *seal* is the record that ends a full segment. A *torn tail* is an incomplete write that a
//! crash left at the end of the log. The *reserve* is a preallocated segment for use on a full
//! disk.

use std::sync::Arc;

use super::Journal;
use super::active::ActiveSegment;
use super::record::SEAL_BYTES;
use super::replay::{self, ActiveTail, ReplayedLog};
use super::segment::{self, RESERVE, TEMP_RESERVE, TEMP_SEGMENT};
use super::state::LogState;
use super::tail;
use crate::disk::{Disk, DiskFile};
use crate::error::JournalError;
use crate::limits::JournalLimits;
use crate::snapshots::{self, SnapshotScan};
use crate::types::{HardState, Position, RecoveredLog, SnapshotMeta};

pub(super) fn open<D: Disk>(
    disk: Arc<D>,
    limits: JournalLimits,
) -> Result<(Journal<D>, RecoveredLog), JournalError> {
    limits.check()?;
    let names = disk
        .list()
        .map_err(|source| JournalError::io("list", "the data folder", source))?;
    let scan = snapshots::scan(&*disk, &names)?;
    let mut sequences: Vec<u64> = names
        .iter()
        .filter_map(|name| segment::parse_sequence(name))
        .collect();
    sequences.sort_unstable();
    if sequences.is_empty() {
        return open_empty(disk, limits, &names, &scan);
    }
    let (stale, contiguous) = split_at_last_gap(&sequences);
    let replayed = replay::replay(&*disk, contiguous)?;
    // The segments before the gap are obsolete, unless the log still needs entries from them. In
    // that case, the segment just before the contiguous ones is lost.
    if let Some(missing) = replayed.state.log_index.missing() {
        return Err(JournalError::MissingSegment {
            file: segment::name(contiguous[0] - 1),
            entries: Some(missing),
        });
    }
    let newest_name = segment::name(replayed.newest.header.sequence);
    check_seal_fits(&newest_name, &replayed.newest)?;
    let plan = plan_recovery(scan, &replayed.state, &newest_name)?;

    let to_remove: Vec<String> = stale
        .iter()
        .chain(&replayed.unused)
        .map(|sequence| segment::name(*sequence))
        .chain(temp_files(&names))
        .collect();
    clean_up(&*disk, &to_remove, &plan.quarantined)?;
    sync_and_open(disk, limits, replayed, plan)
}

/// Checks that the seal record still fits, as every write guarantees. Otherwise sealing would grow
/// the file beyond the length in its header.
fn check_seal_fits(name: &str, active_tail: &ActiveTail) -> Result<(), JournalError> {
    if (active_tail.offset + SEAL_BYTES) as u64 > active_tail.header.length_bytes {
        let reason = format!(
            "its records overlap the {SEAL_BYTES} bytes reserved for the end-of-segment marker"
        );
        return Err(JournalError::corrupt(
            name,
            active_tail.offset as u64,
            reason,
        ));
    }
    Ok(())
}

/// Opens a folder without segments as a new log. Fails if a reserve segment or a snapshot shows
/// that a log was lost.
fn open_empty<D: Disk>(
    disk: Arc<D>,
    limits: JournalLimits,
    names: &[String],
    scan: &SnapshotScan,
) -> Result<(Journal<D>, RecoveredLog), JournalError> {
    if names.iter().any(|name| name == RESERVE) || !scan.is_empty() {
        return Err(JournalError::MissingSegment {
            file: "the log (log-*.wal)".to_owned(),
            entries: None,
        });
    }
    clean_up(&*disk, &temp_files(names).collect::<Vec<_>>(), &[])?;
    let journal = Journal::new(disk, limits, LogState::default(), None);
    Ok((journal, RecoveredLog::default()))
}

/// Splits sorted sequence numbers into those before the last gap and the contiguous rest. Gaps
/// arise because compaction deletes segments without a sync, so any of them can reappear after a
/// crash.
fn split_at_last_gap(sequences: &[u64]) -> (&[u64], &[u64]) {
    let gap = sequences.windows(2).rposition(|pair| pair[1] - pair[0] > 1);
    sequences.split_at(gap.map_or(0, |gap| gap + 1))
}

/// The temporary files left by an earlier process.
fn temp_files(names: &[String]) -> impl Iterator<Item = String> {
    names
        .iter()
        .filter(|name| {
            [TEMP_SEGMENT, TEMP_RESERVE].contains(&name.as_str()) || snapshots::is_temp_name(name)
        })
        .cloned()
}

/// The result of reconciling the snapshots with the log.
struct RecoveryPlan {
    snapshot: Option<SnapshotMeta>,
    quarantined: Vec<String>,
    /// The snapshot's position, if the log ends before it or conflicts with it. The log then
    /// restarts after that position.
    restart: Option<Position>,
}

/// Chooses the snapshot to recover from. Fails if the snapshots and the log are inconsistent.
fn plan_recovery(
    scan: SnapshotScan,
    state: &LogState,
    newest_segment: &str,
) -> Result<RecoveryPlan, JournalError> {
    let (start, last) = (state.log_index.start(), state.log_index.last());
    let commit = state.hard_state.commit;
    // A snapshot is usable only if it leaves no gap before the first entry of the log.
    let covers_log_start = |meta: &SnapshotMeta| start.index <= meta.index;
    let mut quarantined = Vec::new();
    for (name, error) in scan.corrupt {
        // A corrupt snapshot can be skipped only if an older snapshot plus the log hold the same
        // data.
        if !scan.newest.as_ref().is_some_and(covers_log_start) {
            return Err(error);
        }
        quarantined.push(name);
    }
    // Without a usable snapshot, the log must be complete from its first entry.
    let Some(meta) = scan.newest.as_ref().filter(|meta| covers_log_start(meta)) else {
        let newest_snapshot = scan.newest.as_ref().map_or_else(
            || "there is none at all".to_owned(),
            |meta| format!("the newest is {}", snapshots::name(meta.position())),
        );
        if start.index > 0 {
            return Err(JournalError::MissingSnapshot {
                needed_index: start.index,
                newest_snapshot,
            });
        }
        check_commit_index(newest_segment, commit, last.index)?;
        return Ok(RecoveryPlan {
            snapshot: None,
            quarantined,
            restart: None,
        });
    };
    check_commit_index(newest_segment, commit, last.index.max(meta.index))?;
    let matches_log = state.log_index.term_at(meta.index) == Some(meta.term);
    // A snapshot may replace uncommitted entries, but must agree with committed ones.
    if !matches_log && meta.index <= commit.max(start.index) {
        let reason = format!(
            "it ends with entry {} of term {}, which conflicts with the committed entry in the log",
            meta.index, meta.term
        );
        let name = snapshots::name(meta.position());
        return Err(JournalError::corrupt(&name, 0, reason));
    }
    Ok(RecoveryPlan {
        restart: (!matches_log).then(|| meta.position()),
        snapshot: scan.newest,
        quarantined,
    })
}

fn check_commit_index(file: &str, commit: u64, last: u64) -> Result<(), JournalError> {
    if commit > last {
        return Err(JournalError::CommittedEntriesMissing {
            file: file.to_owned(),
            commit,
            last,
        });
    }
    Ok(())
}

/// Removes leftover files and quarantines (renames) corrupt snapshots that are not needed.
fn clean_up<D: Disk>(
    disk: &D,
    to_remove: &[String],
    quarantined: &[String],
) -> Result<(), JournalError> {
    for name in to_remove {
        disk.remove(name)
            .map_err(|source| JournalError::io("remove", name, source))?;
    }
    for name in quarantined {
        disk.rename(name, &snapshots::quarantine_name(name))
            .map_err(|source| JournalError::io("rename", name, source))?;
    }
    Ok(())
}

/// Zeroes the torn tail, syncs all replayed segments and builds the journal. The sync is needed
/// because the previous process may have exited between a write and its sync.
fn sync_and_open<D: Disk>(
    disk: Arc<D>,
    limits: JournalLimits,
    replayed: ReplayedLog<D::File>,
    plan: RecoveryPlan,
) -> Result<(Journal<D>, RecoveredLog), JournalError> {
    let ReplayedLog {
        mut state,
        mut entries,
        mut files,
        newest: active_tail,
        ..
    } = replayed;
    let name = segment::name(active_tail.header.sequence);
    if let Some(file) = files.last_mut() {
        tail::erase(file, active_tail.offset, active_tail.torn_bytes).map_err(|source| {
            JournalError::fatal("erase the incomplete write at the end of", &name, source)
        })?;
    }
    for file in &mut files {
        file.sync()
            .map_err(|source| JournalError::fatal("sync segments up to", &name, source))?;
    }
    disk.sync_folder()
        .map_err(|source| JournalError::fatal("sync", "the data folder", source))?;
    if let Some(position) = plan.restart {
        state.log_index.restart(position, position.index);
        entries.clear();
    }
    let recovered = RecoveredLog {
        identity: state.identity,
        hard_state: recovered_hard_state(&state, plan.snapshot.as_ref()),
        start: state.log_index.start(),
        entries,
        snapshot: plan.snapshot,
        torn_bytes: active_tail.torn_bytes as u64,
        quarantined: plan.quarantined,
    };
    let active = files
        .pop()
        .map(|file| ActiveSegment::resume(active_tail, file));
    let mut journal = Journal::new(disk, limits, state, active);
    // The restart has so far happened only in memory. The next write records it, and only then are
    // the old segments deleted.
    if plan.restart.is_some() {
        journal.restart_pending = true;
    } else {
        journal.remove_obsolete_segments()?;
    }
    journal.load_reserve()?;
    Ok((journal, recovered))
}

/// The stored hard state, advanced to match the log and the snapshot: compacted or snapshotted
/// entries are committed, and the term is at least that of the last entry. If the term advances,
/// the vote is cleared, since none was cast in that term.
fn recovered_hard_state(state: &LogState, snapshot: Option<&SnapshotMeta>) -> HardState {
    let stored = state.hard_state;
    let snapshot = snapshot.map(SnapshotMeta::position).unwrap_or_default();
    let (start, last) = (state.log_index.start(), state.log_index.last());
    let term = stored.term.max(last.term).max(snapshot.term);
    HardState {
        term,
        vote: if term == stored.term { stored.vote } else { 0 },
        commit: stored.commit.max(start.index).max(snapshot.index),
    }
}
