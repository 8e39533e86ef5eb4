//! Replays a trace of jobs through the scheduler, in simulated time.

mod trace;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use convoy_cli::failure::UsageError;
use convoy_cli::formatting::grouped;
use convoy_common::ids::{JobId, NodeId, UserName};
use convoy_common::limits::{MAX_DATA_SHARDS, MAX_SLOTS};
use convoy_common::scheduling::JobRequest;
use convoy_output::{eprint_line, print_line};
use convoy_state_machine::Command;
use convoy_state_machine::command::Resize;
use serde::Serialize;
use serde_json::json;

use super::arguments::FileArguments;
use super::report::{Report, headed};
use crate::model_cluster::{ModelCluster, ModelJob};
use crate::statistics::quantile;
use trace::Entry;

/// Jobs are submitted, and slots become free, at the next multiple of this.
const TICK_MS: u64 = 30_000;
/// For each start of a worker.
const START_MS: u64 = 30_000;
/// The coordinators' default.
const RESIZE_MS: u64 = 30_000;
/// Of the slowest job; the fastest takes a hundredth.
const SLOWEST_SHARD_MS: f64 = 5_000.0;
const REPORT_PERIOD: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub struct QueueArguments {
    /// A CSV file with the columns submit_minute, gpus and minutes.
    trace: PathBuf,
    /// Slots of the cluster.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=160_000))]
    slots: u32,
    /// Slots of each node.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_SLOTS)))]
    node_slots: u32,
    /// Multiply the size of each job by this.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_DATA_SHARDS)))]
    scale: u32,
    /// Give each job to one of this many users, at random.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    users: u32,
    /// Submit jobs with a plain N instead of 1:N, so that none is shrunk.
    #[arg(long)]
    no_shrinking: bool,
    /// Submit all jobs at the start, to time decisions with a long queue.
    #[arg(long)]
    at_once: bool,
    /// Draws the rate and the user of each job.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    #[command(flatten)]
    file: FileArguments,
}

#[derive(Debug, Default, Serialize)]
struct Figures {
    /// Of each job, from its submission to its end.
    minutes: Vec<f64>,
    /// The same, divided by its time in the trace.
    slowdowns: Vec<f64>,
    shrinks: u64,
    pauses: u64,
    growths: u64,
    longest_queue: usize,
    /// Of the plans with a queue of at least nine tenths of the longest so far.
    #[serde(skip)]
    plans: Vec<(usize, f64)>,
}

/// Replays the trace, prints what came of it and writes it.
pub(super) async fn run(arguments: &QueueArguments) -> anyhow::Result<()> {
    let report = Report::without_python(1, &arguments.file)?;
    let entries = trace::read(&arguments.trace)?;
    let largest = entries
        .iter()
        .map(|entry| u64::from(entry.gpus))
        .max()
        .unwrap_or(0)
        * u64::from(arguments.scale);
    let limit = if arguments.no_shrinking {
        arguments.slots.min(MAX_DATA_SHARDS)
    } else {
        MAX_DATA_SHARDS
    };
    if largest > limit.into() {
        return Err(UsageError(format!("the largest job has {largest} workers, and can have {limit}: lower --scale, or raise --slots")).into());
    }
    let mut figures = replay(&entries, arguments).await?;
    figures.minutes.sort_by(f64::total_cmp);
    figures.slowdowns.sort_by(f64::total_cmp);
    let longest = figures
        .plans
        .iter()
        .filter(|(queue, _)| 10 * queue >= 9 * figures.longest_queue);
    let mut decisions_ms = Vec::from_iter(longest.map(|(_, ms)| *ms));
    decisions_ms.sort_by(f64::total_cmp);
    print_line(table(&figures, &entries, &decisions_ms));
    report.write(json!({"benchmark": "queue", "slots": arguments.slots, "figures": figures, "decisions_ms": decisions_ms}))
}

async fn replay(entries: &[Entry], arguments: &QueueArguments) -> anyhow::Result<Figures> {
    let mut cluster = ModelCluster::new(START_MS, RESIZE_MS);
    for (number, first) in (0..arguments.slots)
        .step_by(arguments.node_slots as usize)
        .enumerate()
    {
        let slots = arguments.node_slots.min(arguments.slots - first);
        cluster.add_node(
            NodeId::try_from(format!("node-{number}"))?,
            slots,
            BTreeMap::new(),
        )?;
    }
    let submit_ms = |entry: &Entry| {
        if arguments.at_once {
            0
        } else {
            (entry.submit_minute * 60e3) as u64
        }
    };
    let (mut coming, mut open) = (
        entries.iter().enumerate().peekable(),
        BTreeMap::<JobId, &Entry>::new(),
    );
    let (mut figures, mut reported) = (Figures::default(), Instant::now());
    while coming.peek().is_some() || !open.is_empty() {
        while let Some((number, entry)) =
            coming.next_if(|(_, entry)| submit_ms(entry) <= cluster.now_ms)
        {
            open.insert(cluster.submit(job(number, entry, arguments)?)?, entry);
        }
        settle(&mut cluster, &mut figures)?;
        for (id, end_ms) in cluster.advance(TICK_MS)? {
            if let Some(entry) = open.remove(&id) {
                let minutes = (end_ms - submit_ms(entry)) as f64 / 60e3;
                figures.minutes.push(minutes);
                figures.slowdowns.push(minutes / entry.minutes);
            }
        }
        if reported.elapsed() >= REPORT_PERIOD {
            reported = Instant::now();
            eprint_line(format_args!(
                "{} of {} jobs have ended",
                grouped(figures.minutes.len() as u64),
                grouped(entries.len() as u64)
            ));
        }
        // For Ctrl-C.
        tokio::task::yield_now().await;
    }
    Ok(figures)
}

fn job(number: usize, entry: &Entry, arguments: &QueueArguments) -> anyhow::Result<ModelJob> {
    let drawn = blake3::hash(
        [arguments.seed, number as u64]
            .map(u64::to_le_bytes)
            .as_flattened(),
    );
    let [a, b, c, d, ..] = *drawn.as_bytes();
    let share = f64::from(u16::from_le_bytes([a, b])) / f64::from(u16::MAX);
    let user = u32::from(u16::from_le_bytes([c, d])) % arguments.users;
    let (total_ms, shard_ms) = (entry.minutes * 60e3, SLOWEST_SHARD_MS / 100_f64.powf(share));
    let steps = (total_ms / shard_ms).ceil();
    Ok(ModelJob {
        owner: Some(UserName::try_from(format!("user-{user}"))?),
        workers: entry.gpus * arguments.scale,
        slots: 1,
        request: JobRequest {
            min_workers: (!arguments.no_shrinking).then_some(1),
            ..JobRequest::default()
        },
        steps: steps as u64,
        shard_ms: total_ms / steps,
    })
}

/// Carries out plans until one changes nothing.
fn settle(cluster: &mut ModelCluster, figures: &mut Figures) -> anyhow::Result<()> {
    loop {
        let began = Instant::now();
        let plan = cluster.plan(0);
        let took_ms = began.elapsed().as_secs_f64() * 1e3;
        let queue = cluster
            .state
            .open_jobs()
            .filter(|job| job.is_queued())
            .count();
        figures.longest_queue = figures.longest_queue.max(queue);
        if 10 * queue >= 9 * figures.longest_queue {
            figures.plans.push((queue, took_ms));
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
                // A job that starts again may have chosen a slot that an earlier command took. As
                // on a leader, the next plan finds it another.
                Err(_) if number > 0 => continue,
                Err(refusal) => return Err(refusal.into()),
            }
            match resize {
                Some((job, Resize::Shrink { .. })) => {
                    has_shrunk = true;
                    let is_paused = cluster.state.job(&job).is_some_and(|job| job.is_queued());
                    *if is_paused {
                        &mut figures.pauses
                    } else {
                        &mut figures.shrinks
                    } += 1;
                }
                Some((_, Resize::Grow { .. })) => figures.growths += 1,
                Some((_, Resize::Readmit { .. })) | None => {}
            }
        }
        if has_shrunk {
            cluster.regroup()?;
        }
    }
}

fn table(figures: &Figures, entries: &[Entry], decisions_ms: &[f64]) -> String {
    let jobs = entries.len() as f64;
    let alone = entries.iter().map(|entry| entry.minutes).sum::<f64>() / jobs;
    let [slowdown, decision] = [figures.slowdowns.as_slice(), decisions_ms].map(|sorted| {
        let [median, high, most] = [0.5, 0.99, 1.0].map(|share| quantile(sorted, share));
        format!("{median:.2}, {high:.2}, {most:.2}")
    });
    let changes = [figures.shrinks, figures.pauses, figures.growths]
        .map(grouped)
        .join(", ");
    let mut table = headed(&["", &format!("{} jobs", grouped(entries.len() as u64))]);
    for row in [
        [
            "mean from submission to end, min",
            &format!("{:.0}", figures.minutes.iter().sum::<f64>() / jobs),
        ],
        [
            "mean in the trace, without waiting, min",
            &format!("{alone:.0}"),
        ],
        ["slowdown: median, 99 %, most", &slowdown],
        ["times that a job shrank, paused, grew", &changes],
        ["longest queue", &grouped(figures.longest_queue as u64)],
        [
            "a decision at that length, ms: median, 99 %, most",
            &decision,
        ],
    ] {
        table.add_row(row);
    }
    table.to_string()
}
