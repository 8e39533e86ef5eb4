//! Stores Raft snapshots. Each is written to a temporary file and renamed once it is complete and
//! durable.

mod format;
mod reader;
mod writer;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use crate::disk::Disk;
use crate::error::JournalError;
use crate::types::{Position, SnapshotMeta};

pub use reader::SnapshotReader;
pub use writer::SnapshotWriter;

const FOLDER: &str = "the data folder";

/// The snapshot files of one replica. Clones share the folder, and can be used by other threads.
pub struct Snapshots<D: Disk> {
    disk: Arc<D>,
    /// Numbers the temporary files, so that two writers of the same snapshot don't collide.
    next_temp_id: Arc<AtomicU64>,
}

impl<D: Disk> Clone for Snapshots<D> {
    fn clone(&self) -> Self {
        Self {
            disk: Arc::clone(&self.disk),
            next_temp_id: Arc::clone(&self.next_temp_id),
        }
    }
}

impl<D: Disk> Snapshots<D> {
    /// Opens the store and deletes temporary files. Call it once and clone the result: a second
    /// call would delete the files of active writers.
    ///
    /// # Errors
    /// If the folder can't be read or a file can't be removed.
    pub fn open(disk: Arc<D>) -> Result<Self, JournalError> {
        for name in list(&*disk)?.iter().filter(|name| is_temp_name(name)) {
            disk.remove(name)
                .map_err(|source| JournalError::io("remove", name, source))?;
        }
        Ok(Self {
            disk,
            next_temp_id: Arc::new(AtomicU64::new(0)),
        })
    }

    /// Returns the newest snapshot's metadata, after verifying the whole file.
    ///
    /// # Errors
    /// If the file is corrupt. After [`Journal::open`](crate::Journal::open), which quarantines
    /// corrupt snapshots that are not needed, this means new corruption.
    pub fn newest(&self) -> Result<Option<SnapshotMeta>, JournalError> {
        let scan = scan(&*self.disk, &list(&*self.disk)?)?;
        // `corrupt` lists only snapshots that are newer than the newest intact one.
        match scan.corrupt.into_iter().next() {
            Some((_, error)) => Err(error),
            None => Ok(scan.newest),
        }
    }

    /// Starts a snapshot file; it appears when it is finished.
    ///
    /// # Errors
    /// If the disk is full or fails, or `meta` names too many members.
    pub fn writer(&self, meta: SnapshotMeta) -> Result<SnapshotWriter<D>, JournalError> {
        SnapshotWriter::create(Arc::clone(&self.disk), &self.next_temp_id, &meta)
    }

    /// Opens a snapshot's payload. Checksums are verified while reading. The reader stays valid if
    /// the snapshot is pruned.
    ///
    /// # Errors
    /// If no snapshot has that index and term, or its header or trailer is corrupt.
    pub fn reader(&self, meta: &SnapshotMeta) -> Result<SnapshotReader<D>, JournalError> {
        SnapshotReader::open(&*self.disk, meta.position())
    }

    /// Deletes all but the newest `keep` snapshots (at least one is kept), and the quarantined
    /// snapshots that have been superseded.
    ///
    /// # Errors
    /// If the folder can't be read or a file can't be removed.
    pub fn prune(&self, keep: usize) -> Result<(), JournalError> {
        let names = list(&*self.disk)?;
        let snapshots = newest_first(&names);
        let Some(newest) = snapshots.first() else {
            return Ok(());
        };
        let old = snapshots
            .iter()
            .skip(keep.max(1))
            .map(|snapshot| name(*snapshot));
        let obsolete = names.iter().filter(|name| {
            let quarantined = name
                .strip_suffix(QUARANTINE_SUFFIX)
                .and_then(parse_position);
            quarantined.is_some_and(|quarantined| quarantined.index <= newest.index)
        });
        for name in old.chain(obsolete.cloned()) {
            self.disk
                .remove(&name)
                .map_err(|source| JournalError::io("remove", &name, source))?;
        }
        Ok(())
    }
}

/// The result of verifying the snapshot files.
#[derive(Debug, Default)]
pub(crate) struct SnapshotScan {
    /// The newest intact snapshot.
    pub(crate) newest: Option<SnapshotMeta>,
    /// The names and errors of newer, corrupt snapshots, newest first.
    pub(crate) corrupt: Vec<(String, JournalError)>,
}

impl SnapshotScan {
    /// Whether there is no snapshot file.
    pub(crate) fn is_empty(&self) -> bool {
        self.newest.is_none() && self.corrupt.is_empty()
    }
}

/// Verifies snapshots, newest first, until it finds an intact one.
///
/// # Errors
/// On an I/O error or an unsupported format version. Neither justifies falling back to an older
/// snapshot.
pub(crate) fn scan<D: Disk>(disk: &D, names: &[String]) -> Result<SnapshotScan, JournalError> {
    let mut scan = SnapshotScan::default();
    for position in newest_first(names) {
        match SnapshotReader::open(disk, position).and_then(SnapshotReader::verify) {
            Ok(meta) => {
                scan.newest = Some(meta);
                break;
            }
            Err(
                error @ (JournalError::Corrupt { .. }
                | JournalError::WrongLength { .. }
                | JournalError::WrongMagic { .. }),
            ) => scan.corrupt.push((name(position), error)),
            Err(error) => return Err(error),
        }
    }
    Ok(scan)
}

/// The positions of all snapshot files, newest first. The files are not verified.
pub(crate) fn positions<D: Disk>(disk: &D) -> Result<Vec<Position>, JournalError> {
    Ok(newest_first(&list(disk)?))
}

fn newest_first(names: &[String]) -> Vec<Position> {
    let mut positions: Vec<Position> = names
        .iter()
        .filter_map(|name| parse_position(name))
        .collect();
    positions.sort_unstable_by_key(|snapshot| std::cmp::Reverse((snapshot.index, snapshot.term)));
    positions
}

fn list<D: Disk>(disk: &D) -> Result<Vec<String>, JournalError> {
    disk.list()
        .map_err(|source| JournalError::io("list", FOLDER, source))
}

/// Appended to the name of a corrupt snapshot.
const QUARANTINE_SUFFIX: &str = ".corrupt";

/// The file name of the snapshot that ends at `position`. Names sort in position order.
pub(crate) fn name(position: Position) -> String {
    format!("snapshot-{:020}-{:020}.bin", position.index, position.term)
}

/// The file name of a snapshot while it is being written.
fn temp_name(position: Position, number: u64) -> String {
    format!("{}.{number}.tmp", name(position))
}

pub(crate) fn is_temp_name(name: &str) -> bool {
    name.starts_with("snapshot-") && name.ends_with(".tmp")
}

/// The name under which a corrupt snapshot is kept for diagnosis.
pub(crate) fn quarantine_name(name: &str) -> String {
    format!("{name}{QUARANTINE_SUFFIX}")
}

/// The position in a snapshot's name; None for other files.
fn parse_position(name: &str) -> Option<Position> {
    let numbers = name.strip_prefix("snapshot-")?.strip_suffix(".bin")?;
    let (index, term) = numbers.split_once('-')?;
    let number = |digits: &str| {
        let is_number = digits.len() == 20 && digits.bytes().all(|digit| digit.is_ascii_digit());
        is_number.then(|| digits.parse().ok()).flatten()
    };
    Some(Position {
        index: number(index)?,
        term: number(term)?,
    })
}

#[cfg(test)]
mod tests;
