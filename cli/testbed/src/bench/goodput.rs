//! `convoy bench goodput`: how much of the undisturbed rate is left when one worker after another is killed.
//!
//! In each round nobody is killed for a while, and then one worker after the other; after the last round nobody is once more.
//! The rate to compare with is that of the times before and after, because machines that are shared change theirs.
//! A process that starts in the place of a killed one takes processor time from those who train, where cores are as few as
//! workers; that is no loss of the training's own, and shown apart.

use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use comfy_table::Table;
use comfy_table::presets::UTF8_FULL_CONDENSED;
use convoy_cli::formatting::count;
use convoy_output::{eprint_line, print_line};
use convoy_process::{Signal, Spawner, signal_process};
use serde::Serialize;
use serde_json::json;
use tokio::time::sleep;

use super::arguments::GoodputArguments;
use super::elastic::{BATCH, DATA_SHARDS, ElasticJob, Size, write_dataset};
use super::report::Report;
use crate::certificates::Security;
use crate::hosts::Hosts;
use crate::processes::usage;
use crate::small_job::Dataset;
use crate::statistics::{Spread, quantile};
use crate::steps::{Watched, until, until_whole};
use crate::timeline::{Timeline, UnixMicros};
use crate::workplace::{Folder, now};

const WORKERS: usize = 4;
const COORDINATORS: usize = 3;
/// Steps of all workers before anything is measured.
const STEADY_STEPS: usize = 15;
/// Nothing takes so long that works.
const LIMIT: Duration = Duration::from_secs(120);
/// A round's undisturbed part is as long as so many kills take.
const UNDISTURBED_KILLS: u32 = 2;

/// One worker that was killed.
#[derive(Clone, Copy, Debug, Serialize)]
struct Killed {
    at: UnixMicros,
    /// Of processor time that the one in its place had used when it took part; absent if it did not before the next kill.
    start_cpu_seconds: Option<f64>,
}

/// What was done when.
#[derive(Clone, Debug)]
struct Round {
    before: Range<UnixMicros>,
    disturbed: Range<UnixMicros>,
    killed: Vec<Killed>,
}

/// What came of it.
#[derive(Clone, Debug, PartialEq, Serialize)]
struct Figures {
    cores: usize,
    disturbed_seconds: f64,
    kills: usize,
    /// Samples in a second, before and after each round: one more than there are rounds.
    undisturbed_rate: Vec<f64>,
    /// Samples of the final history in a second, of each round.
    disturbed_rate: Vec<f64>,
    /// Of each round, over the mean of the undisturbed rates around it.
    goodput: Vec<f64>,
    /// Of all processor time while workers were killed, what starting processes took.
    contention: f64,
    /// From each kill to the next step, less a step in the middle with as many workers, ascending.
    recovery_seconds: Vec<f64>,
}

/// Measures, prints and writes it.
pub(super) async fn run(arguments: &GoodputArguments, spawner: &Spawner) -> anyhow::Result<()> {
    let rounds = arguments.rounds.get();
    let report = Report::without_python(rounds, &arguments.file)?;
    let folder = Folder::create(&arguments.data_dir, "bench-goodput")?;
    let dataset = write_dataset(folder.path())?;
    let every = Duration::from_secs(u64::from(arguments.every_s));
    let kills = kills(arguments.minutes, arguments.every_s);
    let mut job = start(spawner, folder.path(), &dataset).await?;
    let (mut done, mut measured) = (0, Vec::new());
    for round in 0..rounds {
        let until = (u64::from(kills) * (u64::from(round) + 1)).div_ceil(u64::from(rounds)) as u32;
        measured.push(measure(&mut job, spawner, done..until, every).await?);
        done = until;
        eprint_line(format_args!(
            "{done} of {}",
            count(u64::from(kills), "kill")
        ));
    }
    let after = undisturbed(&mut job, spawner, every).await?;
    let timeline = Timeline::of(job.steps().look()?);
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let figures = Figures::of(&timeline, &measured, &after, cores);
    print_line(table(&figures));
    report.write(json!({
        "benchmark": "goodput",
        "workers": WORKERS,
        "coordinators": COORDINATORS,
        "batch": BATCH,
        "data_shards": DATA_SHARDS,
        "every_s": arguments.every_s,
        "figures": figures,
    }))
}

/// One at least.
fn kills(minutes: f64, every_s: u32) -> u32 {
    ((minutes * 60.0 / f64::from(every_s)) as u32).max(1)
}

async fn start(spawner: &Spawner, folder: &Path, dataset: &Dataset) -> anyhow::Result<ElasticJob> {
    let size = Size {
        security: Security::Plaintext,
        coordinators: COORDINATORS,
        workers: WORKERS as u32,
    };
    ElasticJob::start(spawner, &Hosts::here(), folder, dataset, size).await
}

/// One round: undisturbed, then with kills of these numbers.
async fn measure(
    job: &mut ElasticJob,
    spawner: &Spawner,
    kills: Range<u32>,
    every: Duration,
) -> anyhow::Result<Round> {
    let before = undisturbed(job, spawner, every).await?;
    let mut killed = Vec::new();
    let start = now();
    for number in kills {
        killed.push(kill(job, spawner, number as usize % WORKERS, every).await?);
    }
    Ok(Round {
        before,
        disturbed: start..now(),
        killed,
    })
}

/// A while in which all train and nobody is killed.
async fn undisturbed(
    job: &mut ElasticJob,
    spawner: &Spawner,
    every: Duration,
) -> anyhow::Result<Range<UnixMicros>> {
    until_whole(job, spawner, (WORKERS, STEADY_STEPS), LIMIT).await?;
    let start = now();
    sleep(every * UNDISTURBED_KILLS).await;
    Ok(start..now())
}

/// Kills one, looks what the next process costs until it takes part, and waits for the time of the next kill.
async fn kill(
    job: &mut ElasticJob,
    spawner: &Spawner,
    place: usize,
    every: Duration,
) -> anyhow::Result<Killed> {
    let process = job.worker(place).await?;
    let (began, at) = (Instant::now(), now());
    signal_process(process, Signal::KILL)?;
    let left = || every.saturating_sub(began.elapsed());
    let what = ("a worker in the place of one that was killed", left());
    let back = until(job, spawner, what, |timeline| {
        let (last, _) = timeline.newest()?;
        (last.at > at && last.members == WORKERS && timeline.recovery(at).is_some()).then_some(())
    });
    let is_back = back.await.is_ok();
    job.tend(spawner).await?;
    let start_cpu_seconds = match is_back {
        true => Some(usage(job.worker(place).await?)?.cpu_seconds),
        false => None,
    };
    sleep(left()).await;
    Ok(Killed {
        at,
        start_cpu_seconds,
    })
}

impl Figures {
    fn of(timeline: &Timeline, rounds: &[Round], after: &Range<UnixMicros>, cores: usize) -> Self {
        let rate = |span: &Range<UnixMicros>| timeline.rate(span).unwrap_or(0.0) * f64::from(BATCH);
        let before = rounds.iter().map(|round| &round.before);
        let undisturbed: Vec<f64> = before.chain([after]).map(rate).collect();
        let disturbed: Vec<f64> = rounds.iter().map(|round| rate(&round.disturbed)).collect();
        let around = undisturbed.windows(2);
        let around = around.map(|pair| f64::midpoint(pair[0], pair[1]));
        let goodput = disturbed.iter().zip(around);
        let seconds = rounds
            .iter()
            .map(|round| round.disturbed.end.seconds_after(round.disturbed.start));
        let disturbed_seconds: f64 = seconds.sum();
        let killed: Vec<_> = rounds.iter().flat_map(|round| &round.killed).collect();
        let starting = killed.iter().filter_map(|killed| killed.start_cpu_seconds);
        let contention = starting.sum::<f64>() / (disturbed_seconds * cores as f64);
        let mut recovery_seconds: Vec<f64> = killed
            .iter()
            .filter_map(|killed| net_recovery(timeline, killed.at))
            .collect();
        recovery_seconds.sort_by(f64::total_cmp);
        Self {
            cores,
            disturbed_seconds,
            kills: killed.len(),
            goodput: goodput.map(|(rate, around)| rate / around).collect(),
            undisturbed_rate: undisturbed,
            disturbed_rate: disturbed,
            contention,
            recovery_seconds,
        }
    }
}

fn net_recovery(timeline: &Timeline, at: UnixMicros) -> Option<f64> {
    let recovery = timeline.recovery(at)?;
    let step = Spread::of(&timeline.step_seconds(recovery.members))?;
    Some(recovery.seconds - step.median)
}

fn table(figures: &Figures) -> String {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED);
    let shown = |values: &[f64], show: fn(f64) -> String| {
        Spread::of(values).map_or_else(String::new, |Spread { median, min, max }| {
            format!("{} [{} - {}]", show(median), show(min), show(max))
        })
    };
    let percent = |share: f64| format!("{:.1} %", share * 100.0);
    let rate = |rates: &[f64]| shown(rates, |rate| format!("{rate:.0}"));
    let recovery = |share| format!("{:.0} ms", quantile(&figures.recovery_seconds, share) * 1e3);
    let without = 1.0 / (1.0 - figures.contention);
    let without: Vec<f64> = figures
        .goodput
        .iter()
        .map(|share| share * without)
        .collect();
    for (what, figure) in [
        ("undisturbed, samples/s", rate(&figures.undisturbed_rate)),
        ("with kills, samples/s", rate(&figures.disturbed_rate)),
        ("goodput", shown(&figures.goodput, percent)),
        (
            "processor time of starting processes",
            percent(figures.contention),
        ),
        ("goodput without that contention", shown(&without, percent)),
        (
            "a kill, until the next step less a step: p50",
            recovery(0.5),
        ),
        ("max", recovery(1.0)),
    ] {
        table.add_row([what, &figure]);
    }
    let kills = count(figures.kills as u64, "kill");
    let cores = count(figures.cores as u64, "core");
    let seconds = figures.disturbed_seconds;
    format!("\n{WORKERS} workers on {cores}, {kills} in {seconds:.0} s\n{table}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::timeline::Completion;

    /// A step every 100 ms for 10 s, then one is killed, nothing happens for a second, and so on until 20 s.
    fn timeline() -> Timeline {
        let completion = |group, number: u64, ms: u64| Completion {
            at: UnixMicros(ms * 1_000),
            process: group as usize,
            group,
            step: number,
        };
        let before = (0..=100).map(|step| completion(1, step, 100 * step));
        let after = (101..=191).map(|step| completion(2, step, 100 * step + 900));
        Timeline::of(&before.chain(after).collect::<Vec<_>>())
    }

    fn at(seconds: u64) -> UnixMicros {
        UnixMicros(seconds * 1_000_000)
    }

    fn round() -> Round {
        Round {
            before: at(0)..at(10),
            disturbed: at(10)..at(20),
            killed: vec![Killed {
                at: at(10),
                start_cpu_seconds: Some(1.0),
            }],
        }
    }

    #[test]
    fn goodput_is_of_the_undisturbed_rate_and_contention_is_told_apart() {
        let figures = Figures::of(&timeline(), &[round()], &(at(0)..at(10)), 2);
        let close = |found: f64, expected: f64| assert!((found - expected).abs() < 1e-9, "{found}");
        close(figures.undisturbed_rate[0], 10.0 * f64::from(BATCH));
        close(figures.goodput[0], 0.91);
        close(figures.contention, 0.05);
        assert_eq!(figures.recovery_seconds.len(), 1);
        close(figures.recovery_seconds[0], 0.9);
        let text = table(&figures);
        for part in ["91.0 %", "5.0 %", "95.8 %", "900 ms", "1 kill in 10 s"] {
            assert!(text.contains(part), "{part}:\n{text}");
        }
    }

    #[test]
    fn there_is_one_kill_at_least() {
        assert_eq!(kills(5.0, 15), 20);
        assert_eq!(kills(0.01, 15), 1);
    }
}
