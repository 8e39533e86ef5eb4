//! Deletes the files of a job that has ended, and reads the output files that the user's script
//! wrote. Used by agents and the CLI.
//!
//! A [`CleanupPlan`] is built from the coordinators' cluster state, or from the job's
//! [`WorkFolder`] if no coordinator knows the job. [`clean`] executes the plan, and can be rerun
//! after an interruption. Job ids can repeat, so a job marks its folders with an *owner file* that
//! holds a unique token.
//!
//! **Invariants.** Files are deleted only in folders that belong to the job. Unless the plan asks
//! for the script's files, only those with [`names`] that Convoy creates are deleted, and nothing
//! recursively. No symlink below a root is followed.

mod cleaner;
mod folder;
pub mod names;
pub mod open_folder;
mod outputs;
mod sizes;
#[cfg(test)]
mod tests;
mod work_folder;

use std::path::PathBuf;
use std::time::SystemTime;

use convoy_checkpoint::Digest;
use convoy_common::ids::{JobId, StepIndex};
use convoy_common::owner::OwnerToken;

pub use cleaner::clean;
pub use open_folder::OpenFolder;
pub use outputs::{OutputFolder, is_unchanged_code};
pub use sizes::job_sizes;
pub use work_folder::WorkFolder;

/// Where a job's files may be, and which to delete. Each path is a root with one folder per job.
#[derive(Clone, Debug)]
pub struct CleanupPlan {
    /// The name of the job's folder under each root.
    pub job: JobId,
    /// The token in the owner files of the job's folders. `None` if an older build created them.
    pub token: Option<OwnerToken>,
    /// Parent of the job's work folder.
    pub work_dir: PathBuf,
    /// Root for logs, if different from `work_dir`.
    pub log_dir: Option<PathBuf>,
    /// The spec's `logging.tensorboard`.
    pub tensorboard_dir: Option<PathBuf>,
    /// The spec's `checkpoints.folder`.
    pub checkpoints: Option<PathBuf>,
    pub keep: KeepCheckpoints,
    /// Whether to delete the files that the job's script wrote beside its checkpoints. Otherwise
    /// they are reported as kept.
    pub deletes_outputs: bool,
    /// Whether logs, TensorBoard files and records in a folder without an owner file count as the
    /// job's.
    pub owns_unmarked_logs: bool,
    /// Which checkpoints in a folder without an owner file count as the job's.
    pub unmarked_checkpoints: OwnershipEvidence,
}

/// Which checkpoints survive the cleanup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeepCheckpoints {
    Nothing,
    /// The final checkpoint and the checkpoints at these steps.
    FinalAnd(Vec<StepIndex>),
    /// All checkpoints, if one of them is final. Used when the best one is unknown.
    AllIfFinished,
}

/// How to recognise a job's checkpoints in a folder without an owner file.
#[derive(Clone, Debug)]
pub enum OwnershipEvidence {
    /// No checkpoint there belongs to the job.
    Nothing,
    /// Both folder and weights match the coordinators' records. Weights alone are not enough:
    /// another job with the same spec produces identical ones.
    Recorded {
        /// The job's folders on this node.
        folders: Vec<PathBuf>,
        /// SHA-256 of the weights of each checkpoint.
        weights: Vec<Digest>,
    },
    /// The manifest is no newer than this time, the job's last known activity.
    WrittenBefore(SystemTime),
}
