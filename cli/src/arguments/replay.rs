//! Arguments of `convoy replay`, `convoy verify` and `convoy verify-port`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Args;
use convoy_cli::arguments::job_id;
use convoy_common::ids::JobId;

use super::OutputFormat;
use crate::job_locator::JobLocator;
use crate::replay_worker::ReplayFlags;
use crate::spec_source::SpecSource;

#[derive(Debug, Args)]
pub(crate) struct ReplayArguments {
    /// Job id, as `convoy ps` or `convoy runs` prints it.
    #[arg(value_parser = job_id)]
    pub(crate) job: JobId,
    /// The step to replay, counted from 1. By default the first step with NaN or infinite values,
    /// or else the worst loss spike. With --pdb, a step that raised an exception takes precedence.
    #[arg(long)]
    pub(crate) step: Option<u64>,
    /// Also write an HTML page with the step's images, their losses and the sizes of all layers.
    #[arg(long, value_name = "FILE.html")]
    pub(crate) report: Option<PathBuf>,
    /// For a script: stop in its code with Python's debugger, and again after an exception.
    #[arg(long, conflicts_with_all = ["report", "profile", "output"])]
    pub(crate) pdb: bool,
    /// The data shard in which --pdb stops; by default the one that failed, or else 0.
    #[arg(long, value_name = "N", requires = "pdb")]
    pub(crate) shard: Option<u32>,
    /// For a script: write a trace of the step for Perfetto, by default JOB-step-N.trace.json, and
    /// list the costliest operators.
    #[arg(long, value_name = "FILE.json", num_args = 0..=1)]
    pub(crate) profile: Option<Option<PathBuf>>,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
    pub(crate) output: OutputFormat,
    #[command(flatten)]
    pub(crate) worker: ReplayFlags,
    #[command(flatten)]
    pub(crate) locator: JobLocator,
}

#[derive(Debug, Args)]
pub(crate) struct VerifyArguments {
    /// Job id, as `convoy ps` or `convoy runs` prints it.
    #[arg(value_parser = job_id)]
    pub(crate) job: JobId,
    /// Verify the interval between two checkpoints that contains this step; by default the last.
    #[arg(long)]
    pub(crate) step: Option<u64>,
    /// Verify all intervals, from the start of the job to its newest checkpoint.
    #[arg(long, conflicts_with = "step")]
    pub(crate) all: bool,
    /// Check whether the edited script in this folder, or another --python, reproduces the job's
    /// results bit for bit.
    #[arg(long, value_name = "FOLDER")]
    pub(crate) code: Option<PathBuf>,
    /// With --code, how many steps to train. They are trained from the job's start and from its
    /// second-to-last checkpoint, or from the checkpoint before --step.
    #[arg(long, value_name = "N", default_value_t = 50, requires = "code", conflicts_with = "all", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) steps: u64,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
    pub(crate) output: OutputFormat,
    #[command(flatten)]
    pub(crate) worker: ReplayFlags,
    #[command(flatten)]
    pub(crate) locator: JobLocator,
}

#[derive(Debug, Args)]
pub(crate) struct VerifyPortArguments {
    #[command(flatten)]
    pub(crate) spec: SpecSource,
    /// Compute the port on a GPU.
    #[arg(long)]
    pub(crate) gpus: bool,
    /// The Python for the port; by default CONVOY_PYTHON, or else the active one.
    #[arg(long, value_name = "PATH")]
    pub(crate) python: Option<PathBuf>,
    /// The command that trains with the original, such as `python train.py --lr 0.1`.
    #[arg(last = true, required = true, value_name = "ORIGINAL")]
    pub(crate) original: Vec<OsString>,
}
