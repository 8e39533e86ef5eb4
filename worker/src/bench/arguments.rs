//! The hidden subcommands through which `convoy bench` starts its member processes, one per rank.

use clap::{Args, Subcommand};

use super::train::TrainArguments;

/// Started by `convoy bench`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum BenchCommand {
    /// Time all-reduces of given sizes.
    #[command(hide = true)]
    BenchAllreduce(MemberArguments),
    /// Time training steps.
    #[command(hide = true)]
    BenchTrain(TrainArguments),
}

impl BenchCommand {
    pub(crate) fn member(&self) -> &MemberArguments {
        match self {
            Self::BenchAllreduce(member) => member,
            Self::BenchTrain(train) => &train.member,
        }
    }
}

/// Identifies one process of a benchmark.
#[derive(Clone, Debug, Args)]
pub(crate) struct MemberArguments {
    /// This process's rank, from 0.
    #[arg(long)]
    pub(crate) rank: u32,
    /// The number of processes.
    #[arg(long)]
    pub(crate) world: u32,
    /// Use only the ring, without the extra connections that speed up larger groups.
    #[arg(long)]
    pub(crate) ring_only: bool,
    /// Encrypt all links, as if each process had a node of its own.
    #[arg(long)]
    pub(crate) tls: bool,
    /// Exit when the process with this pid dies.
    #[arg(long)]
    pub(crate) parent_pid: Option<u32>,
}
