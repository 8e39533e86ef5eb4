//! Arguments of `convoy profile`.

use std::path::PathBuf;

use clap::Args;
use convoy_cli::arguments::job_id;
use convoy_common::ids::JobId;
use convoy_common::profile::{DEFAULT_STEPS, MAX_STEPS};

use super::OutputFormat;
use crate::job_locator::JobLocator;

#[derive(Debug, Args)]
pub(crate) struct ProfileArguments {
    /// Job id, as `convoy ps` prints it.
    #[arg(value_parser = job_id)]
    pub(crate) job: JobId,
    /// The workers to record, at most 8, such as 0,3. By default all, or the 8 slowest.
    #[arg(long = "worker", value_name = "N", value_delimiter = ',')]
    pub(crate) workers: Vec<u32>,
    /// How many steps to record. Recording ends earlier after 10 seconds, or with the epoch.
    #[arg(long, value_name = "N", default_value_t = DEFAULT_STEPS, value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_STEPS)))]
    pub(crate) steps: u32,
    /// Where to write the trace for Perfetto; by default JOB.trace.json.
    #[arg(long, value_name = "FILE.json")]
    pub(crate) out: Option<PathBuf>,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
    pub(crate) output: OutputFormat,
    #[command(flatten)]
    pub(crate) locator: JobLocator,
}
