//! The command line of `convoy`. Doc comments on the clap types are the `--help` text.

mod access;
mod checkpoint;
mod cluster;
mod data;
mod exec;
mod host;
mod jobs;
mod kubernetes;
mod machine;
mod models;
mod queue;
mod removal;
mod replay;
mod runs;
mod samples;
mod sweep;
mod torchrun;
mod tracking;

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};
use convoy_testbed::{BenchCommand, ChaosArguments};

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
pub(crate) use host::{HostOptions, InitArguments, JoinArguments};
pub(crate) use jobs::{
    CancelArguments, DescribeArguments, DrainArguments, EventsArguments, ForgetArguments,
    JobReportArguments, LogsArguments, NodesArguments, PauseArguments, PsArguments,
    ResubmitArguments, ResumeArguments, SubmitArguments, TopArguments,
};
pub(crate) use kubernetes::{AgentPod, CoordinatorPod, KubernetesCommand};
pub(crate) use machine::{DemoArguments, DoctorArguments, SetupArguments};
pub(crate) use models::{
    EvaluateArguments, ExportModelArguments, ModelCommand, NetworkArguments, NewArguments,
    PredictArguments, PredictionFormat, ResultFormat,
};
pub(crate) use queue::{
    LimitArguments, LimitCommand, PriorityArguments, QuotaArguments, QuotaCommand, ScaleArguments,
    SchedulingFlags, UsageArguments, UsageGrouping,
};
pub(crate) use removal::{PruneArguments, RemovalOptions, RmArguments};
pub(crate) use replay::{ReplayArguments, VerifyArguments};
pub(crate) use runs::{ForkArguments, RunArguments, RunsArguments};
pub(crate) use samples::SamplesArguments;
pub(crate) use sweep::SweepArguments;
pub(crate) use torchrun::{ProcessCount, TorchrunArguments};
pub(crate) use tracking::{MetricsArguments, TrackArguments, Tracker};

const AFTER_HELP: &str = "\
First steps:
  convoy demo                          train a first network on this machine
  convoy new photos --workers 2        write photos.toml for a folder of images
  convoy run job.toml --workers 2      train on this machine
  srun -N3 convoy run job.toml         train on a Slurm allocation
  convoy cluster init                  start a cluster on this host
  convoy submit job.toml --workers 2   hand a job to a cluster
  convoy top                           watch the cluster

Exit codes:
  0  done
  1  not done: the job failed, the cluster refused or can't be reached, or there is no such job
  2  a wrong command line, spec or configuration
  `run` and `submit --wait` also 130 after Ctrl-C, 143 after SIGTERM, 129 after the terminal was closed
  `exec` and `torchrun` return the exit code of their command";

/// Convoy trains convolutional networks on several workers that may come and go.
#[derive(Debug, Parser)]
#[command(version, long_version = crate::version::LONG.as_str(), propagate_version = true, after_help = AFTER_HELP)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Train a small CNN on Fashion-MNIST on this machine, and open its dashboard.
    Demo(DemoArguments),
    /// Download libtorch for CPUs (544 MB).
    Setup(SetupArguments),
    /// Check this machine, a cluster or (under srun) an allocation, and suggest a fix for each
    /// problem.
    Doctor(DoctorArguments),
    /// Write a job spec for a folder of images, or for your own PyTorch script.
    New(NewArguments),
    /// Train a job on this machine, or on all nodes that run this command.
    Run(RunArguments),
    /// List the runs of this machine that have ended.
    Runs(RunsArguments),
    /// Continue from a checkpoint of a job as a new job, with more epochs or other settings.
    Fork(ForkArguments),
    /// Train variants of a spec, and rank them.
    Sweep(SweepArguments),
    /// Submit a job to a cluster, and print its id.
    Submit(SubmitArguments),
    /// Run any command on a cluster, in a copy of this folder.
    Exec(ExecArguments),
    /// Run a torchrun command line on a cluster, unchanged.
    Torchrun(TorchrunArguments),
    /// List the open jobs of a cluster, each with the reason for its state.
    Ps(PsArguments),
    /// List the nodes of a cluster with their workers.
    Nodes(NodesArguments),
    /// Show everything about a job.
    Describe(DescribeArguments),
    /// Show the logs of a job's workers.
    Logs(LogsArguments),
    /// Show the stacks of a job's workers and loaders, with equal ones grouped.
    Stack(JobReportArguments),
    /// Show events: lost workers, generations, evaluations, leader elections.
    Events(EventsArguments),
    /// Print the training curves and evaluations of a job, a row for each step.
    Metrics(MetricsArguments),
    /// Send a job's spec, metrics, recoveries and final model to MLflow or W&B.
    Track(TrackArguments),
    /// Watch nodes, jobs, workers and events live.
    Top(TopArguments),
    /// Open the dashboard of a cluster, or of the runs of this machine.
    Dashboard(DashboardArguments),
    /// Change the number of workers of a job, without losing a step.
    Scale(ScaleArguments),
    /// Change the priority of a job.
    Priority(PriorityArguments),
    /// Set quotas, and list each user's usage.
    Quota(QuotaArguments),
    /// Limit users' slots and priorities, and set the default time limit of commands.
    Limit(LimitArguments),
    /// Show slot-hours and GPU utilization, by user or by job.
    Usage(UsageArguments),
    /// Cancel jobs.
    Cancel(CancelArguments),
    /// Pause jobs: their state is saved and their slots are freed.
    Pause(PauseArguments),
    /// Resume a job that was paused or cancelled, failed, or waits for hardware that is gone.
    Resume(ResumeArguments),
    /// Submit the spec of a job again as a new job, and print its id.
    Resubmit(ResubmitArguments),
    /// Delete the logs, checkpoints and inputs of jobs that have ended; final models stay.
    Rm(RmArguments),
    /// Run `rm` on all jobs that ended long ago.
    Prune(PruneArguments),
    /// Download the model of a job from whichever node has its newest checkpoint.
    Fetch(FetchArguments),
    /// Classify images with a trained model, or find their masks, boxes or text.
    Predict(PredictArguments),
    /// Evaluate a trained model, class by class.
    Evaluate(EvaluateArguments),
    /// Write a trained model as ONNX, .pt2 or safetensors.
    Export(ExportModelArguments),
    /// Export PyTorch networks for training.
    #[command(subcommand)]
    Model(ModelCommand),
    /// Check, show and pack images.
    #[command(subcommand)]
    Data(DataCommand),
    /// List and inspect checkpoints, and export models.
    #[command(subcommand)]
    Checkpoint(CheckpointCommand),
    /// Prove that each sample was counted exactly once in each epoch.
    Audit(JobReportArguments),
    /// Compute one step of a job again, and show its samples and layers.
    Replay(ReplayArguments),
    /// Train the steps between checkpoints again, and compare the hashes.
    Verify(VerifyArguments),
    /// List the training samples that a job never learned or keeps forgetting: likely wrong labels.
    Samples(SamplesArguments),
    /// Move all workers off a node without losing a step, and schedule no new ones there.
    Drain(DrainArguments),
    /// Remove nodes that are gone for good.
    Forget(ForgetArguments),
    /// Create a cluster, issue join tokens, and manage coordinators.
    Cluster(ClusterArguments),
    /// Make this host a node or a coordinator of a cluster.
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
    bytes.ok_or_else(|| "write a number of gigabytes, such as 24 or 0.5".to_owned())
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
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn arguments_are_consistent() {
        Arguments::command().debug_assert();
    }
}
