//! What can go wrong with an input.

use std::path::PathBuf;

use convoy_common::units::size;
use convoy_files::FileError;

/// Why an input can't be listed, stored or read.
#[derive(Debug, thiserror::Error)]
pub enum InputError {
    /// The operating system refused.
    #[error(transparent)]
    File(#[from] FileError),
    /// Bytes that are no file list, or a batch that does not fit its list.
    #[error("malformed input: {0}")]
    Malformed(&'static str),
    /// More files, or longer names, than a list holds.
    #[error(
        "an input has at most {} files, whose list takes at most {}; pack the images into archives with `convoy data pack`",
        crate::MAX_FILES,
        size(crate::MAX_LIST_BYTES)
    )]
    TooManyFiles,
    /// The store's limit leaves too little.
    #[error(
        "{} don't fit into the input store {}: its limit is {}, of which {} are in use; \
         raise `input_limit_mb` of the agent (elsewhere CONVOY_CACHE_MB){}",
        size(*needed_bytes), folder.display(), size(*limit_bytes), size(*kept_bytes),
        if needed_bytes > limit_bytes { "" } else { ", or cancel jobs that keep their inputs" }
    )]
    OverLimit {
        /// The store.
        folder: PathBuf,
        /// What the input adds.
        needed_bytes: u64,
        /// What can't be evicted.
        kept_bytes: u64,
        /// The store's limit.
        limit_bytes: u64,
    },
    /// The disk leaves too little.
    #[error(
        "{} don't fit on the disk of the input store {}: {} can be made free, and {} of that stay free; \
         make room, or put `input_dir` of the agent (elsewhere CONVOY_CACHE) on a larger disk",
        size(*needed_bytes), folder.display(), size(*free_bytes), size(*spare_bytes)
    )]
    DiskFull {
        /// The store.
        folder: PathBuf,
        /// What is still to be written.
        needed_bytes: u64,
        /// With everything evicted that can be.
        free_bytes: u64,
        /// Left to logs and checkpoints.
        spare_bytes: u64,
    },
    /// Nobody waits for the result any more.
    #[error("it was cancelled")]
    Cancelled,
}

impl InputError {
    /// Whether the store has too little room, which trying again does not change.
    #[must_use]
    pub fn is_lack_of_room(&self) -> bool {
        match self {
            Self::OverLimit { .. } | Self::DiskFull { .. } => true,
            Self::File(error) => error.free_bytes().is_some(),
            Self::Malformed(_) | Self::TooManyFiles | Self::Cancelled => false,
        }
    }
}
