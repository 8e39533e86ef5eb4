//! Commits a `job-waits-long` event for webhooks when a job has been unable to train for too long,
//! once per wait.
//!
//! Followers time the waits too, so a change of leader delays no event. A coordinator that restarts
//! times them from zero again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use convoy_common::ids::JobId;
use convoy_state_machine::Command;
use tokio::time::{Instant, sleep};

use crate::config::ms;
use crate::event_source::EventSource;
use crate::leader::StateRead;

const POLL_PERIOD: Duration = Duration::from_secs(1);

pub(super) async fn report(threshold: Duration, source: EventSource) {
    let mut waiting_since = BTreeMap::new();
    loop {
        // Failures can be ignored: whatever wasn't committed is still due at the next poll.
        poll(threshold, &source, &mut waiting_since).await;
        sleep(POLL_PERIOD).await;
    }
}

async fn poll(
    threshold: Duration,
    source: &EventSource,
    waiting_since: &mut BTreeMap<JobId, Instant>,
) -> Option<()> {
    let state = |reply| StateRead::State { reply };
    let (cluster, now) = (source.stale_read(state).await?, Instant::now());
    // A job that is still waiting keeps its start time, and all others are dropped.
    let since = |job: &JobId| (job.clone(), *waiting_since.get(job).unwrap_or(&now));
    *waiting_since = cluster.waiting_jobs().map(|job| since(&job.id)).collect();
    if !source.directory.is_leader() {
        return None;
    }
    // Read the state again as the leader: just after an election, the local copy may lag behind the
    // log.
    let cluster = source.leader_state().await?;
    let waiting: BTreeSet<&JobId> = cluster.waiting_jobs().map(|job| &job.id).collect();
    let reported: BTreeSet<&JobId> = cluster.long_waits().collect();
    // These jobs no longer wait. Ending their waits lets a later one be reported again.
    for &job in reported.difference(&waiting) {
        let job = job.clone();
        source.commit(Command::EndLongWait { job }).await?;
    }
    for &job in waiting.difference(&reported) {
        let waited = waiting_since.get(job).map(Instant::elapsed);
        if let Some(waited) = waited.filter(|waited| *waited >= threshold) {
            record(source, job, waited).await?;
        }
    }
    Some(())
}

async fn record(source: &EventSource, job: &JobId, waited: Duration) -> Option<()> {
    let describe = |reply| StateRead::Describe {
        job: job.clone(),
        reply,
    };
    let command = Command::RecordLongWait {
        job: job.clone(),
        waited_ms: ms(waited),
        reason: source.stale_read(describe).await?.view.reason.clone(),
    };
    source.commit(command).await
}
