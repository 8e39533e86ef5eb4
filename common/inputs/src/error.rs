//! Errors of the input store.

use std::path::PathBuf;

use convoy_common::units::size;
use convoy_files::FileError;

/// Why an input can't be listed, stored or read.
#[derive(Debug, thiserror::Error)]
pub enum InputError {
    #[error(transparent)]
    File(#[from] FileError),
    /// An invalid file list, or a batch that does not match its list.
    #[error("malformed input: {0}")]
    Malformed(&'static str),
    /// The file list exceeds its limit on entries or bytes.
    #[error(
        "too many files: a job's input may have at most {} files, and the list of file names may \
         take at most {}; pack the images into archives with `convoy data pack`",
        crate::MAX_FILES,
        size(crate::MAX_LIST_BYTES)
    )]
    TooManyFiles,
    /// A script's folder holds more than code.
    #[error(
        "the script's folder {} is copied as the job's code, but holds more than {limit}; the \
         largest entries are {largest}. Add entries that are not code to a .gitignore or \
         .convoyignore file in that folder, or move the script into a folder of its own",
        folder.display()
    )]
    CodeTooLarge {
        folder: PathBuf,
        /// The limit that was exceeded, with its unit.
        limit: String,
        largest: String,
    },
    /// The file list of a job's code exceeds this limit, which includes its unit.
    #[error(
        "the job's code exceeds the limit of {0}; leave out files that are not code, and submit \
         the job again"
    )]
    CodeListTooLarge(String),
    #[error(
        "the script is in {}, which is outside python.project ({}); set python.project to a \
         folder that contains the script, relative to the spec file",
        script_folder.display(), project.display()
    )]
    ScriptOutsideProject {
        script_folder: PathBuf,
        project: PathBuf,
    },
    /// The input does not fit within the store's size limit.
    #[error(
        "{} of job files don't fit into the cache {}, which is limited to {} and has {} in use. \
         Raise the agent's `input_limit_mb`, or CONVOY_CACHE_MB if you run without an agent{}",
        size(*needed_bytes), folder.display(), size(*limit_bytes), size(*in_use_bytes),
        if needed_bytes > limit_bytes { "" } else { ", or cancel jobs whose files are cached there" }
    )]
    OverLimit {
        folder: PathBuf,
        /// The size of the input.
        needed_bytes: u64,
        /// The size of the other inputs that can't be evicted.
        in_use_bytes: u64,
        limit_bytes: u64,
    },
    /// The input does not fit on the disk.
    #[error(
        "{} of job files don't fit on the disk of the cache {}: at most {} is available, of \
         which {} must stay free. Free up space, or move the cache to a larger disk with the \
         agent's `input_dir`, or with CONVOY_CACHE if you run without an agent",
        size(*needed_bytes), folder.display(), size(*free_bytes), size(*spare_bytes)
    )]
    DiskFull {
        folder: PathBuf,
        /// The bytes still to be written.
        needed_bytes: u64,
        /// The free space after evicting everything possible.
        free_bytes: u64,
        /// Headroom for logs and checkpoints.
        spare_bytes: u64,
    },
    /// The work was cancelled through its `Progress`.
    #[error("the operation was cancelled")]
    Cancelled,
}

impl InputError {
    /// Whether the store or its disk is full, which a retry does not fix.
    #[must_use]
    pub fn is_out_of_space(&self) -> bool {
        match self {
            Self::OverLimit { .. } | Self::DiskFull { .. } => true,
            Self::File(error) => error.free_bytes().is_some(),
            Self::Malformed(_)
            | Self::TooManyFiles
            | Self::CodeTooLarge { .. }
            | Self::CodeListTooLarge(_)
            | Self::ScriptOutsideProject { .. }
            | Self::Cancelled => false,
        }
    }
}
