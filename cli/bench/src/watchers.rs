//! `convoy bench watchers`: measures how much load on the status API slows a training job.
//!
//! Each round has two turns: one without clients, and one in which clients stream events and job
//! updates while others poll the API at a fixed rate.

mod load;

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use convoy_output::print_line;
use convoy_testbed::certificates::Security;
use convoy_testbed::hosts::Hosts;
use convoy_testbed::scratch_folder::ScratchFolder;
use convoy_testbed::statistics::{median, quantile, rotation, sorted};
use convoy_testbed::timeline::UnixMicros;
use load::{LoadGenerator, LoadStats};
use serde::Serialize;
use serde_json::json;
use tokio::time::sleep;

use crate::arguments::developer::WatchersArguments;
use crate::confidence::ConfidenceInterval;
use crate::elastic_job::{ClusterConfig, ElasticJob, write_dataset};
use crate::processes::usage;
use crate::report::{BenchReport, table_with_headers};
use crate::training_group::{TrainingGroup, wait_for_full_group};

const WARM_UP_STEPS: usize = 30;
const WARM_UP_TIMEOUT: Duration = Duration::from_secs(120);
/// Time for connections and streams to open before measuring starts.
const SETTLE_TIME: Duration = Duration::from_millis(500);

/// The measurements of one turn.
#[derive(Clone, Debug, Serialize)]
struct Turn {
    step_seconds: Vec<f64>,
    /// The coordinator's mean CPU usage.
    coordinator_cores: f64,
    #[serde(rename = "heard")]
    load_stats: LoadStats,
}

/// Runs the benchmark, prints a table and writes the JSON report.
pub(super) async fn run(arguments: &WatchersArguments) -> anyhow::Result<()> {
    let rounds = arguments.rounds.get();
    let report = BenchReport::without_python(rounds, &arguments.file)?;
    let folder = ScratchFolder::create(&arguments.data_dir, "bench-watchers")?;
    let dataset = write_dataset(folder.path())?;
    let config = ClusterConfig {
        security: Security::Plaintext,
        coordinators: 1,
        workers: arguments.workers,
        extra_slots: 0,
    };
    let mut job = ElasticJob::start(&Hosts::local(), folder.path(), &dataset, config).await?;
    let members = arguments.workers as usize;
    wait_for_full_group(&mut job, members, WARM_UP_STEPS, WARM_UP_TIMEOUT).await?;
    // The turns without clients, and those with them.
    let mut turns: [Vec<Turn>; 2] = [Vec::new(), Vec::new()];
    for round in 0..rounds as usize {
        for index in rotation(2, round) {
            let is_watched = index == 1;
            turns[index].push(run_turn(&mut job, arguments, is_watched).await?);
            job.supervise().await?;
        }
    }
    let [baseline, watched] = &turns;
    let turn_median = |turn: &Turn| median(&turn.step_seconds).unwrap_or(0.0);
    let medians = |turns: &[Turn]| turns.iter().map(turn_median).collect::<Vec<f64>>();
    let slowdown = ConfidenceInterval::from_ratios(&medians(watched), &medians(baseline));
    let slowdown = slowdown.context("no step was measured")?;
    print_line(table(baseline, watched, slowdown));
    report.write(json!({
        "benchmark": "watchers",
        "workers": arguments.workers,
        "streams": arguments.streams,
        "requests_per_second": arguments.requests_per_second,
        "alone": baseline,
        "watched": watched,
    }))
}

async fn run_turn(
    job: &mut ElasticJob,
    arguments: &WatchersArguments,
    is_watched: bool,
) -> anyhow::Result<Turn> {
    let view = job.view().await?;
    let (address, coordinator) = job.coordinators.leader_process().await?;
    let load = match is_watched {
        true => Some(LoadGenerator::start(address, &view.job_id, arguments)),
        false => None,
    };
    sleep(SETTLE_TIME).await;
    let (started, start, cpu_seconds) = (
        Instant::now(),
        UnixMicros::now(),
        usage(coordinator.pid())?.cpu_seconds,
    );
    if let Some(load) = &load {
        load.start_recording();
    }
    sleep(Duration::from_secs(arguments.turn_s.into())).await;
    let seconds = started.elapsed().as_secs_f64();
    let cpu_seconds = usage(coordinator.pid())?.cpu_seconds - cpu_seconds;
    let load_stats = load.map_or_else(LoadStats::default, |load| load.finish(seconds));
    Ok(Turn {
        step_seconds: step_intervals(job, &(start..UnixMicros::now()))?,
        coordinator_cores: cpu_seconds / seconds,
        load_stats,
    })
}

fn step_intervals(job: &mut ElasticJob, span: &Range<UnixMicros>) -> anyhow::Result<Vec<f64>> {
    let steps = job.timeline()?.intervals(span);
    ensure!(
        !steps.is_empty(),
        "the job completed no step during a measurement period"
    );
    Ok(steps)
}

fn table(baseline: &[Turn], watched: &[Turn], slowdown: ConfidenceInterval) -> String {
    let steps = |turns: &[Turn]| sorted(turns.iter().flat_map(|turn| turn.step_seconds.clone()));
    let cores = |turns: &[Turn]| mean(turns.iter().map(|turn| turn.coordinator_cores));
    let ms = |sorted: &[f64], share| format!("{:.2} ms", quantile(sorted, share) * 1e3);
    let mut table = table_with_headers(&["", "unwatched", "watched"]);
    for (label, share) in [("a step, p50", 0.5), ("a step, p99", 0.99)] {
        table.add_row([
            label,
            &ms(&steps(baseline), share),
            &ms(&steps(watched), share),
        ]);
    }
    let [idle, busy] = [baseline, watched].map(|turns| format!("{:.2}", cores(turns)));
    table.add_row(["CPU cores of the coordinator", &idle, &busy]);
    let loads = || watched.iter().map(|turn| &turn.load_stats);
    let latencies = sorted(loads().flat_map(|load| load.latency_seconds.clone()));
    let average = |metric: fn(&LoadStats) -> f64| format!("{:.0}", mean(loads().map(metric)));
    let messages = average(|load| load.messages_per_second);
    let failures = average(|load| load.failures as f64);
    for (label, value) in [
        ("answers a second", average(|load| load.answers_per_second)),
        ("an answer, p50", ms(&latencies, 0.5)),
        ("an answer, p99", ms(&latencies, 0.99)),
        ("messages of streams a second", messages),
        ("requests and streams that failed", failures),
    ] {
        table.add_row([label, "-", &value]);
    }
    let ConfidenceInterval { low, median, high } = slowdown;
    format!(
        "{table}\nstep time with watchers, relative to none: {median:.3} [{low:.3} - {high:.3}] (target: 1.01)"
    )
}

fn mean(values: impl ExactSizeIterator<Item = f64>) -> f64 {
    let count = values.len().max(1);
    values.sum::<f64>() / count as f64
}
