//! Command-line arguments of `convoy chaos`.

use std::path::PathBuf;

use clap::Args;
use convoy_cli::arguments::{ClusterFlags, job_id};
use convoy_cli::settings::Setting;
use convoy_common::ids::JobId;

/// Options of `convoy chaos`.
#[derive(Debug, Args)]
pub struct ChaosArguments {
    /// A TOML file, or the name of a built-in scenario such as `node-cut-off`.
    pub(crate) scenario: PathBuf,
    /// Run the short form of the scenario.
    #[arg(long)]
    pub(crate) short: bool,
    /// Use this seed instead of the scenario's.
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// Train this job spec instead of the scenario's job, for the spec's own number of epochs.
    #[arg(long, value_name = "FILE", conflicts_with = "job")]
    pub(crate) spec: Option<PathBuf>,
    /// Override a key of the job's spec; may be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE", conflicts_with = "job")]
    pub(crate) settings: Vec<Setting>,
    /// Use the cluster of --coordinator, even if the scenario would start its own.
    #[arg(long)]
    pub(crate) attach: bool,
    /// Use this running job in the cluster of --coordinator.
    #[arg(long, value_name = "ID", value_parser = job_id)]
    pub(crate) job: Option<JobId>,
    /// Use GPUs in the scenario's own cluster; all its nodes share those of this machine.
    #[arg(long, conflicts_with_all = ["attach", "job"])]
    pub(crate) gpus: bool,
    /// Write all measurements as JSON to this file.
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
    /// Write a timeline of workers and faults to this file.
    #[arg(long, value_name = "FILE")]
    pub(crate) svg: Option<PathBuf>,
    /// Folder for the scenario's own cluster, which is removed at the end unless a check fails.
    #[arg(long, value_name = "FOLDER", default_value = ".convoy")]
    pub(crate) data_dir: PathBuf,
    /// Print plain lines instead of a live display.
    #[arg(long)]
    pub(crate) plain: bool,
    #[command(flatten)]
    pub(crate) coordinators: ClusterFlags,
}
