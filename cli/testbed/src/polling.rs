//! Waits for conditions that have no event to wait on.

use std::time::{Duration, Instant};

use anyhow::bail;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Polls `condition` until it returns a value. `goal` is named in the timeout error.
pub async fn eventually<T>(
    goal: &str,
    timeout: Duration,
    mut condition: impl AsyncFnMut() -> anyhow::Result<Option<T>>,
) -> anyhow::Result<T> {
    let deadline = Instant::now() + timeout;
    loop {
        if let Some(value) = condition().await? {
            return Ok(value);
        }
        if Instant::now() >= deadline {
            bail!("timed out after {timeout:?} waiting for {goal}");
        }
        sleep(POLL_INTERVAL).await;
    }
}
