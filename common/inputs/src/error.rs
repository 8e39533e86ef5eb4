//! Errors of the input store.

use std::path::PathBuf;

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::units::size;
use convoy_files::FileError;

/// Why an input can't be listed, stored or read.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.diagnostic())]
pub enum InputError {
    #[error(transparent)]
    File(#[from] FileError),
    /// An invalid file list, or a batch that does not match its list.
    Malformed(&'static str),
    /// The file list exceeds its limit on entries or bytes.
    TooManyFiles,
    /// A script's folder holds more than code.
    CodeTooLarge {
        folder: PathBuf,
        /// The limit that was exceeded, with its unit.
        limit: String,
        largest: String,
    },
    /// The file list of a job's code exceeds this limit, which includes its unit.
    CodeListTooLarge(String),
    ScriptOutsideProject {
        script_folder: PathBuf,
        project: PathBuf,
    },
    /// The input does not fit within the store's size limit.
    OverLimit {
        folder: PathBuf,
        /// The size of the input.
        needed_bytes: u64,
        /// The size of the other inputs that can't be evicted.
        in_use_bytes: u64,
        limit_bytes: u64,
    },
    /// The input does not fit on the disk.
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
    Cancelled,
}

impl InputError {
    #[must_use]
    #[expect(clippy::too_many_lines, reason = "one arm for each variant")]
    pub fn diagnostic(&self) -> Diagnostic {
        let code_error = |headline: String| Diagnostic::error(Code::CODE_UPLOAD, headline);
        match self {
            Self::File(error) => Diagnostic::from_error(error),
            Self::Malformed(reason) => {
                Diagnostic::error(Code::OTHER, format!("malformed input: {reason}"))
            }
            Self::TooManyFiles => {
                let headline = format!(
                    "too many files: a job's input may have at most {} files, and the list of \
                     file names may take at most {}",
                    crate::MAX_FILES,
                    size(crate::MAX_LIST_BYTES)
                );
                Diagnostic::error(Code::LIMIT_REACHED, headline)
                    .hint("pack the images into archives with `convoy data pack`")
            }
            Self::CodeTooLarge {
                folder,
                limit,
                largest,
            } => code_error(format!(
                "the script's folder {} is copied as the job's code, but holds more than {limit}; \
                 the largest entries are {largest}",
                folder.display()
            ))
            .hint(
                "add entries that are not code to a .gitignore or .convoyignore file in that \
                 folder, or move the script into a folder of its own",
            ),
            Self::CodeListTooLarge(limit) => {
                code_error(format!("the job's code exceeds the limit of {limit}"))
                    .hint("leave out files that are not code, and submit the job again")
            }
            Self::ScriptOutsideProject {
                script_folder,
                project,
            } => code_error(format!(
                "the script is in {}, which is outside python.project ({})",
                script_folder.display(),
                project.display()
            ))
            .hint(
                "set python.project to a folder that contains the script, relative to the spec \
                 file",
            ),
            Self::OverLimit {
                folder,
                needed_bytes,
                in_use_bytes,
                limit_bytes,
            } => {
                let headline = format!(
                    "{} of job files don't fit into the cache {}, which is limited to {} and has \
                     {} in use",
                    size(*needed_bytes),
                    folder.display(),
                    size(*limit_bytes),
                    size(*in_use_bytes)
                );
                let cancel = "or cancel jobs whose files are cached there";
                Diagnostic::error(Code::LIMIT_REACHED, headline)
                    .hint(
                        "raise the agent's `input_limit_mb`, or CONVOY_CACHE_MB if you run \
                         without an agent",
                    )
                    .hints((needed_bytes <= limit_bytes).then_some(cancel))
            }
            Self::DiskFull {
                folder,
                needed_bytes,
                free_bytes,
                spare_bytes,
            } => {
                let headline = format!(
                    "{} of job files don't fit on the disk of the cache {}: at most {} is \
                     available, of which {} must stay free",
                    size(*needed_bytes),
                    folder.display(),
                    size(*free_bytes),
                    size(*spare_bytes)
                );
                Diagnostic::error(Code::MACHINE_RESOURCES, headline).hint(
                    "free up space, or move the cache to a larger disk with the agent's \
                     `input_dir`, or with CONVOY_CACHE if you run without an agent",
                )
            }
            Self::Cancelled => Diagnostic::error(Code::OTHER, "the operation was cancelled"),
        }
    }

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
