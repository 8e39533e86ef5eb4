//! Kills the leading coordinator while a job of ours trains, which should be nothing to the job.

use std::time::Duration;

use anyhow::{Context, ensure};
use convoy_output::eprint_line;
use serde::Serialize;
use tokio::time::sleep;

use super::super::elastic::{ElasticJob, Size};
use super::turn::{STEADY_STEPS, Stage};
use super::{COORDINATORS, MEMBERS};
use crate::certificates::Security;
use crate::statistics::{Spread, quantile};
use crate::steps::{Watched, until_whole};
use crate::timeline::{Timeline, UnixMicros};
use crate::workplace::{eventually, now};

/// Steps so long after a kill are compared with those so long before it.
const WINDOW_S: f64 = 5.0;
const WINDOW: Duration = Duration::from_secs(5);
/// A coordinator that starts takes time from the workers: its start lies in neither window.
const SETTLE: Duration = Duration::from_secs(2);
const START_LIMIT: Duration = Duration::from_secs(120);
/// From the last word of a worker to what the coordinators say of it.
const REPORTS: Duration = Duration::from_secs(5);

/// What came of the kills.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Figures {
    pub(super) kills: u32,
    /// From each step to the next, ascending.
    pub(super) before_seconds: Vec<f64>,
    pub(super) after_seconds: Vec<f64>,
    /// How often workers waited for a coordinator, as they say.
    pub(super) coordinator_waits: u64,
}

/// The middle and the 99th percentile, in seconds.
pub(super) fn middle_and_p99(sorted: &[f64]) -> (f64, f64) {
    let median = Spread::of(sorted).map_or(0.0, |spread| spread.median);
    (median, quantile(sorted, 0.99))
}

pub(super) async fn measure(stage: Stage<'_>, kills: u32) -> anyhow::Result<Figures> {
    let folder = stage.folder;
    std::fs::create_dir_all(folder).with_context(|| format!("can't make {}", folder.display()))?;
    let size = Size {
        security: Security::Plaintext,
        coordinators: COORDINATORS,
        workers: MEMBERS as u32,
    };
    let job = ElasticJob::start(stage.spawner, stage.hosts, folder, stage.dataset, size);
    let mut job = job.await?;
    until_whole(
        &mut job,
        stage.spawner,
        (MEMBERS, STEADY_STEPS),
        START_LIMIT,
    )
    .await?;
    let mut times = Vec::new();
    for number in 1..=kills {
        sleep(SETTLE + WINDOW).await;
        let leader = job.coordinators.leader().await?;
        times.push(now());
        job.coordinators.kill(leader)?;
        sleep(WINDOW).await;
        job.coordinators.restart(stage.spawner, leader).await?;
        eprint_line(format_args!("{number} of {kills} leaders killed"));
    }
    let coordinator_waits = waits(&job).await?;
    let timeline = Timeline::of(job.steps().look()?);
    let groups = timeline.newest().map(|(last, _)| last.group);
    ensure!(
        timeline.shrinks() == 0,
        "a worker was lost with the leader: generation {groups:?} is the newest"
    );
    let (before, after) = windows(&timeline, &times);
    Ok(Figures {
        kills,
        before_seconds: before,
        after_seconds: after,
        coordinator_waits,
    })
}

/// Steps before all the kills, and after them.
fn windows(timeline: &Timeline, kills: &[UnixMicros]) -> (Vec<f64>, Vec<f64>) {
    let (mut before, mut after) = (Vec::new(), Vec::new());
    for kill in kills {
        before.extend(timeline.intervals(&(kill.plus(-WINDOW_S)..*kill)));
        after.extend(timeline.intervals(&(*kill..kill.plus(WINDOW_S))));
    }
    for seconds in [&mut before, &mut after] {
        seconds.sort_by(f64::total_cmp);
    }
    (before, after)
}

async fn waits(job: &ElasticJob) -> anyhow::Result<u64> {
    eventually("the workers' progress", REPORTS, async || {
        let progress = job.view().await?.progress;
        Ok(progress.map(|progress| progress.coordinator_waits))
    })
    .await
}
