//! Arguments of `convoy metrics` and `convoy track`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use convoy_cli::arguments::job_id;
use convoy_common::ids::JobId;

use super::ResultFormat;
use crate::job_locator::{JobLocator, JobSource};

#[derive(Debug, Args)]
pub(crate) struct MetricsArguments {
    /// Job id, as `convoy ps` or `convoy runs` prints it, or s3://BUCKET/FOLDER/JOB.
    pub(crate) job: JobSource,
    /// Follow new steps until the job ends.
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Only the steps after this one.
    #[arg(long, value_name = "STEP", default_value_t = 0)]
    pub(crate) after: u64,
    /// Output format; JSON has one object per line.
    #[arg(short, long, value_enum, default_value_t = ResultFormat::Table)]
    pub(crate) output: ResultFormat,
    #[command(flatten)]
    pub(crate) locator: JobLocator,
}

#[derive(Debug, Args)]
pub(crate) struct TrackArguments {
    /// Job id, as `convoy ps` or `convoy runs` prints it.
    #[arg(value_parser = job_id)]
    pub(crate) job: JobId,
    /// The tracker, configured by its own variables, such as MLFLOW_TRACKING_URI or WANDB_PROJECT.
    #[arg(long, value_name = "TRACKER")]
    pub(crate) to: Tracker,
    /// Log to a new run in the tracker, for example if the old run was deleted. Pass the same
    /// NUMBER again to continue that run.
    #[arg(long, value_name = "NUMBER")]
    pub(crate) new_run: Option<u64>,
    /// The Python with the tracker's library; by default CONVOY_PYTHON, or else the active one.
    #[arg(long, value_name = "PATH")]
    pub(crate) python: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) locator: JobLocator,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Tracker {
    Mlflow,
    Wandb,
}

impl Tracker {
    /// The name of the tracker on the command line, and of its Python package.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Mlflow => "mlflow",
            Self::Wandb => "wandb",
        }
    }
}
