//! The arguments of the benchmarks for Convoy's developers.

use std::num::NonZeroU32;
use std::path::PathBuf;
use std::str::FromStr;

use clap::{Args, Subcommand, ValueEnum};
use convoy_common::limits::{MAX_DATA_SHARDS, MAX_SLOTS};
use convoy_common::spec::Reproducibility;
use serde::Serialize;

use super::{CommonArguments, FileArguments, MAX_PROCESSES};

/// The same limit as in job specs.
const MAX_BATCH: i64 = 1_048_576;
/// The times of all steps must fit into one line of the benchmark's protocol.
const MAX_STEPS: i64 = 5_000;
/// Each writer has its own stream. With more, the benchmark would only measure the load generator.
const MAX_WRITERS: i64 = 8_192;
/// Each agent holds a connection, and an address has only 65,535 ports.
const MAX_AGENTS: i64 = 20_000;
/// The maximum number of streams that a coordinator serves.
const MAX_STREAMS: i64 = 2_000;
/// More requests per second than one process can send.
const MAX_REQUESTS: i64 = 100_000;
/// A day.
const MAX_MINUTES: f64 = 1_440.0;

/// A benchmark for the developers of Convoy.
#[derive(Debug, Subcommand)]
pub enum DeveloperBenchmark {
    /// Writes, reads, elections and sessions of three coordinators, compared with etcd.
    Coordinator(CoordinatorArguments),
    /// Image loading, compared with torchvision.
    Data(DataArguments),
    /// Goodput of four workers while one after another is killed.
    Goodput(GoodputArguments),
    /// The scheduler on a trace of jobs, in simulated time.
    Queue(QueueArguments),
    /// Recovery from lost workers, compared with torchrun and torchft.
    Recovery(RecoveryArguments),
    /// Rate of a large job whose workers are killed or slow, with and without spares, compared with
    /// torchrun and torchft. Steps sleep instead of computing.
    Spares(SparesArguments),
    /// Training steps, compared with PyTorch, with one thread per worker.
    Train(TrainArguments),
    /// Cost of many status requests and streams for a job.
    Watchers(WatchersArguments),
}

#[derive(Debug, Args)]
pub struct DataArguments {
    /// JPEG files, in one folder per class or next to a manifest.
    pub(crate) images: PathBuf,
    /// Threads of Convoy, and processes of PyTorch's DataLoader.
    #[arg(long, default_value_t = 1, value_parser = parse_threads)]
    pub(crate) threads: usize,
    #[command(flatten)]
    pub(crate) common: CommonArguments,
}

fn parse_threads(text: &str) -> Result<usize, String> {
    let threads = text.parse().ok();
    let threads = threads.filter(|threads| (1..=MAX_PROCESSES as usize).contains(threads));
    threads.ok_or_else(|| format!("must be from 1 to {MAX_PROCESSES}"))
}

#[derive(Debug, Args)]
pub struct TrainArguments {
    /// Networks; by default small_cnn and resnet18, with --end-to-end small_cnn, with --gpu all.
    #[arg(long, value_enum, value_delimiter = ',')]
    pub(crate) model: Vec<ModelArgument>,
    /// Use a network file from `convoy model export` instead, compared with the same module in
    /// PyTorch; needs a Python that can load it.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["model", "end_to_end"])]
    pub(crate) file: Option<PathBuf>,
    /// Run a training script as a job instead, compared with the same script under
    /// DistributedDataParallel; by default a ResNet-18. The default batch is 32.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["model", "file", "end_to_end", "gpu", "compile", "memory", "without_python"])]
    pub(crate) script: Option<Option<PathBuf>>,
    /// Compute on a GPU, in bfloat16 and with one worker, and also compare with torch.compile.
    #[arg(long, conflicts_with = "end_to_end")]
    pub(crate) gpu: bool,
    /// Also measure torch.compile on CPUs; it needs a C++ compiler, and minutes for each network.
    #[arg(long, conflicts_with = "end_to_end")]
    pub(crate) compile: bool,
    /// Compare workers whose links have TLS, as between nodes, with workers in plaintext, instead
    /// of Convoy and PyTorch.
    #[arg(long, conflicts_with_all = ["script", "gpu", "compile", "end_to_end", "python"])]
    pub(crate) tls: bool,
    /// Also measure peak memory; each competitor then gets its own processes, which all stay in
    /// memory.
    #[arg(long)]
    pub(crate) memory: bool,
    /// Global batch size; by default 256 for small_cnn and 128 for the others, on a GPU 4096 for
    /// small_cnn, 1024 for resnet18 and 256 for resnet50.
    #[arg(long, value_parser = clap::value_parser!(u32).range(2..=MAX_BATCH))]
    pub(crate) batch: Option<u32>,
    /// Data shards of a job: micro-batches of a step over all workers.
    #[arg(long, default_value = "2,8", default_value_if("gpu", "true", "1"), value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_DATA_SHARDS)))]
    pub(crate) shards: Vec<u32>,
    /// Worker processes.
    #[arg(long, default_value = "1,2", default_value_if("gpu", "true", "1"), value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_PROCESSES)))]
    pub(crate) workers: Vec<u32>,
    /// How Convoy sums gradients (`training.reproducibility` of a job spec).
    #[arg(
        long,
        value_enum,
        default_value = "fast,bitwise",
        value_delimiter = ','
    )]
    pub(crate) reproducibility: Vec<ReproducibilityArgument>,
    /// Timed steps per turn; by default one to a few seconds of work.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=MAX_STEPS))]
    pub(crate) steps: Option<u32>,
    /// Measure everything from reading Fashion-MNIST to the weight update, with augmentation,
    /// compared with PyTorch's DataLoader.
    #[arg(long)]
    pub(crate) end_to_end: bool,
    /// Folder of Fashion-MNIST's files.
    #[arg(long, value_name = "DIR", default_value = ".data/fashion-mnist")]
    pub(crate) data: PathBuf,
    #[command(flatten)]
    pub(crate) common: CommonArguments,
}

#[derive(Debug, Args)]
pub struct CoordinatorArguments {
    /// Number of rounds; in each, all competitors take turns, in rotated order.
    #[arg(long, default_value = "20")]
    pub(crate) rounds: NonZeroU32,
    /// Numbers of concurrent writers.
    #[arg(long, default_value = "64,1024", value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..=MAX_WRITERS))]
    pub(crate) writers: Vec<u32>,
    /// Number of concurrent readers.
    #[arg(long, default_value = "64", value_parser = clap::value_parser!(u32).range(1..=MAX_WRITERS))]
    pub(crate) readers: u32,
    /// Connections that writers and readers share.
    #[arg(long, default_value = "8", value_parser = clap::value_parser!(u32).range(1..=256))]
    pub(crate) connections: u32,
    /// Milliseconds of each turn of writing or reading.
    #[arg(long, default_value = "1000", value_parser = clap::value_parser!(u32).range(10..=60_000))]
    pub(crate) turn_ms: u32,
    /// Leaders to kill; 0 skips this part.
    #[arg(long, default_value = "20", value_parser = clap::value_parser!(u32).range(0..=1_000))]
    pub(crate) kills: u32,
    /// Number of connected agents; 0 skips this part.
    #[arg(long, default_value = "10000", value_parser = clap::value_parser!(u32).range(0..=MAX_AGENTS))]
    pub(crate) agents: u32,
    /// Seconds to measure the coordinators' load while the agents send heartbeats.
    #[arg(long, default_value = "10", value_parser = clap::value_parser!(u32).range(1..=3_600))]
    pub(crate) watch_s: u32,
    /// Compare coordinators with TLS and in plaintext, instead of Convoy and etcd.
    #[arg(long)]
    pub(crate) tls: bool,
    /// Compare coordinators that have this many waiting jobs with idle ones, instead of Convoy and
    /// etcd. Both have a node of 8 slots for every ten of these jobs.
    #[arg(long, value_name = "JOBS", conflicts_with = "tls", value_parser = clap::value_parser!(u32).range(10..=15_000))]
    pub(crate) queue: Option<u32>,
    /// Folder for the members' temporary data. It must be on a disk, or fsync times are
    /// meaningless.
    #[arg(long, value_name = "DIR", default_value = ".convoy")]
    pub(crate) data_dir: PathBuf,
    #[command(flatten)]
    pub(crate) etcd: EtcdArguments,
    #[command(flatten)]
    pub(crate) file: FileArguments,
}

#[derive(Debug, Args)]
pub struct RecoveryArguments {
    /// Workers to kill for each competitor, over all rounds; 0 skips this part.
    #[arg(long, default_value = "20", value_parser = clap::value_parser!(u32).range(0..=10_000))]
    pub(crate) kills: u32,
    /// Workers to stop with SIGSTOP for each competitor, over all rounds; 0 skips this part.
    #[arg(long, default_value = "5", value_parser = clap::value_parser!(u32).range(0..=10_000))]
    pub(crate) silences: u32,
    /// Workers to cut off from the network for each competitor, over all rounds; 0 skips this part.
    /// Needs root and `ip`.
    #[arg(long, default_value = "5", value_parser = clap::value_parser!(u32).range(0..=10_000))]
    pub(crate) cuts: u32,
    /// Leaders to kill while a job trains; 0 skips this part.
    #[arg(long, default_value = "3", value_parser = clap::value_parser!(u32).range(0..=1_000))]
    pub(crate) leader_kills: u32,
    /// Heartbeat timeouts of torchft in milliseconds; each is measured as a separate competitor.
    #[arg(long, default_value = "1000,100", value_delimiter = ',', value_parser = clap::value_parser!(u32).range(10..=60_000))]
    pub(crate) heartbeats_ms: Vec<u32>,
    /// Let Convoy train the competitors' PyTorch module as a script, instead of its built-in
    /// network.
    #[arg(long, conflicts_with = "without_python")]
    pub(crate) script: bool,
    /// Add Convoy with TLS as a competitor.
    #[arg(long)]
    pub(crate) tls: bool,
    /// Folder for the competitors' temporary data, which is removed afterwards.
    #[arg(long, value_name = "DIR", default_value = ".convoy")]
    pub(crate) data_dir: PathBuf,
    #[command(flatten)]
    pub(crate) common: CommonArguments,
}

#[derive(Debug, Args)]
pub struct GoodputArguments {
    /// Minutes with failures, over all rounds.
    #[arg(long, default_value = "5", value_parser = parse_minutes)]
    pub(crate) minutes: f64,
    /// Number of rounds into which --minutes is divided; each starts without failures.
    #[arg(long, default_value = "5")]
    pub(crate) rounds: NonZeroU32,
    /// Seconds between kills.
    #[arg(long, default_value = "15", value_parser = clap::value_parser!(u32).range(1..=3_600))]
    pub(crate) every_s: u32,
    /// Folder for temporary data, which is removed afterwards.
    #[arg(long, value_name = "DIR", default_value = ".convoy")]
    pub(crate) data_dir: PathBuf,
    #[command(flatten)]
    pub(crate) file: FileArguments,
}

#[derive(Debug, Args)]
#[command(mut_arg("rounds", |rounds| rounds.default_value("1")))]
#[command(mut_arg("without_python", |flag| flag.hide(true)))]
pub struct SparesArguments {
    /// What to measure; by default everything.
    #[arg(long, value_enum, value_delimiter = ',')]
    pub(crate) cases: Vec<SparesCase>,
    /// Workers, without spares; by default 32 for kills, and 16 for a slow worker. Each needs about
    /// 400 MiB of memory.
    #[arg(long, value_parser = clap::value_parser!(u32).range(3..=i64::from(MAX_PROCESSES)))]
    pub(crate) workers: Option<u32>,
    /// Milliseconds that a worker sleeps for each data shard.
    #[arg(long, default_value = "500", value_parser = clap::value_parser!(u32).range(50..=2_000))]
    pub(crate) step_ms: u32,
    /// Seconds from the start of a worker's process until it has loaded.
    #[arg(long, default_value = "10", value_parser = clap::value_parser!(u32).range(0..=120))]
    pub(crate) load_s: u32,
    /// Seconds between kills, and of the undisturbed period before the first fault.
    #[arg(long, default_value = "30", value_parser = clap::value_parser!(u32).range(5..=600))]
    pub(crate) every_s: u32,
    /// Workers to kill in each case and round.
    #[arg(long, default_value = "4", value_parser = clap::value_parser!(u32).range(1..=100))]
    pub(crate) kills: u32,
    /// Heartbeat timeout of torchft in milliseconds.
    #[arg(long, default_value = "250", value_parser = clap::value_parser!(u32).range(10..=60_000))]
    pub(crate) heartbeat_ms: u32,
    /// Milliseconds after which a collective of torchft fails.
    #[arg(long, default_value = "1000", value_parser = clap::value_parser!(u32).range(10..=60_000))]
    pub(crate) collective_timeout_ms: u32,
    /// Seed for the choice of the workers that are killed or slowed.
    #[arg(long, default_value_t = 0)]
    pub(crate) seed: u64,
    /// Folder for temporary data, which is removed unless a case fails.
    #[arg(long, value_name = "DIR", default_value = ".convoy")]
    pub(crate) data_dir: PathBuf,
    #[command(flatten)]
    pub(crate) common: CommonArguments,
}

/// A system and its fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum SparesCase {
    /// Kills in Convoy with two spares.
    Spares,
    /// Kills in Convoy without spares.
    NoSpares,
    /// Kills in torchft.
    Torchft,
    /// Kills in torchrun.
    Torchrun,
    /// A slow worker in Convoy with a spare.
    SlowSpare,
    /// A slow worker in Convoy with a free slot.
    SlowFreeSlot,
}

#[derive(Debug, Args)]
pub struct WatchersArguments {
    /// Number of rounds; each has one turn with watchers and one without, in alternating order.
    #[arg(long, default_value = "10")]
    pub(crate) rounds: NonZeroU32,
    /// Seconds of each turn.
    #[arg(long, default_value = "5", value_parser = clap::value_parser!(u32).range(1..=3_600))]
    pub(crate) turn_s: u32,
    /// Streams that listen for events and for changes of the job.
    #[arg(long, default_value = "200", value_parser = clap::value_parser!(u32).range(0..=MAX_STREAMS))]
    pub(crate) streams: u32,
    /// Total requests per second.
    #[arg(long, default_value = "2000", value_parser = clap::value_parser!(u32).range(0..=MAX_REQUESTS))]
    pub(crate) requests_per_second: u32,
    /// Workers of the job; with one per CPU, they compete with the coordinator for CPU time.
    #[arg(long, default_value = "1", value_parser = clap::value_parser!(u32).range(1..=4))]
    pub(crate) workers: u32,
    /// Folder for temporary data, which is removed afterwards.
    #[arg(long, value_name = "DIR", default_value = ".convoy")]
    pub(crate) data_dir: PathBuf,
    #[command(flatten)]
    pub(crate) file: FileArguments,
}

#[derive(Debug, Args)]
pub(crate) struct EtcdArguments {
    /// The etcd to compare with; Debian has it in its package etcd-server.
    #[arg(long, value_name = "PATH", default_value = "etcd")]
    pub(crate) etcd: PathBuf,
    /// Measure only Convoy.
    #[arg(long, conflicts_with = "etcd")]
    pub(crate) without_etcd: bool,
}

#[derive(Debug, Args)]
pub struct QueueArguments {
    /// A CSV file with the columns submit_minute, gpus and minutes.
    pub(crate) trace: PathBuf,
    /// Slots of the cluster.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=160_000))]
    pub(crate) slots: u32,
    /// Slots of each node.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_SLOTS)))]
    pub(crate) node_slots: u32,
    /// Multiply the size of each job by this.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_DATA_SHARDS)))]
    pub(crate) scale: u32,
    /// Give each job to one of this many users, at random.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub(crate) users: u32,
    /// Submit jobs with a plain N instead of 1:N, so that none is shrunk.
    #[arg(long)]
    pub(crate) no_shrinking: bool,
    /// Submit all jobs at the start, to time decisions with a long queue.
    #[arg(long)]
    pub(crate) at_once: bool,
    /// Seed for the speed and the user of each job.
    #[arg(long, default_value_t = 0)]
    pub(crate) seed: u64,
    #[command(flatten)]
    pub(crate) file: FileArguments,
}

/// Networks that are implemented for both Convoy and PyTorch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ModelArgument {
    #[value(name = "small_cnn")]
    SmallCnn,
    #[value(name = "resnet18")]
    Resnet18,
    /// On images of ImageNet's size.
    #[value(name = "resnet50")]
    Resnet50,
}

/// How gradients are summed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ReproducibilityArgument {
    Fast,
    Bitwise,
}

impl TrainArguments {
    /// The selected reproducibility modes, without duplicates.
    pub fn modes(&self) -> Vec<Reproducibility> {
        let pairs = [
            (ReproducibilityArgument::Fast, Reproducibility::Fast),
            (ReproducibilityArgument::Bitwise, Reproducibility::Bitwise),
        ];
        let selected = pairs
            .into_iter()
            .filter(|(argument, _)| self.reproducibility.contains(argument));
        selected.map(|(_, mode)| mode).collect()
    }
}

fn parse_minutes(text: &str) -> Result<f64, String> {
    let minutes = f64::from_str(text).map_err(|_| format!("{text} is not a number"))?;
    if minutes > 0.0 && minutes <= MAX_MINUTES {
        Ok(minutes)
    } else {
        Err(format!("{text} must be above 0 and at most {MAX_MINUTES}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn minutes_may_be_fractional_and_at_most_a_day() {
        assert_eq!(parse_minutes("0.5"), Ok(0.5));
        for invalid in ["0", "-1", "1441", "NaN", "x", ""] {
            assert!(parse_minutes(invalid).is_err(), "{invalid}");
        }
    }
}
