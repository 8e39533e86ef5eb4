//! Arguments of `convoy samples`.

use std::num::NonZeroUsize;
use std::path::PathBuf;

use clap::Args;
use convoy_cli::arguments::job_id;
use convoy_common::ids::JobId;

use super::ResultFormat;
use crate::job_locator::JobLocator;
use crate::replay_worker::ReplayFlags;

#[derive(Debug, Args)]
pub(crate) struct SamplesArguments {
    /// Job id, as `convoy ps` or `convoy runs` prints it.
    #[arg(value_parser = job_id)]
    pub(crate) job: JobId,
    /// Number of samples to list, the most suspect first.
    #[arg(long, value_name = "N", default_value = "20")]
    pub(crate) top: NonZeroUsize,
    /// List all samples.
    #[arg(long, conflicts_with = "top")]
    pub(crate) all: bool,
    /// Also write an HTML page with the images of the listed samples, at most 500.
    #[arg(long, value_name = "FILE.html")]
    pub(crate) report: Option<PathBuf>,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = ResultFormat::Table)]
    pub(crate) output: ResultFormat,
    #[command(flatten)]
    pub(crate) replay: ReplayFlags,
    #[command(flatten)]
    pub(crate) locator: JobLocator,
}
