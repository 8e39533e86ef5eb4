//! `convoy bench allreduce --nodes`: measures all-reduces across a cluster. It submits a job whose
//! workers time all-reduces and then train for one step. Rank 0 writes the results to its log, from
//! which this module reads them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use convoy_cli::formatting::count;
use convoy_client::LogFrom;
use convoy_common::ids::{Incarnation, WorkerId, WorkerRef};
use convoy_common::limits::MAX_DATA_SHARDS;
use convoy_common::spec::{AllreduceBenchmark, AllreduceReport, JobSpec};
use convoy_output::{eprint_line, print_line};
use convoy_testbed::small_job::{SmallJob, SyntheticDataset};
use serde_json::json;
use tokio::time::timeout;

use super::links::{self, Link};
use super::{Measurement, Row, table};
use crate::arguments::AllreduceArguments;
use crate::arguments::sizes::size_text;
use crate::cluster::{JobRunner, RunningJob};
use crate::report::BenchReport;

/// How often the log is polled.
const READ_PERIOD: Duration = Duration::from_millis(250);
/// BatchNorm needs two samples in each data shard.
const SHARD_SAMPLES: u32 = 2;
const IMAGE_SIDE_PX: u32 = 8;

/// Runs the benchmark job, prints the results and writes the JSON report.
pub(crate) async fn run(
    arguments: &AllreduceArguments,
    runner: &mut JobRunner,
) -> anyhow::Result<()> {
    let rounds = arguments.common.rounds.get();
    let report = BenchReport::for_cluster(rounds, &arguments.common.file)?;
    let workers = worker_count(runner, arguments.nodes).await?;
    let benchmark = AllreduceBenchmark {
        sizes_bytes: arguments.sizes.0.clone(),
        rounds,
        measures_compute: false,
    };
    let JobResults {
        node_by_rank,
        results,
    } = run_job(runner, workers, benchmark).await?;
    let (mut rows, mut links, mut transport) = (Vec::new(), Vec::new(), "TCP");
    for result in results {
        match result {
            AllreduceReport::Size {
                bytes,
                iterations,
                seconds,
                wrong,
            } => {
                let measurement = Measurement::new("convoy", seconds, wrong, workers, bytes);
                rows.push(Row::new(workers, bytes, iterations, vec![measurement]));
            }
            AllreduceReport::Link {
                ranks,
                bytes,
                seconds,
            } => links.push(Link {
                nodes: ranks.map(|rank| node_by_rank.get(&rank).cloned().unwrap_or_default()),
                busbw_gb_s: bytes as f64 / seconds / 1e9,
            }),
            AllreduceReport::Compute { .. } => {}
            AllreduceReport::Done { over_nccl } => {
                transport = if over_nccl { "NCCL" } else { "TCP" }
            }
        }
    }
    let used_nodes = BTreeSet::from_iter(node_by_rank.values());
    let summary = links::Summary::new(&links);
    print_line(format_args!(
        "\nall-reduce in place between {} on {}, over {transport}; bandwidths in GB/s\n{}\n{summary}",
        count(workers.into(), "worker"),
        count(used_nodes.len() as u64, "node"),
        table::table(&rows)
    ));
    report.write(json!({
        "benchmark": "allreduce",
        "transport": transport,
        "nodes": used_nodes,
        "rows": rows,
        "links": links,
        "slow_nodes": summary.slow_nodes(),
    }))?;
    super::check_sums(&rows)
}

/// What the workers of a benchmark job have measured.
pub(crate) struct JobResults {
    pub(crate) node_by_rank: BTreeMap<u32, String>,
    pub(crate) results: Vec<AllreduceReport>,
}

/// Submits a job that runs `benchmark`, and waits for its results.
pub(crate) async fn run_job(
    runner: &mut JobRunner,
    workers: u32,
    benchmark: AllreduceBenchmark,
) -> anyhow::Result<JobResults> {
    let folder = tempfile::tempdir().context("cannot create a temporary folder")?;
    let mut spec = spec(folder.path(), workers, benchmark)?;
    runner
        .upload_inputs(&mut spec, folder.path(), &|_| {})
        .await?;
    let mut job = runner.start(&spec, workers).await?;
    let workers = job.view.workers.iter();
    let node_by_rank = workers.map(|worker| (worker.rank, worker.node_id.clone()));
    Ok(JobResults {
        node_by_rank: node_by_rank.collect(),
        results: read_results(runner, &mut job).await?,
    })
}

/// One worker per slot of the `nodes` largest nodes, or of all nodes if `None`.
async fn worker_count(runner: &JobRunner, nodes: Option<u32>) -> anyhow::Result<u32> {
    let slots = runner.slots().await?;
    // An all-reduce across nodes needs at least two, so a smaller cluster fails the check below.
    let node_count = nodes.map_or(slots.len().max(2), |nodes| nodes as usize);
    ensure!(
        node_count <= slots.len(),
        "{node_count} nodes are needed, but the cluster has only {} available: see `convoy nodes`",
        slots.len()
    );
    Ok(slots[..node_count].iter().sum::<u32>().min(MAX_DATA_SHARDS))
}

fn spec(folder: &Path, workers: u32, benchmark: AllreduceBenchmark) -> anyhow::Result<JobSpec> {
    let batch = SHARD_SAMPLES * workers;
    let job = SmallJob {
        name: "bench-allreduce",
        batch,
        data_shards: workers,
        epochs: 1,
        checkpoint_every_epochs: 1,
        workers,
    };
    let dataset = SyntheticDataset::write(folder, batch, IMAGE_SIDE_PX)?;
    let mut spec = JobSpec::from_json(&job.spec(Path::new("checkpoints"), &dataset))?;
    spec.benchmark = Some(benchmark);
    // The round trip through JSON also validates the benchmark's limits.
    Ok(JobSpec::from_json(&spec.to_json()?)?)
}

/// Reads results from rank 0's log until `Done`. Fails if the job is disrupted.
async fn read_results(
    runner: &JobRunner,
    job: &mut RunningJob,
) -> anyhow::Result<Vec<AllreduceReport>> {
    let rank_zero = job.view.workers.iter().find(|worker| worker.rank == 0);
    let rank_zero = rank_zero.context("the job has no worker")?;
    let worker = WorkerRef {
        job: job.id.clone(),
        worker: WorkerId(rank_zero.worker_id),
        incarnation: Incarnation(rank_zero.incarnation),
    };
    let (mut results, mut buffer, mut offset) = (Vec::new(), Vec::new(), 0);
    loop {
        let part = runner
            .jobs
            .read_log(&worker, LogFrom::Offset(offset))
            .await?;
        offset = part.offset + part.bytes.len() as u64;
        buffer.extend(part.bytes);
        // Take only complete lines; a partial last line stays in `buffer` for the next read.
        let end = buffer
            .iter()
            .rposition(|byte| *byte == b'\n')
            .map_or(0, |last| last + 1);
        let lines = Vec::from_iter(buffer.drain(..end));
        // Skip ordinary log lines, which don't parse as results.
        for result in lines
            .split(|byte| *byte == b'\n')
            .flat_map(serde_json::from_slice)
        {
            if let AllreduceReport::Size { bytes, .. } = result {
                eprint_line(format_args!("{}: done", size_text(bytes)));
            }
            results.push(result);
        }
        if matches!(results.last(), Some(AllreduceReport::Done { .. })) {
            return Ok(results);
        }
        ensure!(
            !part.is_complete || offset < part.length,
            "the first worker exited before reporting all results: see `convoy logs {}`",
            job.id
        );
        // Wait before the next read, and meanwhile watch a running job for disruptions.
        if !job.is_finished() {
            timeout(READ_PERIOD, job.next()).await.unwrap_or(Ok(()))?;
        } else {
            tokio::time::sleep(READ_PERIOD).await;
        }
    }
}
