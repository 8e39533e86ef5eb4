//! `convoy bench queue`: replays a trace of jobs through the scheduler, in simulated time.

mod trace;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use convoy_cli::failure::UsageError;
use convoy_cli::formatting::grouped;
use convoy_common::ids::{JobId, NodeId, UserName};
use convoy_common::limits::MAX_DATA_SHARDS;
use convoy_common::scheduling::JobRequest;
use convoy_output::{eprint_line, print_line};
use convoy_state_machine::Command;
use convoy_state_machine::command::Resize;
use convoy_testbed::statistics::{quantile, sorted};
use serde::Serialize;
use serde_json::json;
use trace::TraceEntry;

use crate::arguments::developer::QueueArguments;
use crate::model_cluster::{ModelCluster, ModelJob};
use crate::report::{BenchReport, table_with_headers};

/// Submissions and completions take effect at the next tick.
const TICK_MS: u64 = 30_000;
const WORKER_START_MS: u64 = 30_000;
/// The coordinators' default.
const RESIZE_MS: u64 = 30_000;
/// Time per data shard of the slowest job; the fastest is 100 times faster.
const SLOWEST_SHARD_MS: f64 = 5_000.0;
const REPORT_PERIOD: Duration = Duration::from_secs(10);

#[derive(Debug, Default, Serialize)]
struct QueueResults {
    /// Each job's time from submission to completion.
    minutes: Vec<f64>,
    /// `minutes` divided by the job's duration in the trace.
    slowdowns: Vec<f64>,
    shrinks: u64,
    pauses: u64,
    growths: u64,
    longest_queue: usize,
    /// (queue length, planning time in ms), recorded while the queue was at least 90 % of its
    /// maximum so far.
    #[serde(skip)]
    plans: Vec<(usize, f64)>,
}

/// Replays the trace, prints a table and writes the JSON report.
pub(super) async fn run(arguments: &QueueArguments) -> anyhow::Result<()> {
    let report = BenchReport::without_python(1, &arguments.file)?;
    let entries = trace::read(&arguments.trace)?;
    let largest_job = entries
        .iter()
        .map(|entry| u64::from(entry.gpus))
        .max()
        .unwrap_or(0)
        * u64::from(arguments.scale);
    // A job that can't shrink must fit into the cluster at its full size.
    let max_workers = if arguments.no_shrinking {
        arguments.slots.min(MAX_DATA_SHARDS)
    } else {
        MAX_DATA_SHARDS
    };
    if largest_job > max_workers.into() {
        let cure = if largest_job > MAX_DATA_SHARDS.into() {
            "lower --scale"
        } else {
            "lower --scale, or raise --slots"
        };
        let problem =
            format!("the largest job has {largest_job} workers, but the limit is {max_workers}");
        return Err(UsageError::new(format!("{problem}: {cure}")).into());
    }
    let mut results = replay(&entries, arguments).await?;
    results.minutes.sort_by(f64::total_cmp);
    results.slowdowns.sort_by(f64::total_cmp);
    // `settle` compared each plan with the longest queue so far. Compare again with the final one.
    let plans_near_peak = results
        .plans
        .iter()
        .filter(|(queue_length, _)| is_near_peak(*queue_length, results.longest_queue));
    let decisions_ms = sorted(plans_near_peak.map(|(_, ms)| *ms));
    print_line(table(&results, &entries, &decisions_ms));
    report.write(json!({"benchmark": "queue", "slots": arguments.slots, "figures": results, "decisions_ms": decisions_ms}))
}

/// Whether the queue has at least 90 % of its greatest length.
fn is_near_peak(queue_length: usize, longest_queue: usize) -> bool {
    10 * queue_length >= 9 * longest_queue
}

async fn replay(
    entries: &[TraceEntry],
    arguments: &QueueArguments,
) -> anyhow::Result<QueueResults> {
    let mut cluster = ModelCluster::new(WORKER_START_MS, RESIZE_MS);
    for (number, first_slot) in (0..arguments.slots)
        .step_by(arguments.node_slots as usize)
        .enumerate()
    {
        let slots = arguments.node_slots.min(arguments.slots - first_slot);
        cluster.add_node(
            NodeId::try_from(format!("node-{number}"))?,
            slots,
            BTreeMap::new(),
        )?;
    }
    let submit_ms = |entry: &TraceEntry| {
        if arguments.at_once {
            0
        } else {
            (entry.submit_minute * 60e3) as u64
        }
    };
    // `open_jobs` holds the jobs that are submitted and have not ended.
    let (mut upcoming, mut open_jobs) = (
        entries.iter().enumerate().peekable(),
        BTreeMap::<JobId, &TraceEntry>::new(),
    );
    let (mut results, mut last_report) = (QueueResults::default(), Instant::now());
    while upcoming.peek().is_some() || !open_jobs.is_empty() {
        while let Some((number, entry)) =
            upcoming.next_if(|(_, entry)| submit_ms(entry) <= cluster.now_ms)
        {
            open_jobs.insert(cluster.submit(job(number, entry, arguments)?)?, entry);
        }
        settle(&mut cluster, &mut results)?;
        for (id, end_ms) in cluster.advance(TICK_MS)? {
            if let Some(entry) = open_jobs.remove(&id) {
                let minutes = (end_ms - submit_ms(entry)) as f64 / 60e3;
                results.minutes.push(minutes);
                results.slowdowns.push(minutes / entry.minutes);
            }
        }
        if last_report.elapsed() >= REPORT_PERIOD {
            last_report = Instant::now();
            eprint_line(format_args!(
                "{} of {} jobs have ended",
                grouped(results.minutes.len() as u64),
                grouped(entries.len() as u64)
            ));
        }
        // Let the Ctrl-C handler run.
        tokio::task::yield_now().await;
    }
    Ok(results)
}

fn job(number: usize, entry: &TraceEntry, arguments: &QueueArguments) -> anyhow::Result<ModelJob> {
    // A hash of the seed and the job's number picks the job's user and its speed. Speeds are
    // distributed log-uniformly.
    let hash = blake3::hash(
        [arguments.seed, number as u64]
            .map(u64::to_le_bytes)
            .as_flattened(),
    );
    let [a, b, c, d, ..] = *hash.as_bytes();
    let speed_exponent = f64::from(u16::from_le_bytes([a, b])) / f64::from(u16::MAX);
    let user = u32::from(u16::from_le_bytes([c, d])) % arguments.users;
    let (total_ms, shard_ms) = (
        entry.minutes * 60e3,
        SLOWEST_SHARD_MS / 100_f64.powf(speed_exponent),
    );
    // At full size, each worker has one data shard, so a step takes `shard_ms`. That is adjusted
    // below, so that a whole number of steps takes exactly the time in the trace.
    let steps = (total_ms / shard_ms).ceil();
    Ok(ModelJob {
        owner: Some(UserName::try_from(format!("user-{user}"))?),
        workers: entry.gpus * arguments.scale,
        spares: 0,
        slots: 1,
        request: JobRequest {
            min_workers: (!arguments.no_shrinking).then_some(1),
            ..JobRequest::default()
        },
        steps: steps as u64,
        shard_ms: total_ms / steps,
    })
}

/// Applies scheduler plans until one changes nothing.
fn settle(cluster: &mut ModelCluster, results: &mut QueueResults) -> anyhow::Result<()> {
    loop {
        let started = Instant::now();
        // The argument is the skew of the leader's clock.
        let plan = cluster.plan(0);
        let elapsed_ms = started.elapsed().as_secs_f64() * 1e3;
        let queue_length = cluster
            .state
            .open_jobs()
            .filter(|job| job.is_queued())
            .count();
        results.longest_queue = results.longest_queue.max(queue_length);
        if is_near_peak(queue_length, results.longest_queue) {
            results.plans.push((queue_length, elapsed_ms));
        }
        let commands = cluster.commands(&plan);
        if commands.is_empty() {
            return Ok(());
        }
        let mut has_shrunk = false;
        for (number, command) in commands.into_iter().enumerate() {
            let resize = if let Command::ResizeJob { job, resize } = &command {
                Some((job.clone(), resize.clone()))
            } else {
                None
            };
            match cluster.apply(command) {
                Ok(_) => {}
                // A restarting job may have chosen a slot that an earlier command took. As on a
                // real leader, the next plan finds another slot.
                Err(_) if number > 0 => continue,
                Err(rejection) => return Err(rejection.into()),
            }
            match resize {
                Some((job, Resize::Shrink { .. })) => {
                    has_shrunk = true;
                    // A job that lost all its slots is back in the queue, which counts as a pause.
                    let is_paused = cluster.state.job(&job).is_some_and(|job| job.is_queued());
                    if is_paused {
                        results.pauses += 1;
                    } else {
                        results.shrinks += 1;
                    }
                }
                Some((_, Resize::Grow { .. })) => results.growths += 1,
                Some((_, Resize::Readmit { .. })) | None => {}
            }
        }
        // Let the released workers exit, so that the next plan can use their slots.
        if has_shrunk {
            cluster.regroup()?;
        }
    }
}

fn table(results: &QueueResults, entries: &[TraceEntry], decisions_ms: &[f64]) -> String {
    let jobs = entries.len() as f64;
    let trace_mean = entries.iter().map(|entry| entry.minutes).sum::<f64>() / jobs;
    let [slowdown, decision] = [results.slowdowns.as_slice(), decisions_ms].map(|sorted| {
        let [median, p99, max] = [0.5, 0.99, 1.0].map(|share| quantile(sorted, share));
        format!("{median:.2}, {p99:.2}, {max:.2}")
    });
    let changes = [results.shrinks, results.pauses, results.growths]
        .map(grouped)
        .join(", ");
    let mut table = table_with_headers(&["", &format!("{} jobs", grouped(entries.len() as u64))]);
    let mean = format!("{:.0}", results.minutes.iter().sum::<f64>() / jobs);
    table.add_rows([
        ["mean from submission to end, min", &mean],
        [
            "mean in the trace, without waiting, min",
            &format!("{trace_mean:.0}"),
        ],
        ["slowdown: median, 99 %, max", &slowdown],
        ["times that a job shrank, paused, grew", &changes],
        ["longest queue", &grouped(results.longest_queue as u64)],
        [
            "a decision at that length, ms: median, 99 %, max",
            &decision,
        ],
    ]);
    table.to_string()
}
