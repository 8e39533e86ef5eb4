//! The input store: a content-addressed cache of the files that jobs need (their networks, code,
//! starting weights and data).
//!
//! An input is a [`FileList`]: the name, length and digest of every file that a job reads. The
//! digest of the list is the input's id. The files are either in a [`Store`] or read in place, and
//! [`PinnedFiles`] locates and verifies them. They are sent between stores as [`Batch`]es.
//!
//! **Invariant:** an object appears under its final name only after it is complete, synced and
//! recorded in a [`Claim`], the reservation that ties it to an input.
//!
//! **Absent:** this crate uses no sockets or async runtime, and knows no data formats.

mod batches;
mod bundle;
mod code;
mod error;
mod lease;
mod list;
mod pinned;
mod progress;
mod stamps;
mod store;
#[cfg(test)]
mod tests;
mod writer;

use std::path::Path;

use convoy_files::{FileError, read_with_sha256};

pub use batches::{BATCH_BYTES, Batch, MissingFiles, Span};
pub use bundle::BundleReader;
pub use code::{CodeFiles, CodeLayout, MAX_CODE_BYTES, StagedCode, write_code_file};
pub use convoy_common::inputs::Digest;
pub use error::InputError;
pub use lease::Lease;
pub use list::{
    ContentId, Entry, EntryKind, FileList, ListOrigin, MAX_FILES, MAX_LIST_BYTES, Root, entry_name,
    is_plain_name,
};
pub use pinned::{FileMismatches, PinnedFiles, STORE_VARIABLE};
pub use progress::{Progress, StagingStatus};
pub use stamps::{Stamp, Stamps, parallel_map};
pub use store::{CacheFolder, Claim, FolderBuild, Store};
pub use writer::{ObjectWriter, PartialObject};

/// The digest of `bytes`.
#[must_use]
pub fn digest_of(bytes: &[u8]) -> Digest {
    Digest(*blake3::hash(bytes).as_bytes())
}

/// A file's content id and its SHA-256 in hex, from one pass over it.
///
/// # Errors
/// If it can't be read.
pub fn hash_with_sha256(path: &Path) -> Result<(ContentId, String), FileError> {
    let mut hasher = blake3::Hasher::new();
    let sha256 = read_with_sha256(path, |bytes| {
        hasher.update(bytes);
    })?;
    let content = ContentId {
        digest: Digest(*hasher.finalize().as_bytes()),
        bytes: hasher.count(),
    };
    Ok((content, sha256))
}
