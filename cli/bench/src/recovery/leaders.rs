//! Kills the leading coordinator while a job trains, and compares step times before and after. A
//! failover should not affect the job.

use std::time::Duration;

use anyhow::ensure;
use convoy_output::eprint_line;
use convoy_testbed::certificates::Security;
use convoy_testbed::polling::eventually;
use convoy_testbed::statistics::sorted;
use convoy_testbed::timeline::UnixMicros;
use serde::Serialize;
use tokio::time::sleep;

use super::RecoveryBench;
use super::turn::warm_up;
use crate::elastic_job::ElasticJob;
use crate::timeline::Timeline;
use crate::training_group::TrainingGroup;

/// Length of the compared windows before and after each kill.
const WINDOW_S: f64 = 5.0;
const WINDOW: Duration = Duration::from_secs(WINDOW_S as u64);
/// A pause that keeps the startup of a coordinator, which slows the workers, out of both windows.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// How long a worker's progress report may take to appear in the job's status.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Serialize)]
pub(super) struct FailoverResults {
    pub(super) kills: u32,
    /// Intervals between steps, sorted.
    pub(super) before_seconds: Vec<f64>,
    pub(super) after_seconds: Vec<f64>,
    /// How often workers reported waiting for a coordinator.
    pub(super) coordinator_waits: u64,
}

pub(super) async fn measure(
    bench: &RecoveryBench<'_>,
    kills: u32,
) -> anyhow::Result<FailoverResults> {
    let folder = bench.create_folder("leaders")?;
    let mut job = bench.start_convoy(&folder, Security::Plaintext).await?;
    warm_up(&mut job).await?;
    let mut kill_times = Vec::new();
    for number in 1..=kills {
        sleep(SETTLE_TIME + WINDOW).await;
        let leader = job.coordinators.leader().await?;
        kill_times.push(UnixMicros::now());
        job.coordinators.members.kill(leader)?;
        sleep(WINDOW).await;
        job.coordinators.restart(leader).await?;
        eprint_line(format_args!("leader kill {number} of {kills} done"));
    }
    let coordinator_waits = fetch_coordinator_waits(&job).await?;
    let timeline = job.timeline()?;
    let generation = timeline.newest_group().map(|(last, _)| last.group);
    ensure!(
        timeline.shrink_count() == 0,
        "the job unexpectedly lost a worker when the lead coordinator was killed (newest \
         generation: {generation:?})"
    );
    let (before, after) = step_times_around(&timeline, &kill_times);
    Ok(FailoverResults {
        kills,
        before_seconds: before,
        after_seconds: after,
        coordinator_waits,
    })
}

/// Returns the sorted step intervals in the windows (before, after) the kills.
fn step_times_around(timeline: &Timeline, kills: &[UnixMicros]) -> (Vec<f64>, Vec<f64>) {
    let (mut before, mut after) = (Vec::new(), Vec::new());
    for kill in kills {
        before.extend(timeline.intervals(&(kill.add_seconds(-WINDOW_S)..*kill)));
        after.extend(timeline.intervals(&(*kill..kill.add_seconds(WINDOW_S))));
    }
    (sorted(before), sorted(after))
}

async fn fetch_coordinator_waits(job: &ElasticJob) -> anyhow::Result<u64> {
    eventually("the workers' progress", PROGRESS_TIMEOUT, async || {
        let progress = job.view().await?.progress;
        Ok(progress.map(|progress| progress.coordinator_waits))
    })
    .await
}
