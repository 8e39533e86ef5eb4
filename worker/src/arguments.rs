//! The command line of `convoy-worker`.

use clap::{Parser, Subcommand};
use convoy_runtime::{ReplayArguments, WorkerArguments};

use crate::bench::BenchCommand;
use crate::predict::PredictArguments;

/// One worker of a job. It is started by an agent and is not meant to be run by hand.
#[derive(Debug, Parser)]
#[command(
    version,
    subcommand_negates_reqs = true,
    args_conflicts_with_subcommands = true,
    mut_args = optional_with_check
)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) hidden: Option<HiddenCommand>,
    /// Check that this program can run here, print its build information as one line of JSON, and
    /// exit.
    #[arg(long)]
    pub(crate) check: bool,
    #[command(flatten)]
    pub(crate) worker: WorkerArguments,
}

/// Subcommands that other Convoy programs run.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum HiddenCommand {
    #[command(flatten)]
    Bench(BenchCommand),
    /// Classify images.
    #[command(hide = true)]
    Predict(PredictArguments),
    /// Estimate the memory of a job.
    #[command(hide = true)]
    Estimate,
    /// Compare Convoy's own GPU kernels with libtorch's operators.
    #[command(hide = true)]
    TryKernels {
        /// Exit when the process with this pid dies.
        #[arg(long)]
        parent_pid: Option<u32>,
    },
    /// Recompute steps of a job.
    #[command(hide = true)]
    Replay(ReplayArguments),
}

/// Makes the required flags optional when `--check` is given.
fn optional_with_check(flag: clap::Arg) -> clap::Arg {
    match flag.is_required_set() {
        true => flag.required(false).required_unless_present("check"),
        false => flag,
    }
}

impl Arguments {
    /// The pid of the process whose exit must also end this one, whatever the subcommand.
    pub(crate) fn parent_pid(&self) -> Option<u32> {
        match &self.hidden {
            Some(HiddenCommand::Bench(bench)) => bench.member().parent_pid,
            Some(HiddenCommand::Predict(predict)) => predict.parent_pid,
            Some(HiddenCommand::Replay(replay)) => replay.parent_pid,
            Some(HiddenCommand::TryKernels { parent_pid }) => *parent_pid,
            Some(HiddenCommand::Estimate) | None => self.worker.parent_pid,
        }
    }
}
