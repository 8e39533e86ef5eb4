//! The error type of the write-ahead log and snapshots. Messages name the file, the problem and
//! what the operator should do.

use std::io;
use std::path::PathBuf;

use rustix::io::Errno;

use crate::types::Identity;

/// A failed operation on the log or on a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// An I/O error that damaged nothing. The operation can be retried.
    #[error("cannot {operation} {file}: {source}")]
    Io {
        /// A verb: "read", "remove".
        operation: &'static str,
        file: String,
        source: io::Error,
    },
    /// A write or sync failed, so what is on the disk is unknown. Fatal: the process must abort,
    /// and recover at its next start.
    #[error(
        "cannot {operation} {file}: {source}. The data may not have reached the disk, so this \
         process must stop; check the disk's health, then restart the coordinator"
    )]
    Fatal {
        /// A verb: "write", "sync".
        operation: &'static str,
        file: String,
        source: io::Error,
    },
    /// The log was used again after a fatal error.
    #[error("the Raft log was closed after an earlier failure ({cause}); restart this process")]
    Poisoned {
        /// The earlier error.
        cause: String,
    },
    /// The disk is full. Nothing was changed; the call can be retried once there is free space.
    #[error(
        "not enough disk space for {file}: {needed_bytes} bytes are needed and {free_bytes} are \
         free; free up space on the disk that holds the data folder"
    )]
    Full {
        file: String,
        needed_bytes: u64,
        free_bytes: u64,
    },
    /// Another process uses the folder.
    #[error(
        "the data folder {} is in use by {}. Two coordinators cannot share a folder, so stop that process or choose another folder",
        folder.display(), describe_process(*pid)
    )]
    Locked {
        folder: PathBuf,
        /// The process that holds the lock, if the lock file names it.
        pid: Option<u32>,
    },
    /// The file is not a Convoy file, or its first bytes are corrupt.
    #[error(
        "{file} is damaged or is not a Convoy {file_kind}: it begins with {found:02x?} instead of \
         {expected:02x?}; restore the file, or replace this coordinator with one that has a new \
         id and an empty data folder"
    )]
    WrongMagic {
        file: String,
        /// "log segment" or "snapshot".
        file_kind: &'static str,
        /// The file's first 8 bytes.
        found: [u8; 8],
        expected: [u8; 8],
    },
    /// The file was written by a release with another format version.
    #[error(
        "{file} has format version {found}, but this release reads version {supported}; start the \
         release that wrote it, or a later one"
    )]
    WrongVersion {
        file: String,
        found: u32,
        supported: u32,
    },
    /// A file's length differs from the length recorded in it.
    #[error(
        "{file} was truncated or extended: it is {found_bytes} bytes long and should be \
         {expected_bytes}; restore the file, or replace this coordinator with one that has a \
         new id and an empty data folder"
    )]
    WrongLength {
        file: String,
        found_bytes: u64,
        /// The recorded length, or the minimum valid length.
        expected_bytes: u64,
    },
    /// Data that was durable is corrupt.
    #[error(
        "{file} is damaged at byte {offset}: {reason}{}; restore the file, or replace this \
         coordinator with one that has a new id and an empty data folder", describe_lost_entries(*entries)
    )]
    Corrupt {
        file: String,
        /// In bytes from the start of the file.
        offset: u64,
        /// A description of the corruption.
        reason: String,
        /// The first and last index of the lost entries, if known.
        entries: Option<(u64, u64)>,
    },
    /// A required log segment is missing.
    #[error(
        "{file} is missing{}; restore the file, or replace this coordinator with one that has a new id and an empty data folder",
        describe_lost_entries(*entries)
    )]
    MissingSegment {
        file: String,
        /// The first and last index of the lost entries, if known.
        entries: Option<(u64, u64)>,
    },
    /// No snapshot covers the entries that were compacted out of the log.
    #[error(
        "no readable snapshot covers the Raft log up to entry {needed_index} ({newest_snapshot}); \
         restore the snapshot, or replace this coordinator with one that has a new id and an \
         empty data folder"
    )]
    MissingSnapshot {
        /// The last entry that was compacted away.
        needed_index: u64,
        /// A description of the newest available snapshot.
        newest_snapshot: String,
    },
    /// The stored commit index is beyond the end of the log.
    #[error(
        "the end of the Raft log was lost: {file} records commits up to entry {commit}, but the \
         log ends at entry {last}; replace this coordinator with one that has a new id and an \
         empty data folder"
    )]
    CommittedEntriesMissing {
        /// The last segment.
        file: String,
        commit: u64,
        /// The index of the last entry in the log.
        last: u64,
    },
    /// [`Journal::initialise`](crate::Journal::initialise) was called on a log that already has an
    /// identity.
    #[error(
        "{file} already belongs to {found:?} and cannot be reused for {requested:?}; choose another data folder"
    )]
    AlreadyInitialised {
        /// The last segment.
        file: String,
        /// The stored identity.
        found: Identity,
        /// The identity passed by the caller.
        requested: Identity,
    },
    /// The call would have violated the log's invariants, which is a bug in the caller. Nothing was
    /// changed.
    #[error(
        "internal error: {file}: {reason}; nothing was written; this is a bug in Convoy, please \
         report it with this message"
    )]
    Misuse { file: String, reason: String },
}

impl JournalError {
    /// Whether the disk is full. Reads still work, and the call can be retried once there is free
    /// space.
    #[must_use]
    pub fn is_full(&self) -> bool {
        matches!(self, Self::Full { .. })
    }

    /// Whether the process must abort, because the state on disk is unknown.
    #[must_use]
    pub fn is_fatal(&self) -> bool {
        matches!(self, Self::Fatal { .. } | Self::Poisoned { .. })
    }

    pub(crate) fn io(operation: &'static str, file: &str, source: io::Error) -> Self {
        Self::Io {
            operation,
            file: file.to_owned(),
            source,
        }
    }

    pub(crate) fn fatal(operation: &'static str, file: &str, source: io::Error) -> Self {
        Self::Fatal {
            operation,
            file: file.to_owned(),
            source,
        }
    }

    pub(crate) fn corrupt(file: &str, offset: u64, reason: impl Into<String>) -> Self {
        Self::Corrupt {
            file: file.to_owned(),
            offset,
            reason: reason.into(),
            entries: None,
        }
    }

    pub(crate) fn misuse(file: &str, reason: impl Into<String>) -> Self {
        Self::Misuse {
            file: file.to_owned(),
            reason: reason.into(),
        }
    }
}

/// Whether `error` means a full disk or an exceeded quota.
pub(crate) fn is_full(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::StorageFull
        || Errno::from_io_error(error)
            .is_some_and(|errno| errno == Errno::NOSPC || errno == Errno::DQUOT)
}

fn describe_process(pid: Option<u32>) -> String {
    pid.map_or_else(
        || "another process".to_owned(),
        |pid| format!("process {pid}"),
    )
}

/// Formats the clause of an error message that names the lost entries.
fn describe_lost_entries(entries: Option<(u64, u64)>) -> String {
    match entries {
        Some((first, last)) if first == last => format!(" (entry {first} is lost)"),
        Some((first, last)) => format!(" (entries {first} to {last} are lost)"),
        None => String::new(),
    }
}
