//! Arguments of `convoy finish`.

use std::path::PathBuf;

use clap::Args;
use convoy_cli::arguments::job_id;
use convoy_common::ids::JobId;

use crate::job_locator::JobLocator;
use crate::trust::TrustFlag;

#[derive(Debug, Args)]
pub(crate) struct FinishArguments {
    /// Job id, as `convoy ps` or `convoy runs` prints it.
    #[arg(value_parser = job_id)]
    pub(crate) job: JobId,
    /// Run the edited script in this folder, instead of the code with which the job trained.
    #[arg(long, value_name = "FOLDER")]
    pub(crate) code: Option<PathBuf>,
    /// The Python to use; by default the job's packages, CONVOY_PYTHON, or else the active one.
    #[arg(long, value_name = "PATH")]
    pub(crate) python: Option<PathBuf>,
    /// Compute on the CPU, even if the job trained on GPUs.
    #[arg(long)]
    pub(crate) cpu: bool,
    /// The folder against which the spec's relative paths are resolved on this machine.
    #[arg(long, value_name = "DIR")]
    pub(crate) spec_folder: Option<PathBuf>,
    /// Record the outcome in this file, which `convoy run --summary` has written.
    #[arg(long, value_name = "FILE")]
    pub(crate) summary: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) trust: TrustFlag,
    #[command(flatten)]
    pub(crate) locator: JobLocator,
}
