//! Arguments of `convoy run`, `runs` and `fork`.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, Parser};
use convoy_cli::arguments::job_id;
use convoy_cli::settings::Setting;
use convoy_common::ids::JobId;
use convoy_common::limits::MAX_SLOTS;
use convoy_common::scheduling::WorkerRange;

use super::{CheckpointChoice, DEFAULT_WORK_DIR, OutputFormat};
use crate::job_locator::JobLocator;
use crate::spec_source::SpecSource;

#[derive(Debug, Parser)]
pub(crate) struct RunArguments {
    #[command(flatten)]
    pub(crate) spec: SpecSource,
    /// Number of workers on this machine; required, unless the job runs under srun or with
    /// --nnodes.
    #[arg(long, conflicts_with = "RendezvousFlags", value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_SLOTS)))]
    pub(crate) workers: Option<u32>,
    /// Use one GPU for each worker, of those in CUDA_VISIBLE_DEVICES.
    #[arg(long)]
    pub(crate) gpus: bool,
    /// Resume the newest run of this spec that was interrupted or killed, or the named one, from
    /// its newest checkpoint.
    #[arg(long, value_name = "JOB", num_args = 0..=1, require_equals = true, value_parser = job_id)]
    pub(crate) resume: Option<Option<JobId>>,
    /// For scripts that are rerun: start a new run, resume an unfinished one, or exit with 0 if the
    /// newest one finished.
    #[arg(long, conflicts_with = "resume")]
    pub(crate) resume_or_start: bool,
    /// Save and exit with 0 once this epoch is evaluated; --resume continues the run.
    #[arg(long, value_name = "N", requires = "workers", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) pause_after_epoch: Option<u32>,
    /// Address that the coordinator listens on; port 0 selects a free one.
    #[arg(long, default_value = "127.0.0.1:0")]
    pub(crate) listen: SocketAddr,
    /// File with the cluster key, which every client needs; required if other machines can reach
    /// the address.
    #[arg(long, value_name = "FILE", conflicts_with = "insecure")]
    pub(crate) cluster_key: Option<PathBuf>,
    /// Allow access without a cluster key to everyone who can reach the coordinator.
    #[arg(long)]
    pub(crate) insecure: bool,
    /// Folder for logs and for the state that --resume needs.
    #[arg(long, default_value = DEFAULT_WORK_DIR)]
    pub(crate) work_dir: PathBuf,
    /// Write the result as JSON to this file.
    #[arg(long, value_name = "FILE")]
    pub(crate) summary: Option<PathBuf>,
    /// Open the dashboard in your browser.
    #[arg(long)]
    pub(crate) open: bool,
    /// Print plain lines instead of a live display.
    #[arg(long)]
    pub(crate) plain: bool,
    #[command(flatten)]
    pub(crate) rendezvous: convoy_cli::arguments::RendezvousFlags,
}

impl RunArguments {
    /// Where to find a job that `model.init` names.
    pub(crate) fn job_location(&self) -> JobLocator {
        JobLocator::for_work_dir(&self.work_dir)
    }

    pub(crate) fn may_resume(&self) -> bool {
        self.resume.is_some() || self.resume_or_start
    }
}

#[derive(Debug, Args)]
pub(crate) struct RunsArguments {
    /// The --work-dir of `convoy run`.
    #[arg(long, default_value = DEFAULT_WORK_DIR)]
    pub(crate) work_dir: PathBuf,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
    pub(crate) output: OutputFormat,
}

#[derive(Debug, Args)]
pub(crate) struct ForkArguments {
    /// A cluster job or a local run; the fork trains on the same cluster or machine.
    #[arg(value_parser = job_id)]
    pub(crate) job: JobId,
    #[command(flatten)]
    pub(crate) choice: CheckpointChoice,
    /// Override a spec key, such as training.epochs=20; an empty value removes the key. May be
    /// repeated.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub(crate) settings: Vec<Setting>,
    /// Number of workers, or in a cluster a range; defaults to the original job's.
    #[arg(long, value_name = "N|MIN:MAX")]
    pub(crate) workers: Option<WorkerRange>,
    /// On this machine, use one GPU for each worker.
    #[arg(long)]
    pub(crate) gpus: bool,
    /// On this machine, resume the newest or the named fork that the same command started.
    #[arg(long, value_name = "JOB", num_args = 0..=1, require_equals = true, value_parser = job_id)]
    pub(crate) resume: Option<Option<JobId>>,
    /// In a cluster, follow the fork to its end; Ctrl-C cancels it.
    #[arg(long)]
    pub(crate) wait: bool,
    /// In a cluster, fork another user's job even though it will run with your admin rights.
    #[arg(long)]
    pub(crate) as_admin: bool,
    /// Print plain lines instead of a live display.
    #[arg(long)]
    pub(crate) plain: bool,
    #[command(flatten)]
    pub(crate) place: JobLocator,
}
