//! The command-line arguments of `convoy bench`.

pub(crate) mod developer;
pub(crate) mod sizes;

use std::ffi::OsString;
use std::num::NonZeroU32;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use convoy_cli::arguments::{ClusterFlags, RendezvousFlags, label};
use convoy_common::limits::{MAX_DATA_SHARDS, MAX_THROTTLE_PERCENT};

use self::developer::DeveloperBenchmark;
use self::sizes::{Sizes, parse_sizes};

/// Processes per competitor. Using more than there are cores is meaningless.
const MAX_PROCESSES: u32 = 64;
/// With a longer delay, the plain ring all-reduce would exceed the time limit of one timed run.
const MAX_DELAY_MS: u64 = 20;

/// The benchmark to run.
#[derive(Debug, Subcommand)]
pub enum BenchCommand {
    /// All-reduce, compared with PyTorch's Gloo or measured across nodes.
    Allreduce(AllreduceArguments),
    /// Images per second of a job spec for several numbers of workers, on a cluster or an
    /// allocation.
    Scaling(ScalingArguments),
    /// Find weak nodes: compare each node's compute and links with its peers and a baseline.
    Nodes(NodesArguments),
    #[command(flatten)]
    Developer(DeveloperBenchmark),
    /// Executes another program so that it exits together with the benchmark.
    #[command(hide = true)]
    Member(MemberArguments),
}

/// Flags shared by the benchmarks.
#[derive(Debug, Args)]
pub(crate) struct CommonArguments {
    /// Number of rounds; in each, all competitors take turns, in rotated order.
    #[arg(long, default_value = "5")]
    pub(crate) rounds: NonZeroU32,
    #[command(flatten)]
    pub(crate) file: FileArguments,
    #[command(flatten)]
    pub(crate) python: PythonArguments,
}

#[derive(Debug, Args)]
pub(crate) struct FileArguments {
    /// Write all measured times as JSON to this file.
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct PythonArguments {
    /// A Python with PyTorch 2.11.0; by default .tools/bench-venv, installed on first use (several
    /// GB).
    #[arg(long, value_name = "PATH", conflicts_with = "without_python")]
    pub(crate) python: Option<PathBuf>,
    /// Measure only Convoy.
    #[arg(long)]
    pub(crate) without_python: bool,
}

#[derive(Debug, Args)]
pub struct AllreduceArguments {
    /// Message sizes: 1KiB,64KiB or a range 1KiB..256MiB in steps of 4x.
    #[arg(long, default_value = "1KiB..256MiB", value_parser = parse_sizes)]
    pub(crate) sizes: Sizes,
    /// Numbers of processes.
    #[arg(long, default_value = "2,3,4", value_delimiter = ',', value_parser = clap::value_parser!(u32).range(2..=i64::from(MAX_PROCESSES)))]
    pub(crate) processes: Vec<u32>,
    /// Delay every message by this many milliseconds, in a relay on each link, and compare with a
    /// plain ring instead of Gloo. 0 compares them without relays.
    #[arg(long, value_name = "MS", conflicts_with_all = ["nodes", "python"], value_parser = clap::value_parser!(u64).range(..=MAX_DELAY_MS))]
    pub(crate) delay_ms: Option<u64>,
    /// Cut each message into this many all-reduces and queue them together, like the gradient
    /// buckets of a step.
    #[arg(long, value_name = "N", requires = "delay_ms", value_parser = clap::value_parser!(u32).range(1..=64))]
    pub(crate) buckets: Option<u32>,
    /// Compare links with TLS and in plaintext, instead of Convoy and Gloo.
    #[arg(long, conflicts_with_all = ["nodes", "python", "delay_ms"])]
    pub(crate) tls: bool,
    /// Measure across all slots of this many nodes of a cluster or an allocation, and report slow
    /// nodes.
    #[arg(long, conflicts_with = "processes", value_parser = clap::value_parser!(u32).range(2..=i64::from(MAX_DATA_SHARDS)))]
    pub(crate) nodes: Option<u32>,
    #[command(flatten)]
    pub(crate) common: CommonArguments,
    #[command(flatten)]
    pub(crate) cluster: ClusterArguments,
}

#[derive(Debug, Args)]
pub struct ScalingArguments {
    /// The job spec, a TOML file. Its global batch stays the same for all numbers of workers.
    pub(crate) spec: PathBuf,
    /// Numbers of workers, such as 1,2,4,8.
    #[arg(long, required = true, value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_DATA_SHARDS)))]
    pub(crate) workers: Vec<u32>,
    /// Seconds to measure each job, after a warm-up of a quarter of that time.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    pub(crate) seconds: u64,
    /// Jobs for each number of workers, in rotated order; the median one is shown.
    #[arg(long, default_value = "1")]
    pub(crate) rounds: NonZeroU32,
    /// Draw the result as SVG into this file.
    #[arg(long, value_name = "FILE")]
    pub(crate) plot: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) file: FileArguments,
    #[command(flatten)]
    pub(crate) cluster: ClusterArguments,
}

#[derive(Debug, Args)]
pub struct NodesArguments {
    /// A node is weak if it computes more than this many percent slower than its peers or the
    /// baseline.
    #[arg(long, value_name = "PERCENT", default_value_t = 10, value_parser = clap::value_parser!(u32).range(..100))]
    pub(crate) margin: u32,
    /// The same for its links, whose speed varies more.
    #[arg(long, value_name = "PERCENT", default_value_t = 30, value_parser = clap::value_parser!(u32).range(..100))]
    pub(crate) link_margin: u32,
    /// Also compare with this file, which --save-baseline has written.
    #[arg(long, value_name = "FILE")]
    pub(crate) baseline: Option<PathBuf>,
    /// Write the speed of the median node to this file.
    #[arg(long, value_name = "FILE", conflicts_with = "baseline")]
    pub(crate) save_baseline: Option<PathBuf>,
    /// Drain the weak nodes, unless they are half of the measured ones or more.
    #[arg(long)]
    pub drain: bool,
    /// Drain if at most this many nodes are weak. One healthy node must remain in any case.
    #[arg(long, value_name = "NODES", requires = "drain")]
    pub(crate) max_drained: Option<usize>,
    /// Measurements of each worker's compute; the median one counts.
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u32).range(1..=100))]
    pub(crate) rounds: u32,
    /// Instead of using a cluster, start four nodes on this machine and throttle one by this many
    /// percent. Succeeds if only that one is found.
    #[arg(long, value_name = "PERCENT", conflicts_with_all = ["gpus", "require"], value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_THROTTLE_PERCENT)))]
    pub(crate) self_test: Option<u32>,
    #[command(flatten)]
    pub(crate) file: FileArguments,
    #[command(flatten)]
    pub(crate) cluster: ClusterArguments,
}

/// Selects the nodes of a multi-node benchmark.
#[derive(Debug, Args)]
pub struct ClusterArguments {
    /// Use only nodes with this label, such as gpu=h100; may be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = label)]
    pub(crate) require: Vec<(String, String)>,
    /// With --nnodes: use the GPUs of each node.
    #[arg(long)]
    pub gpus: bool,
    /// An existing cluster, used unless this command is started by srun or with --nnodes.
    #[command(flatten)]
    pub coordinators: ClusterFlags,
    /// Makes the nodes that run this command a cluster of their own.
    #[command(flatten)]
    pub rendezvous: RendezvousFlags,
}

#[derive(Debug, Args)]
pub struct MemberArguments {
    /// Program and arguments, followed by the process id of the parent.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, required = true)]
    pub(crate) command: Vec<OsString>,
}
