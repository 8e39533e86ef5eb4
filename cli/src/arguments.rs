//! The command line of `convoy`. Doc comments on the clap types are the `--help` text.

mod access;
mod checkpoint;
mod cluster;
mod data;
mod exec;
mod finish;
mod help;
mod host;
mod jobs;
mod kubernetes;
mod machine;
#[cfg(test)]
mod manual_tests;
mod mistakes;
mod models;
mod profile;
mod queue;
mod removal;
mod replay;
mod runs;
mod samples;
mod sweep;
mod torchrun;
mod tracking;

use std::path::PathBuf;

use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use convoy_bench::BenchCommand;
use convoy_testbed::ChaosArguments;

use crate::spec_source::SpecSource;

pub(crate) use access::{
    DEFAULT_PORT, DashboardArguments, LoginArguments, TokenArguments, UserArguments, UserCommand,
};
pub(crate) use checkpoint::{
    CheckpointCommand, ExportArguments, FetchArguments, LsArguments, ShowArguments,
};
pub(crate) use cluster::{
    ClusterArguments, ClusterCommand, ClusterRequest, JOIN_TOKEN_HOURS, RotateArguments,
};
pub(crate) use convoy_cli::arguments::DEFAULT_WORK_DIR;
pub(crate) use data::{
    CheckArguments, DataCommand, IndexArguments, LayoutArguments, PackArguments, ShowDataArguments,
    SplitName,
};
pub(crate) use exec::{CommandFlags, ExecArguments};
pub(crate) use finish::FinishArguments;
pub(crate) use host::{HostOptions, InitArguments, JoinArguments};
pub(crate) use jobs::{
    CancelArguments, DescribeArguments, DrainArguments, EventsArguments, ForgetArguments,
    JobReportArguments, LogsArguments, NodesArguments, PauseArguments, PsArguments,
    ResubmitArguments, ResumeArguments, SubmitArguments, TopArguments,
};
pub(crate) use kubernetes::{AgentPod, CoordinatorPod, KubernetesCommand};
pub(crate) use machine::{DemoArguments, DoctorArguments, SetupArguments};
pub(crate) use mistakes::print_error;
pub(crate) use models::{
    EvaluateArguments, ExportModelArguments, ModelCommand, NetworkArguments, NewArguments,
    PredictArguments, PredictionFormat, ResultFormat,
};
pub(crate) use profile::ProfileArguments;
pub(crate) use queue::{
    LimitArguments, LimitCommand, PriorityArguments, QuotaArguments, QuotaCommand, ScaleArguments,
    SchedulingFlags, UsageArguments, UsageGrouping,
};
pub(crate) use removal::{PruneArguments, RemovalOptions, RmArguments};
pub(crate) use replay::{ReplayArguments, VerifyArguments, VerifyPortArguments};
pub(crate) use runs::{ForkArguments, RunArguments, RunsArguments};
pub(crate) use samples::SamplesArguments;
pub(crate) use sweep::SweepArguments;
pub(crate) use torchrun::{ProcessCount, TorchrunArguments};
pub(crate) use tracking::{MetricsArguments, TrackArguments, Tracker};

/// Fault-tolerant distributed training for PyTorch.
#[derive(Debug, Parser)]
#[command(version, long_version = crate::version::LONG.as_str(), propagate_version = true)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) command: Command,
}

impl Arguments {
    /// Like [`Parser::try_parse`], but `--help` groups the commands by task.
    pub(crate) fn from_command_line() -> Result<Self, clap::Error> {
        let command = Self::command();
        let template = help::template(&command);
        Self::from_arg_matches(&command.help_template(template).try_get_matches()?)
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Train an example model on this machine, and open the dashboard.
    Demo(DemoArguments),
    /// Download libtorch, which built-in and exported networks need.
    Setup(SetupArguments),
    /// Diagnose problems with this machine, a cluster or a Slurm allocation.
    Doctor(DoctorArguments),
    /// Create a job spec for a PyTorch script or a folder of images.
    New(NewArguments),
    /// Train on this machine, or on every node that runs this command.
    Run(RunArguments),
    /// List the runs on this machine, and how their specs differ.
    Runs(RunsArguments),
    /// Start a new job from a checkpoint, with more epochs or other settings.
    Fork(ForkArguments),
    /// Run a hyperparameter sweep, and rank the trials.
    Sweep(SweepArguments),
    /// Submit a job to a cluster, and print its id.
    Submit(SubmitArguments),
    /// Run any command on a cluster, in a copy of this folder.
    Exec(ExecArguments),
    /// Run a torchrun command line on a cluster, unchanged.
    Torchrun(TorchrunArguments),
    /// List the running, queued and paused jobs.
    Ps(PsArguments),
    /// List the nodes of a cluster with their workers.
    Nodes(NodesArguments),
    /// Show the details of a job.
    Describe(DescribeArguments),
    /// Show the logs of a job's workers.
    Logs(LogsArguments),
    /// Show stack traces of a job's workers and data loaders.
    Stack(JobReportArguments),
    /// Record a few steps of a running job, and list its costliest lines and operators.
    Profile(ProfileArguments),
    /// Show events such as worker failures, evaluations and leader elections.
    Events(EventsArguments),
    /// Print a job's training and evaluation metrics, one row per step.
    Metrics(MetricsArguments),
    /// Send a job's spec, metrics, recoveries and final model to MLflow or W&B.
    Track(TrackArguments),
    /// Watch nodes, jobs, workers and events live.
    Top(TopArguments),
    /// Open the web dashboard for a cluster or for local runs.
    Dashboard(DashboardArguments),
    /// Change the number of workers of a job, without losing a step.
    Scale(ScaleArguments),
    /// Change the priority of a job.
    Priority(PriorityArguments),
    /// Guarantee slots to users, and show how many they use.
    Quota(QuotaArguments),
    /// Set limits on users' slots, priorities and run times.
    Limit(LimitArguments),
    /// Show used and lost slot-hours, by user, job or cause.
    Usage(UsageArguments),
    /// Cancel jobs.
    Cancel(CancelArguments),
    /// Checkpoint jobs and free their slots.
    Pause(PauseArguments),
    /// Resume a job that is paused, cancelled, failed or waiting for lost hardware.
    Resume(ResumeArguments),
    /// Submit an earlier job's spec as a new job.
    Resubmit(ResubmitArguments),
    /// Delete the logs, checkpoints and inputs of ended jobs, except final models.
    Rm(RmArguments),
    /// Run `rm` on all old jobs.
    Prune(PruneArguments),
    /// Run the rest of a Trainer script, after its job has finished.
    Finish(FinishArguments),
    /// Download a job's model or output files.
    Fetch(FetchArguments),
    /// Run a trained model on images.
    Predict(PredictArguments),
    /// Evaluate a trained model, with per-class metrics.
    Evaluate(EvaluateArguments),
    /// Convert a trained model to ONNX, .pt2 or safetensors.
    Export(ExportModelArguments),
    /// Convert a PyTorch model so that Convoy can train it without Python.
    #[command(subcommand)]
    Model(ModelCommand),
    /// Check, preview, pack and index image datasets.
    #[command(subcommand)]
    Data(DataCommand),
    /// List, inspect and export checkpoints.
    #[command(subcommand)]
    Checkpoint(CheckpointCommand),
    /// Check that a job used every sample exactly once per epoch.
    Audit(JobReportArguments),
    /// Rerun one training step, and inspect its samples and layers.
    Replay(ReplayArguments),
    /// Retrain between checkpoints, and check that the weights are bit-identical.
    Verify(VerifyArguments),
    /// Check that a ported script trains like its original.
    VerifyPort(VerifyPortArguments),
    /// List the training samples that are most likely mislabelled.
    Samples(SamplesArguments),
    /// Move all workers off a node, and stop scheduling on it.
    Drain(DrainArguments),
    /// Remove nodes that will not return.
    Forget(ForgetArguments),
    /// Create a cluster, issue join tokens, and manage coordinators.
    Cluster(ClusterArguments),
    /// Add this host to a cluster as a node or coordinator.
    Join(JoinArguments),
    /// Entry points for the pods of the Helm chart.
    #[command(subcommand)]
    Kubernetes(KubernetesCommand),
    /// Store your token for a cluster.
    Login(LoginArguments),
    /// Add, list and revoke users.
    User(UserArguments),
    /// Print an access token for Prometheus, curl and scripts.
    Token(TokenArguments),
    /// Check a job spec, its data and its script without training.
    Validate(ValidateArguments),
    /// Print the JSON schema of job specs.
    Schema,
    /// Print shell completions
    ///
    /// bash: source <(convoy completions bash), in ~/.bashrc to keep it
    /// zsh:  source <(convoy completions zsh), in ~/.zshrc after compinit
    /// fish: convoy completions fish | source, in ~/.config/fish/config.fish
    #[command(verbatim_doc_comment)]
    Completions(CompletionsArguments),
    /// Inject faults while a job trains, and check that nothing was lost.
    Chaos(ChaosArguments),
    /// Run benchmarks on this machine or across nodes.
    #[command(subcommand)]
    Bench(BenchCommand),
}

#[derive(Debug, Args)]
pub(crate) struct ValidateArguments {
    #[command(flatten)]
    pub(crate) spec: SpecSource,
    /// Also check that the job can run with this number of workers.
    #[arg(long)]
    pub(crate) workers: Option<u32>,
    /// Estimate GPU memory, and check that the data shards are large enough for GPUs.
    #[arg(long)]
    pub(crate) gpus: bool,
    /// Memory of one device, in GB; with --gpus, defaults to that of this machine's first GPU.
    #[arg(long, value_name = "GB", value_parser = parse_gigabytes, conflicts_with = "no_data")]
    pub(crate) device_memory: Option<u64>,
    /// Skip the checks of the data files, the script and model.init, and the memory estimate.
    #[arg(long)]
    pub(crate) no_data: bool,
    /// The Python for a job with a script; by default CONVOY_PYTHON, or else the active one.
    #[arg(long, value_name = "PATH")]
    pub(crate) python: Option<PathBuf>,
    /// The --work-dir of `convoy run`, where the data's hashes are cached.
    #[arg(long, default_value = DEFAULT_WORK_DIR)]
    pub(crate) work_dir: PathBuf,
}

/// Parses a number of gigabytes and returns bytes.
fn parse_gigabytes(text: &str) -> Result<u64, String> {
    let gigabytes = text
        .parse::<f64>()
        .ok()
        .filter(|number| (1e-6..=1e6).contains(number));
    let bytes = gigabytes.map(|gigabytes| (gigabytes * 1e9) as u64);
    bytes.ok_or_else(|| "expected a number of gigabytes, such as 24 or 0.5".to_owned())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum OutputFormat {
    /// A human-readable table.
    Table,
    /// Machine-readable JSON output.
    Json,
}

/// The output format of lists with more columns than fit a normal terminal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ListFormat {
    /// A human-readable table.
    Table,
    /// A table with more columns, for wide terminals.
    Wide,
    /// Machine-readable JSON output.
    Json,
}

#[derive(Debug, Args)]
pub(crate) struct CompletionsArguments {
    /// The shell to print completions for.
    pub(crate) shell: CompletionShell,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum CompletionShell {
    Bash,
    Zsh,
    Fish,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_consistent() {
        Arguments::command().debug_assert();
    }
}
