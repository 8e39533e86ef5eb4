//! `convoy bench watchers`: what it costs a job that many look at it.
//!
//! A job trains all the time. In one turn of each round nobody looks; in the other many listen for events and for each change of the job,
//! and others ask for everything again and again, at a rate that does not depend on the answers.

mod audience;

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use convoy_output::print_line;
use convoy_process::Spawner;
use serde::Serialize;
use serde_json::json;
use tokio::time::sleep;

use super::arguments::WatchersArguments;
use super::elastic::{ElasticJob, Size, write_dataset};
use super::report::{Report, headed};
use crate::certificates::Security;
use crate::hosts::Hosts;
use crate::statistics::{Interval, Spread, quantile, rotation};
use crate::steps::{Watched, until_whole};
use crate::timeline::{Timeline, UnixMicros};
use crate::workplace::{Folder, now};
use audience::{Audience, Heard};

/// Steps before anything is measured.
const STEADY_STEPS: usize = 30;
/// Nothing takes so long that works.
const LIMIT: Duration = Duration::from_secs(120);
/// Streams open and connections are made before a turn counts.
const SETTLE: Duration = Duration::from_millis(500);

/// One turn.
#[derive(Clone, Debug, Serialize)]
struct Turn {
    step_seconds: Vec<f64>,
    /// Of the coordinator, in processors.
    coordinator_cores: f64,
    heard: Heard,
}

/// Measures, prints and writes it.
pub(super) async fn run(arguments: &WatchersArguments, spawner: &Spawner) -> anyhow::Result<()> {
    let rounds = arguments.rounds.get();
    let report = Report::without_python(rounds, &arguments.file)?;
    let folder = Folder::create(&arguments.data_dir, "bench-watchers")?;
    let dataset = write_dataset(folder.path())?;
    let size = Size {
        security: Security::Plaintext,
        coordinators: 1,
        workers: arguments.workers,
    };
    let mut job = ElasticJob::start(spawner, &Hosts::here(), folder.path(), &dataset, size).await?;
    let members = arguments.workers as usize;
    until_whole(&mut job, spawner, (members, STEADY_STEPS), LIMIT).await?;
    let mut turns: [Vec<Turn>; 2] = [Vec::new(), Vec::new()];
    for round in 0..rounds as usize {
        for kind in rotation(2, round) {
            let is_watched = kind == 1;
            turns[kind].push(turn(&mut job, arguments, is_watched).await?);
            job.tend(spawner).await?;
        }
    }
    let [alone, watched] = &turns;
    let median = |turn: &Turn| Spread::of(&turn.step_seconds).map_or(0.0, |steps| steps.median);
    let medians = |turns: &[Turn]| turns.iter().map(median).collect::<Vec<f64>>();
    let slower = Interval::of_ratios(&medians(watched), &medians(alone));
    let slower = slower.context("no step was measured")?;
    print_line(table(alone, watched, slower));
    report.write(json!({
        "benchmark": "watchers",
        "workers": arguments.workers,
        "streams": arguments.streams,
        "requests_per_second": arguments.requests_per_second,
        "alone": alone,
        "watched": watched,
    }))
}

async fn turn(
    job: &mut ElasticJob,
    arguments: &WatchersArguments,
    is_watched: bool,
) -> anyhow::Result<Turn> {
    let view = job.view().await?;
    let (address, coordinator) = job.coordinators.leading_member().await?;
    let audience = match is_watched {
        true => Some(Audience::gather(address, &view.job_id, arguments)),
        false => None,
    };
    sleep(SETTLE).await;
    let (began, start, used) = (Instant::now(), now(), coordinator.usage()?.cpu_seconds);
    if let Some(audience) = &audience {
        audience.begin();
    }
    sleep(Duration::from_secs(arguments.turn_s.into())).await;
    let seconds = began.elapsed().as_secs_f64();
    let used = coordinator.usage()?.cpu_seconds - used;
    let heard = audience.map_or_else(Heard::default, |audience| audience.leave(seconds));
    Ok(Turn {
        step_seconds: steps(job, &(start..now()))?,
        coordinator_cores: used / seconds,
        heard,
    })
}

fn steps(job: &mut ElasticJob, span: &Range<UnixMicros>) -> anyhow::Result<Vec<f64>> {
    let steps = Timeline::of(job.steps().look()?).intervals(span);
    ensure!(!steps.is_empty(), "no step was completed in a whole turn");
    Ok(steps)
}

fn table(alone: &[Turn], watched: &[Turn], slower: Interval) -> String {
    let all = |turns: &[Turn], of: fn(&Turn) -> Vec<f64>| {
        let mut values: Vec<f64> = turns.iter().flat_map(of).collect();
        values.sort_by(f64::total_cmp);
        values
    };
    let ms = |turns, of, share| format!("{:.2} ms", quantile(&all(turns, of), share) * 1e3);
    let mean = |turns: &[Turn], of: fn(&Turn) -> f64| {
        turns.iter().map(of).sum::<f64>() / turns.len().max(1) as f64
    };
    let step = |turn: &Turn| turn.step_seconds.clone();
    let latency = |turn: &Turn| turn.heard.latency_seconds.clone();
    let cores = |turn: &Turn| turn.coordinator_cores;
    let mut table = headed(&["", "nobody looks", "watched"]);
    let rows = [
        ("a step, p50", ms(alone, step, 0.5), ms(watched, step, 0.5)),
        (
            "a step, p99",
            ms(alone, step, 0.99),
            ms(watched, step, 0.99),
        ),
        (
            "processors of the coordinator",
            format!("{:.2}", mean(alone, cores)),
            format!("{:.2}", mean(watched, cores)),
        ),
        (
            "answers a second",
            "-".to_owned(),
            format!("{:.0}", mean(watched, |turn| turn.heard.answers_per_second)),
        ),
        ("an answer, p50", "-".to_owned(), ms(watched, latency, 0.5)),
        ("an answer, p99", "-".to_owned(), ms(watched, latency, 0.99)),
        (
            "messages of streams a second",
            "-".to_owned(),
            format!(
                "{:.0}",
                mean(watched, |turn| turn.heard.messages_per_second)
            ),
        ),
        (
            "requests and streams that failed",
            "-".to_owned(),
            format!("{:.0}", mean(watched, |turn| turn.heard.failures as f64)),
        ),
    ];
    for (what, alone, watched) in rows {
        table.add_row([what, &alone, &watched]);
    }
    let Interval { low, median, high } = slower;
    format!("{table}\nwatched steps take {median:.3} [{low:.3} - {high:.3}] of the time (aim 1.01)")
}
