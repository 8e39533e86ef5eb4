//! Deletes the files of a job that has ended, for agents and for the command line.
//!
//! A [`Plan`] comes from the replicated state, or from a [`WorkFolder`] where no coordinator knows
//! the job. [`clean`] carries it out, and may be repeated after an interruption.
//!
//! **Invariants.** Only files with [`names`] that Convoy gives are deleted, and only in folders that
//! belong to the job. Nothing is deleted recursively. Below a root no link is followed.

mod folder;
pub mod names;
mod sweep;
#[cfg(test)]
mod tests;
mod work_folder;

use std::path::PathBuf;
use std::time::SystemTime;

use convoy_checkpoint::Digest;
use convoy_common::ids::{JobId, StepIndex};
use convoy_common::owner::OwnerToken;

pub use sweep::clean;
pub use work_folder::WorkFolder;

/// Where a job's files may lie, and which of them go. Each root has a folder for each job.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Names its folders.
    pub job: JobId,
    /// Marks its folders; none if an older build made them.
    pub token: Option<OwnerToken>,
    /// The root of its work folder.
    pub work_dir: PathBuf,
    /// The root of its logs, if that is another one.
    pub log_dir: Option<PathBuf>,
    /// `logging.tensorboard`.
    pub curves: Option<PathBuf>,
    /// `checkpoints.folder`.
    pub checkpoints: Option<PathBuf>,
    /// The checkpoints that stay.
    pub keep: Keep,
    /// Whether logs, curves and records in a folder without an owner are the job's.
    pub adopts_logs: bool,
    /// Which checkpoints in such a folder are the job's.
    pub adopts_checkpoints: Evidence,
}

/// The checkpoints that stay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Keep {
    /// None.
    Nothing,
    /// A final one, and those of these steps.
    FinalAnd(Vec<StepIndex>),
    /// All, if one of them is final: it is unknown which is the best.
    AllIfFinished,
}

/// How a job's checkpoints are recognised in a folder that names no owner.
#[derive(Clone, Debug)]
pub enum Evidence {
    /// It has none there.
    Nothing,
    /// By what the coordinators have recorded. Weights alone prove nothing: another job with the same
    /// spec has the same ones.
    Recorded {
        /// The job's folders on this node.
        folders: Vec<PathBuf>,
        /// SHA-256 of the weights of each checkpoint.
        weights: Vec<Digest>,
    },
    /// By not being younger than the job's own last sign of life.
    WrittenBy(SystemTime),
}
