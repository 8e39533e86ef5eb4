//! `convoy bench watchers`: measures how much load on the status API slows a training job.
//!
//! Each round has two turns: one without clients, and one in which clients stream events and job
//! updates while others poll the API at a fixed rate.

mod load;

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use convoy_output::print_line;
use convoy_testbed::bench::arguments::developer::WatchersArguments;
use convoy_testbed::bench::report::{BenchReport, table_with_headers};
use convoy_testbed::certificates::Security;
use convoy_testbed::hosts::Hosts;
use convoy_testbed::scratch_folder::ScratchFolder;
use convoy_testbed::statistics::{Spread, quantile, rotation};
use convoy_testbed::timeline::UnixMicros;
use serde::Serialize;
use serde_json::json;
use tokio::time::sleep;

use crate::confidence::ConfidenceInterval;
use crate::elastic::{ClusterConfig, ElasticJob, write_dataset};
use crate::processes::usage;
use crate::timeline::Timeline;
use crate::training_group::{TrainingGroup, wait_for_full_group};
use load::{LoadGenerator, LoadStats};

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
    };
    let mut job = ElasticJob::start(&Hosts::local(), folder.path(), &dataset, config).await?;
    let members = arguments.workers as usize;
    wait_for_full_group(&mut job, (members, WARM_UP_STEPS), WARM_UP_TIMEOUT).await?;
    let mut turns: [Vec<Turn>; 2] = [Vec::new(), Vec::new()];
    for round in 0..rounds as usize {
        for kind in rotation(2, round) {
            let is_watched = kind == 1;
            turns[kind].push(run_turn(&mut job, arguments, is_watched).await?);
            job.supervise().await?;
        }
    }
    let [baseline, watched] = &turns;
    let median =
        |turn: &Turn| Spread::from_values(&turn.step_seconds).map_or(0.0, |steps| steps.median);
    let medians = |turns: &[Turn]| turns.iter().map(median).collect::<Vec<f64>>();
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
    let steps = Timeline::from_completions(job.steps().poll()?).intervals(span);
    ensure!(!steps.is_empty(), "no step was completed in a whole turn");
    Ok(steps)
}

fn table(baseline: &[Turn], watched: &[Turn], slowdown: ConfidenceInterval) -> String {
    let sorted_samples = |turns: &[Turn], metric: fn(&Turn) -> Vec<f64>| {
        let mut values: Vec<f64> = turns.iter().flat_map(metric).collect();
        values.sort_by(f64::total_cmp);
        values
    };
    let ms = |turns, metric, share| {
        format!(
            "{:.2} ms",
            quantile(&sorted_samples(turns, metric), share) * 1e3
        )
    };
    let mean = |turns: &[Turn], metric: fn(&Turn) -> f64| {
        turns.iter().map(metric).sum::<f64>() / turns.len().max(1) as f64
    };
    let step = |turn: &Turn| turn.step_seconds.clone();
    let latency = |turn: &Turn| turn.load_stats.latency_seconds.clone();
    let cores = |turn: &Turn| turn.coordinator_cores;
    let mut table = table_with_headers(&["", "nobody looks", "watched"]);
    let rows = [
        (
            "a step, p50",
            ms(baseline, step, 0.5),
            ms(watched, step, 0.5),
        ),
        (
            "a step, p99",
            ms(baseline, step, 0.99),
            ms(watched, step, 0.99),
        ),
        (
            "processors of the coordinator",
            format!("{:.2}", mean(baseline, cores)),
            format!("{:.2}", mean(watched, cores)),
        ),
        (
            "answers a second",
            "-".to_owned(),
            format!(
                "{:.0}",
                mean(watched, |turn| turn.load_stats.answers_per_second)
            ),
        ),
        ("an answer, p50", "-".to_owned(), ms(watched, latency, 0.5)),
        ("an answer, p99", "-".to_owned(), ms(watched, latency, 0.99)),
        (
            "messages of streams a second",
            "-".to_owned(),
            format!(
                "{:.0}",
                mean(watched, |turn| turn.load_stats.messages_per_second)
            ),
        ),
        (
            "requests and streams that failed",
            "-".to_owned(),
            format!(
                "{:.0}",
                mean(watched, |turn| turn.load_stats.failures as f64)
            ),
        ),
    ];
    for (label, baseline, watched) in rows {
        table.add_row([label, &baseline, &watched]);
    }
    let ConfidenceInterval { low, median, high } = slowdown;
    format!("{table}\nwatched steps take {median:.3} [{low:.3} - {high:.3}] of the time (aim 1.01)")
}
