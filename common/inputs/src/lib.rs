//! The input store: networks, starting weights and data, addressed by their content.
//!
//! An input is a [`FileList`]: the name, length and digest of every file that a job reads. The
//! digest of the list names the input. Its files are either in a [`Store`] or stay where they
//! are, and [`PinnedFiles`] finds and verifies them. They travel between stores as [`Batch`]es.
//!
//! **Invariant:** an object in a store is complete and on disk before it has its name, and it
//! belongs to a [`Claim`] before that.
//!
//! **Absent:** sockets, runtimes, data formats.

mod batches;
mod error;
mod intake;
mod lease;
mod list;
mod pinned;
mod progress;
mod stamps;
mod store;
#[cfg(test)]
mod tests;

pub use batches::{BATCH_BYTES, Batch, Span, Wanted};
pub use convoy_common::inputs::Digest;
pub use error::InputError;
pub use intake::{Intake, Partial};
pub use lease::Lease;
pub use list::{
    Content, Entry, EntryKind, FileList, MAX_FILES, MAX_LIST_BYTES, Origin, Root, entry_name,
};
pub use pinned::{Difference, PinnedFiles};
pub use progress::{Progress, StagingStatus};
pub use stamps::{Stamp, Stamps, in_parallel};
pub use store::{Claim, Store};

/// The digest of `bytes`.
#[must_use]
pub fn digest_of(bytes: &[u8]) -> Digest {
    Digest(*blake3::hash(bytes).as_bytes())
}
