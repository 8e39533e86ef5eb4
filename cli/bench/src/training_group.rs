//! Lets benchmarks wait for the training steps of running workers, whether they belong to Convoy,
//! torchrun or torchft.

use std::time::{Duration, Instant};

use anyhow::bail;
use tokio::time::sleep;

use crate::timeline::Timeline;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Checking the processes and the job costs more than a poll, so it runs less often.
const POLLS_PER_SUPERVISION: u32 = 20;

/// Running workers whose steps are observed.
pub(crate) trait TrainingGroup {
    /// Reads all steps so far.
    fn timeline(&mut self) -> anyhow::Result<Timeline>;

    /// Checks the group's processes; fails if a required one is not running.
    async fn supervise(&mut self) -> anyhow::Result<()>;
}

/// Polls the steps until `condition` returns a value. `goal` is named in the timeout error.
pub(crate) async fn wait_until<T>(
    group: &mut impl TrainingGroup,
    goal: &str,
    timeout: Duration,
    mut condition: impl FnMut(&Timeline) -> Option<T>,
) -> anyhow::Result<T> {
    let deadline = Instant::now() + timeout;
    let mut polls = 0_u32;
    loop {
        let timeline = group.timeline()?;
        if let Some(value) = condition(&timeline) {
            return Ok(value);
        }
        polls += 1;
        if polls.is_multiple_of(POLLS_PER_SUPERVISION) {
            group.supervise().await?;
        }
        if Instant::now() >= deadline {
            bail!("timed out after {timeout:?} waiting for {goal}");
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the newest group has `members` members and has completed `steps` steps.
pub(crate) async fn wait_for_full_group(
    group: &mut impl TrainingGroup,
    members: usize,
    steps: usize,
    timeout: Duration,
) -> anyhow::Result<()> {
    wait_until(
        group,
        "all workers to train together",
        timeout,
        |timeline| {
            let (last, step_count) = timeline.newest_group()?;
            (last.members == members && step_count >= steps).then_some(())
        },
    )
    .await
}
