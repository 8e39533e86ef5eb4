//! The coordinator's write-ahead log and snapshot files.
//!
//! All I/O goes through a [`Disk`], either real or simulated with fault injection. A log record is
//! durable once [`Journal::append`] has synced it. Snapshots appear atomically.
//!
//! **Invariants.** Synced data is recovered, or startup fails with the file and offset. Recovery
//! never returns data that was not written, or a log with a gap. A failed sync is fatal.
//! **Absent:** clocks, networking, Raft's rules, interpretation of entry data.

mod bytes;
mod disk;
mod error;
mod journal;
mod limits;
mod snapshots;
mod types;

pub use disk::{Disk, DiskFile, LOCK_FILE, RealDisk, RealFile};
#[cfg(feature = "simulation")]
pub use disk::{SimulatedDisk, SimulatedFile};
pub use error::JournalError;
pub use journal::Journal;
pub use limits::{JournalLimits, JournalSpace};
pub use snapshots::{SnapshotReader, SnapshotWriter, Snapshots};
pub use types::{Entry, EntryKind, HardState, Identity, Position, RecoveredLog, SnapshotMeta};

/// The format version of log segments.
pub const JOURNAL_VERSION: u32 = 1;
/// The format version of snapshot files.
pub const SNAPSHOT_VERSION: u32 = 1;
