//! The command-line arguments of `convoy bench`.

use std::ffi::OsString;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::str::FromStr;

use clap::{Args, Subcommand, ValueEnum};
use convoy_common::limits::MAX_DATA_SHARDS;
use convoy_common::spec::{MAX_ALLREDUCE_BYTES, Reproducibility};

/// Processes per competitor. Using more than there are cores is meaningless.
pub(super) const MAX_PROCESSES: u32 = 64;
/// The same limit as in job specs.
const MAX_BATCH: i64 = 1_048_576;
/// The times of all steps must fit into one line of the benchmark's protocol.
const MAX_STEPS: i64 = 5_000;
/// Each writer has its own stream. With more, the benchmark would only measure the load generator.
const MAX_WRITERS: i64 = 8_192;
/// Each agent holds a connection, and an address has only 65,535 ports.
const MAX_AGENTS: i64 = 20_000;
/// The maximum that a coordinator serves.
const MAX_STREAMS: i64 = 2_000;
/// More requests per second than one process can send.
const MAX_REQUESTS: i64 = 100_000;
/// A day.
const MAX_MINUTES: f64 = 1_440.0;
/// The ratio between consecutive message sizes in a range.
const RANGE_FACTOR: u64 = 4;

/// The benchmark to run.
#[derive(Debug, Subcommand)]
pub enum BenchCommand {
    /// All-reduce, compared with PyTorch's Gloo or measured across nodes.
    Allreduce(AllreduceArguments),
    /// Writes, reads, elections and sessions of three coordinators, compared with etcd.
    Coordinator(CoordinatorArguments),
    /// Image loading, compared with torchvision.
    Data(DataArguments),
    /// Goodput of four workers while one after another is killed.
    Goodput(GoodputArguments),
    /// The scheduler on a trace of jobs, in simulated time.
    Queue(super::queue::QueueArguments),
    /// Recovery from lost workers, compared with torchrun and torchft.
    Recovery(RecoveryArguments),
    /// Images per second of a job spec for several numbers of workers, on a cluster or an
    /// allocation.
    Scaling(super::scaling::ScalingArguments),
    /// Training steps, compared with PyTorch, with one thread per worker.
    Train(TrainArguments),
    /// Cost of many status requests and streams for a job.
    Watchers(WatchersArguments),
    /// Executes another program so that it exits together with the benchmark.
    #[command(hide = true)]
    Member(MemberArguments),
}

/// Flags shared by the benchmarks.
#[derive(Debug, Args)]
pub(super) struct CommonArguments {
    /// Number of rounds; in each, all competitors take turns, in rotated order.
    #[arg(long, default_value = "5")]
    pub(super) rounds: NonZeroU32,
    #[command(flatten)]
    pub(super) file: FileArguments,
    #[command(flatten)]
    pub(super) python: PythonArguments,
}

#[derive(Debug, Args)]
pub(super) struct FileArguments {
    /// Write all measured times as JSON to this file.
    #[arg(long, value_name = "FILE")]
    pub(super) json: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(super) struct PythonArguments {
    /// A Python with PyTorch 2.11.0; by default .tools/bench-venv, installed on first use (several
    /// GB).
    #[arg(long, value_name = "PATH", conflicts_with = "without_python")]
    pub(super) python: Option<PathBuf>,
    /// Measure only Convoy.
    #[arg(long)]
    pub(super) without_python: bool,
}

#[derive(Debug, Args)]
pub struct AllreduceArguments {
    /// Message sizes: 1KiB,64KiB or a range 1KiB..256MiB in steps of 4x.
    #[arg(long, default_value = "1KiB..256MiB", value_parser = parse_sizes)]
    pub(super) sizes: Sizes,
    /// Numbers of processes.
    #[arg(long, default_value = "2,3,4", value_delimiter = ',', value_parser = clap::value_parser!(u32).range(2..=i64::from(MAX_PROCESSES)))]
    pub(super) processes: Vec<u32>,
    /// Measure across all slots of this many nodes of a cluster or an allocation, and report slow
    /// nodes.
    #[arg(long, conflicts_with = "processes", value_parser = clap::value_parser!(u32).range(2..=i64::from(MAX_DATA_SHARDS)))]
    pub(super) nodes: Option<u32>,
    #[command(flatten)]
    pub(super) common: CommonArguments,
    #[command(flatten)]
    pub(super) cluster: super::ClusterArguments,
}

#[derive(Debug, Args)]
pub struct DataArguments {
    /// JPEG files, in one folder per class or next to a manifest.
    pub(super) images: PathBuf,
    /// Threads of Convoy, and processes of PyTorch's DataLoader.
    #[arg(long, default_value_t = 1, value_parser = parse_threads)]
    pub(super) threads: usize,
    #[command(flatten)]
    pub(super) common: CommonArguments,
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
    pub(super) model: Vec<ModelArgument>,
    /// Use a network file from `convoy model export` instead, compared with the same module in
    /// PyTorch; needs a Python that can load it.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["model", "end_to_end"])]
    pub(super) file: Option<PathBuf>,
    /// Compute on a GPU, in bfloat16 and with one worker, and also compare with torch.compile.
    #[arg(long, conflicts_with = "end_to_end")]
    pub(super) gpu: bool,
    /// Also measure torch.compile on CPUs; it needs a C++ compiler, and minutes for each network.
    #[arg(long, conflicts_with = "end_to_end")]
    pub(super) compile: bool,
    /// Also measure peak memory; each competitor then gets its own processes, which all stay in
    /// memory.
    #[arg(long)]
    pub(super) memory: bool,
    /// Global batch size; by default 256 for small_cnn and 128 for the others, on a GPU 4096 for
    /// small_cnn, 1024 for resnet18 and 256 for resnet50.
    #[arg(long, value_parser = clap::value_parser!(u32).range(2..=MAX_BATCH))]
    pub(super) batch: Option<u32>,
    /// Data shards of a job: micro-batches of a step over all workers.
    #[arg(long, default_value = "2,8", default_value_if("gpu", "true", "1"), value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_DATA_SHARDS)))]
    pub(super) shards: Vec<u32>,
    /// Worker processes.
    #[arg(long, default_value = "1,2", default_value_if("gpu", "true", "1"), value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_PROCESSES)))]
    pub(super) workers: Vec<u32>,
    /// How Convoy sums gradients (`training.reproducibility` of a job spec).
    #[arg(
        long,
        value_enum,
        default_value = "fast,bitwise",
        value_delimiter = ','
    )]
    pub(super) reproducibility: Vec<ReproducibilityArgument>,
    /// Timed steps per turn; by default one to a few seconds of work.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=MAX_STEPS))]
    pub(super) steps: Option<u32>,
    /// Measure everything from reading Fashion-MNIST to the weight update, with augmentation,
    /// compared with PyTorch's DataLoader.
    #[arg(long)]
    pub(super) end_to_end: bool,
    /// Folder of Fashion-MNIST's files.
    #[arg(long, value_name = "DIR", default_value = ".data/fashion-mnist")]
    pub(super) data: PathBuf,
    #[command(flatten)]
    pub(super) common: CommonArguments,
}

#[derive(Debug, Args)]
pub struct CoordinatorArguments {
    /// Number of rounds; in each, all competitors take turns, in rotated order.
    #[arg(long, default_value = "20")]
    pub(super) rounds: NonZeroU32,
    /// Numbers of concurrent writers.
    #[arg(long, default_value = "64,1024", value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..=MAX_WRITERS))]
    pub(super) writers: Vec<u32>,
    /// Number of concurrent readers.
    #[arg(long, default_value = "64", value_parser = clap::value_parser!(u32).range(1..=MAX_WRITERS))]
    pub(super) readers: u32,
    /// Connections that writers and readers share.
    #[arg(long, default_value = "8", value_parser = clap::value_parser!(u32).range(1..=256))]
    pub(super) connections: u32,
    /// Milliseconds of each turn of writing or reading.
    #[arg(long, default_value = "1000", value_parser = clap::value_parser!(u32).range(10..=60_000))]
    pub(super) turn_ms: u32,
    /// Leaders to kill; 0 skips this part.
    #[arg(long, default_value = "20", value_parser = clap::value_parser!(u32).range(0..=1_000))]
    pub(super) kills: u32,
    /// Number of connected agents; 0 skips this part.
    #[arg(long, default_value = "10000", value_parser = clap::value_parser!(u32).range(0..=MAX_AGENTS))]
    pub(super) agents: u32,
    /// Seconds to measure the coordinators' load while the agents send heartbeats.
    #[arg(long, default_value = "10", value_parser = clap::value_parser!(u32).range(1..=3_600))]
    pub(super) watch_s: u32,
    /// Compare coordinators with TLS and in plaintext, instead of Convoy and etcd.
    #[arg(long)]
    pub(super) tls: bool,
    /// Compare coordinators that have this many waiting jobs with idle ones, instead of Convoy and
    /// etcd. Both have a node of 8 slots for every ten of these jobs.
    #[arg(long, value_name = "JOBS", conflicts_with = "tls", value_parser = clap::value_parser!(u32).range(10..=15_000))]
    pub(super) queue: Option<u32>,
    /// Folder for the members' temporary data. It must be on a disk, or fsync times are
    /// meaningless.
    #[arg(long, value_name = "DIR", default_value = ".convoy")]
    pub(super) data_dir: PathBuf,
    #[command(flatten)]
    pub(super) etcd: EtcdArguments,
    #[command(flatten)]
    pub(super) file: FileArguments,
}

#[derive(Debug, Args)]
pub struct RecoveryArguments {
    /// Workers to kill for each competitor, over all rounds; 0 skips this part.
    #[arg(long, default_value = "20", value_parser = clap::value_parser!(u32).range(0..=10_000))]
    pub(super) kills: u32,
    /// Workers to stop with SIGSTOP for each competitor, over all rounds; 0 skips this part.
    #[arg(long, default_value = "5", value_parser = clap::value_parser!(u32).range(0..=10_000))]
    pub(super) silences: u32,
    /// Workers to cut off from the network for each competitor, over all rounds; 0 skips this part.
    /// Needs root and `ip`.
    #[arg(long, default_value = "5", value_parser = clap::value_parser!(u32).range(0..=10_000))]
    pub(super) cuts: u32,
    /// Leaders to kill while a job trains; 0 skips this part.
    #[arg(long, default_value = "3", value_parser = clap::value_parser!(u32).range(0..=1_000))]
    pub(super) leader_kills: u32,
    /// Heartbeat timeouts of torchft in milliseconds; each is measured as a separate competitor.
    #[arg(long, default_value = "1000,100", value_delimiter = ',', value_parser = clap::value_parser!(u32).range(10..=60_000))]
    pub(super) heartbeats_ms: Vec<u32>,
    /// Add Convoy with TLS as a competitor.
    #[arg(long)]
    pub(super) tls: bool,
    /// Folder for the competitors' temporary data, which is removed afterwards.
    #[arg(long, value_name = "DIR", default_value = ".convoy")]
    pub(super) data_dir: PathBuf,
    #[command(flatten)]
    pub(super) common: CommonArguments,
}

#[derive(Debug, Args)]
pub struct GoodputArguments {
    /// Minutes with failures, over all rounds.
    #[arg(long, default_value = "5", value_parser = parse_minutes)]
    pub(super) minutes: f64,
    /// Number of rounds into which --minutes is divided; each starts without failures.
    #[arg(long, default_value = "5")]
    pub(super) rounds: NonZeroU32,
    /// Seconds between kills.
    #[arg(long, default_value = "15", value_parser = clap::value_parser!(u32).range(1..=3_600))]
    pub(super) every_s: u32,
    /// Folder for temporary data, which is removed afterwards.
    #[arg(long, value_name = "DIR", default_value = ".convoy")]
    pub(super) data_dir: PathBuf,
    #[command(flatten)]
    pub(super) file: FileArguments,
}

#[derive(Debug, Args)]
pub struct WatchersArguments {
    /// Number of rounds; each has one turn with watchers and one without, in alternating order.
    #[arg(long, default_value = "10")]
    pub(super) rounds: NonZeroU32,
    /// Seconds of each turn.
    #[arg(long, default_value = "5", value_parser = clap::value_parser!(u32).range(1..=3_600))]
    pub(super) turn_s: u32,
    /// Streams that listen for events and for changes of the job.
    #[arg(long, default_value = "200", value_parser = clap::value_parser!(u32).range(0..=MAX_STREAMS))]
    pub(super) streams: u32,
    /// Total requests per second.
    #[arg(long, default_value = "2000", value_parser = clap::value_parser!(u32).range(0..=MAX_REQUESTS))]
    pub(super) requests_per_second: u32,
    /// Workers of the job; with one per CPU, they compete with the coordinator for CPU time.
    #[arg(long, default_value = "1", value_parser = clap::value_parser!(u32).range(1..=4))]
    pub(super) workers: u32,
    /// Folder for temporary data, which is removed afterwards.
    #[arg(long, value_name = "DIR", default_value = ".convoy")]
    pub(super) data_dir: PathBuf,
    #[command(flatten)]
    pub(super) file: FileArguments,
}

#[derive(Debug, Args)]
pub(super) struct EtcdArguments {
    /// The etcd to compare with; Debian has it in its package etcd-server.
    #[arg(long, value_name = "PATH", default_value = "etcd")]
    pub(super) etcd: PathBuf,
    /// Measure only Convoy.
    #[arg(long, conflicts_with = "etcd")]
    pub(super) without_etcd: bool,
}

#[derive(Debug, Args)]
pub struct MemberArguments {
    /// Program and arguments, followed by the process id of the parent.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, required = true)]
    pub(super) command: Vec<OsString>,
}

/// Networks that are implemented for both Convoy and PyTorch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum ModelArgument {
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
pub(super) enum ReproducibilityArgument {
    Fast,
    Bitwise,
}

impl TrainArguments {
    /// The selected reproducibility modes, without duplicates.
    pub(super) fn modes(&self) -> Vec<Reproducibility> {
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

/// Message sizes in bytes, each a multiple of the size of an `f32`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Sizes(pub(super) Vec<u64>);

fn parse_sizes(text: &str) -> Result<Sizes, String> {
    let mut sizes = Vec::new();
    for part in text.split(',') {
        match part.split_once("..") {
            None => sizes.push(parse_size(part)?),
            Some((first, last)) => sizes.extend(range(parse_size(first)?, parse_size(last)?)?),
        }
    }
    Ok(Sizes(sizes))
}

fn parse_minutes(text: &str) -> Result<f64, String> {
    let minutes = f64::from_str(text).map_err(|_| format!("{text} is no number"))?;
    if minutes > 0.0 && minutes <= MAX_MINUTES {
        Ok(minutes)
    } else {
        Err(format!("{text} is not more than 0 and up to {MAX_MINUTES}"))
    }
}

fn range(first: u64, last: u64) -> Result<Vec<u64>, String> {
    if first > last {
        return Err("a range goes from the smaller size to the larger".to_owned());
    }
    let mut sizes: Vec<u64> = std::iter::successors(Some(first), |size| Some(size * RANGE_FACTOR))
        .take_while(|size| *size < last)
        .collect();
    sizes.push(last);
    Ok(sizes)
}

fn parse_size(text: &str) -> Result<u64, String> {
    let units = [
        ("KiB", 1 << 10),
        ("MiB", 1 << 20),
        ("GiB", 1 << 30),
        ("B", 1),
    ];
    let found = units
        .iter()
        .find_map(|(unit, bytes)| Some((text.trim().strip_suffix(unit)?, *bytes)));
    let (number, unit) = found.ok_or_else(|| format!("{text} needs a unit: B, KiB, MiB or GiB"))?;
    let number = u64::from_str(number.trim()).map_err(|_| format!("{text} is no size"))?;
    let bytes = number.saturating_mul(unit);
    if bytes == 0 || bytes > MAX_ALLREDUCE_BYTES || !bytes.is_multiple_of(4) {
        return Err(format!(
            "{text} is not a whole number of f32 (4 bytes) up to 1 GiB"
        ));
    }
    Ok(bytes)
}

/// `65536` as `64 KiB`.
pub(super) fn size_text(bytes: u64) -> String {
    let units = [(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
    let unit = units.iter().find(|(unit, _)| bytes.is_multiple_of(*unit));
    unit.map_or_else(
        || format!("{bytes} B"),
        |(unit, name)| format!("{} {name}", bytes / unit),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_lists_and_ranges() {
        let bytes = |text| parse_sizes(text).map(|sizes| sizes.0);
        assert_eq!(bytes("1KiB,64 KiB"), Ok(vec![1_024, 65_536]));
        assert_eq!(bytes("1KiB..20KiB"), Ok(vec![1_024, 4_096, 16_384, 20_480]));
        assert_eq!(bytes("1KiB..256MiB").unwrap().len(), 10);
        assert_eq!(bytes("4B..4B,1GiB"), Ok(vec![4, 1 << 30]));
    }

    #[test]
    fn invalid_sizes_are_rejected_with_the_reason() {
        for (text, expected) in [
            ("64", "unit"),
            ("xKiB", "no size"),
            ("3B", "whole number"),
            ("2GiB", "up to 1 GiB"),
            ("0KiB", "whole number"),
            ("2KiB..1KiB", "smaller"),
            ("", "unit"),
        ] {
            let error = parse_sizes(text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn minutes_may_be_fractional_and_at_most_a_day() {
        assert_eq!(parse_minutes("0.5"), Ok(0.5));
        for invalid in ["0", "-1", "1441", "NaN", "x", ""] {
            assert!(parse_minutes(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn sizes_are_shown_in_the_largest_whole_unit() {
        let texts = [4, 1_024, 1_536, 1 << 20, 1 << 30].map(size_text);
        assert_eq!(texts, ["4 B", "1 KiB", "1536 B", "1 MiB", "1 GiB"]);
    }
}
