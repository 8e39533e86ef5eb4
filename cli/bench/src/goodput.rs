//! `convoy bench goodput`: the fraction of normal throughput that remains while workers are killed
//! one after another.
//!
//! Each round has an undisturbed period followed by kills, and one more undisturbed period ends the
//! run. The baseline is the mean rate before and after the kills, because the speed of shared
//! machines drifts.
//!
//! Without spare cores, a starting replacement takes CPU time from the training workers. That
//! contention is reported separately.

use std::ops::Range;
use std::time::{Duration, Instant};

use comfy_table::Table;
use comfy_table::presets::UTF8_FULL_CONDENSED;
use convoy_cli::formatting::count;
use convoy_output::{eprint_line, print_line};
use convoy_process::{Signal, signal_process};
use convoy_testbed::certificates::Security;
use convoy_testbed::hosts::Hosts;
use convoy_testbed::scratch_folder::ScratchFolder;
use convoy_testbed::statistics::{Spread, median, quantile, sorted};
use convoy_testbed::timeline::UnixMicros;
use serde::Serialize;
use serde_json::json;
use tokio::time::sleep;

use crate::arguments::developer::GoodputArguments;
use crate::elastic_job::{BATCH, ClusterConfig, DATA_SHARDS, ElasticJob, write_dataset};
use crate::processes::usage;
use crate::report::BenchReport;
use crate::timeline::Timeline;
use crate::training_group::{TrainingGroup, wait_for_full_group, wait_until};

const WORKERS: usize = 4;
const COORDINATORS: usize = 3;
/// Steps that all workers complete together before measuring starts.
const WARM_UP_STEPS: usize = 15;
const WARM_UP_TIMEOUT: Duration = Duration::from_secs(120);
/// Length of an undisturbed period, in kill intervals.
const UNDISTURBED_INTERVALS: u32 = 2;

#[derive(Clone, Copy, Debug, Serialize)]
struct Kill {
    at: UnixMicros,
    /// CPU time that the replacement used until it joined; `None` if it had not joined by the next
    /// kill.
    start_cpu_seconds: Option<f64>,
}

/// The periods and kills of one round.
#[derive(Clone, Debug)]
struct Round {
    undisturbed: Range<UnixMicros>,
    disturbed: Range<UnixMicros>,
    killed: Vec<Kill>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
struct GoodputResults {
    cores: usize,
    disturbed_seconds: f64,
    kills: usize,
    /// Samples per second before each round, and after the last.
    undisturbed_rate: Vec<f64>,
    /// Samples per second in each round; repeated steps count once.
    disturbed_rate: Vec<f64>,
    /// Each round's rate divided by the mean of the undisturbed rates before and after it.
    goodput: Vec<f64>,
    /// The fraction of CPU capacity in disturbed periods that went to starting replacements.
    contention: f64,
    /// The recovery time of each kill, sorted: the time from the kill to the next completed step,
    /// minus the median step time at that group size.
    recovery_seconds: Vec<f64>,
}

/// Runs the benchmark, prints a table and writes the JSON report.
pub(super) async fn run(arguments: &GoodputArguments) -> anyhow::Result<()> {
    let rounds = arguments.rounds.get();
    let report = BenchReport::without_python(rounds, &arguments.file)?;
    let folder = ScratchFolder::create(&arguments.data_dir, "bench-goodput")?;
    let dataset = write_dataset(folder.path())?;
    let interval = Duration::from_secs(u64::from(arguments.every_s));
    let kills = kill_count(arguments.minutes, arguments.every_s);
    let config = ClusterConfig {
        security: Security::Plaintext,
        coordinators: COORDINATORS,
        workers: WORKERS as u32,
        extra_slots: 0,
    };
    let mut job = ElasticJob::start(&Hosts::local(), folder.path(), &dataset, config).await?;
    let (mut kills_done, mut finished_rounds) = (0, Vec::new());
    for round in 0..rounds {
        // Spread the kills evenly over the rounds.
        let end = (u64::from(kills) * (u64::from(round) + 1)).div_ceil(u64::from(rounds)) as u32;
        finished_rounds.push(run_round(&mut job, kills_done..end, interval).await?);
        kills_done = end;
        eprint_line(format_args!(
            "{kills_done} of {}",
            count(u64::from(kills), "kill")
        ));
    }
    let after = run_undisturbed(&mut job, interval).await?;
    let timeline = job.timeline()?;
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let results = GoodputResults::from_rounds(&timeline, &finished_rounds, &after, cores);
    print_line(table(&results));
    report.write(json!({
        "benchmark": "goodput",
        "workers": WORKERS,
        "coordinators": COORDINATORS,
        "batch": BATCH,
        "data_shards": DATA_SHARDS,
        "every_s": arguments.every_s,
        "figures": results,
    }))
}

fn kill_count(minutes: f64, every_s: u32) -> u32 {
    ((minutes * 60.0 / f64::from(every_s)) as u32).max(1)
}

/// Runs an undisturbed period, then the kills numbered `kills`.
async fn run_round(
    job: &mut ElasticJob,
    kills: Range<u32>,
    interval: Duration,
) -> anyhow::Result<Round> {
    let undisturbed = run_undisturbed(job, interval).await?;
    let mut killed = Vec::new();
    let start = UnixMicros::now();
    for number in kills {
        killed.push(kill_worker(job, number as usize % WORKERS, interval).await?);
    }
    Ok(Round {
        undisturbed,
        disturbed: start..UnixMicros::now(),
        killed,
    })
}

/// Waits for all workers, lets them train without kills, and returns that period.
async fn run_undisturbed(
    job: &mut ElasticJob,
    interval: Duration,
) -> anyhow::Result<Range<UnixMicros>> {
    wait_for_full_group(job, WORKERS, WARM_UP_STEPS, WARM_UP_TIMEOUT).await?;
    let start = UnixMicros::now();
    sleep(interval * UNDISTURBED_INTERVALS).await;
    Ok(start..UnixMicros::now())
}

/// Kills worker `index`, measures its replacement's startup CPU time, and waits until the next kill
/// is due.
async fn kill_worker(
    job: &mut ElasticJob,
    index: usize,
    interval: Duration,
) -> anyhow::Result<Kill> {
    let pid = job.worker_pid(index).await?;
    let (started, at) = (Instant::now(), UnixMicros::now());
    signal_process(pid, Signal::KILL)?;
    let remaining = || interval.saturating_sub(started.elapsed());
    let goal = "the replacement of a killed worker";
    // The replacement has joined once a new, full group has completed a step after the kill.
    let rejoin = wait_until(job, goal, remaining(), |timeline| {
        let (last, _) = timeline.newest_group()?;
        (last.at > at && last.members == WORKERS && timeline.recovery(at).is_some()).then_some(())
    });
    // A timeout is not an error here. `supervise` reports a failed process or job.
    let has_rejoined = rejoin.await.is_ok();
    job.supervise().await?;
    let start_cpu_seconds = match has_rejoined {
        true => Some(usage(job.worker_pid(index).await?)?.cpu_seconds),
        false => None,
    };
    sleep(remaining()).await;
    Ok(Kill {
        at,
        start_cpu_seconds,
    })
}

impl GoodputResults {
    fn from_rounds(
        timeline: &Timeline,
        rounds: &[Round],
        after: &Range<UnixMicros>,
        cores: usize,
    ) -> Self {
        let rate = |span: &Range<UnixMicros>| {
            timeline.steps_per_second(span).unwrap_or(0.0) * f64::from(BATCH)
        };
        let before = rounds.iter().map(|round| &round.undisturbed);
        let undisturbed: Vec<f64> = before.chain([after]).map(rate).collect();
        let disturbed: Vec<f64> = rounds.iter().map(|round| rate(&round.disturbed)).collect();
        // Round `i` lies between the undisturbed periods `i` and `i + 1`.
        let baseline = undisturbed.windows(2);
        let baseline = baseline.map(|pair| f64::midpoint(pair[0], pair[1]));
        let goodput = disturbed.iter().zip(baseline);
        let seconds = rounds
            .iter()
            .map(|round| round.disturbed.end.seconds_after(round.disturbed.start));
        let disturbed_seconds: f64 = seconds.sum();
        let kills: Vec<_> = rounds.iter().flat_map(|round| &round.killed).collect();
        let startup_seconds = kills.iter().filter_map(|kill| kill.start_cpu_seconds);
        let contention = startup_seconds.sum::<f64>() / (disturbed_seconds * cores as f64);
        let recovery_seconds = kills
            .iter()
            .filter_map(|kill| net_recovery_seconds(timeline, kill.at));
        Self {
            cores,
            disturbed_seconds,
            kills: kills.len(),
            goodput: goodput.map(|(rate, baseline)| rate / baseline).collect(),
            undisturbed_rate: undisturbed,
            disturbed_rate: disturbed,
            contention,
            recovery_seconds: sorted(recovery_seconds),
        }
    }
}

/// The recovery time from the kill at `at`, minus the step that has to run anyway.
fn net_recovery_seconds(timeline: &Timeline, at: UnixMicros) -> Option<f64> {
    let recovery = timeline.recovery(at)?;
    Some(recovery.seconds - median(&timeline.step_seconds(recovery.members))?)
}

fn table(results: &GoodputResults) -> String {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED);
    let format_spread = |values: &[f64], show: fn(f64) -> String| {
        Spread::from_values(values).map_or_else(String::new, |Spread { median, min, max }| {
            format!("{} [{} - {}]", show(median), show(min), show(max))
        })
    };
    let percent = |share: f64| format!("{:.1} %", share * 100.0);
    let rate = |rates: &[f64]| format_spread(rates, |rate| format!("{rate:.0}"));
    let recovery = |share| format!("{:.0} ms", quantile(&results.recovery_seconds, share) * 1e3);
    // The goodput that would remain if starting a replacement took no CPU time.
    let correction = 1.0 / (1.0 - results.contention);
    let corrected = Vec::from_iter(results.goodput.iter().map(|share| share * correction));
    let (contention, corrected) = (
        percent(results.contention),
        format_spread(&corrected, percent),
    );
    table.add_rows([
        ["undisturbed, samples/s", &rate(&results.undisturbed_rate)],
        ["with kills, samples/s", &rate(&results.disturbed_rate)],
        ["goodput", &format_spread(&results.goodput, percent)],
        ["CPU time of starting processes", &contention],
        ["goodput without that contention", &corrected],
        [
            "a kill, until the next step less a step: p50",
            &recovery(0.5),
        ],
        ["max", &recovery(1.0)],
    ]);
    let kills = count(results.kills as u64, "kill");
    let cores = count(results.cores as u64, "core");
    let seconds = results.disturbed_seconds;
    format!("\n{WORKERS} workers on {cores}, {kills} in {seconds:.0} s\n{table}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use convoy_testbed::timeline::StepCompletion;

    /// A step every 100 ms for 20 s, with a one-second gap after a kill at 10 s.
    fn timeline() -> Timeline {
        let completion = |group, number: u64, ms: u64| StepCompletion {
            at: UnixMicros(ms * 1_000),
            process: group as usize,
            group,
            step: number,
        };
        let before = (0..=100).map(|step| completion(1, step, 100 * step));
        let after = (101..=191).map(|step| completion(2, step, 100 * step + 900));
        Timeline::from_completions(&before.chain(after).collect::<Vec<_>>())
    }

    fn at(seconds: u64) -> UnixMicros {
        UnixMicros(seconds * 1_000_000)
    }

    fn round() -> Round {
        Round {
            undisturbed: at(0)..at(10),
            disturbed: at(10)..at(20),
            killed: vec![Kill {
                at: at(10),
                start_cpu_seconds: Some(1.0),
            }],
        }
    }

    #[test]
    fn goodput_is_relative_to_the_baseline_and_contention_is_separate() {
        let results = GoodputResults::from_rounds(&timeline(), &[round()], &(at(0)..at(10)), 2);
        let assert_close =
            |actual: f64, expected: f64| assert!((actual - expected).abs() < 1e-9, "{actual}");
        assert_close(results.undisturbed_rate[0], 10.0 * f64::from(BATCH));
        assert_close(results.goodput[0], 0.91);
        assert_close(results.contention, 0.05);
        assert_eq!(results.recovery_seconds.len(), 1);
        assert_close(results.recovery_seconds[0], 0.9);
        let text = table(&results);
        for part in ["91.0 %", "5.0 %", "95.8 %", "900 ms", "1 kill in 10 s"] {
            assert!(text.contains(part), "{part}:\n{text}");
        }
    }

    #[test]
    fn kill_count_is_at_least_one() {
        assert_eq!(kill_count(5.0, 15), 20);
        assert_eq!(kill_count(0.01, 15), 1);
    }
}
