//! Waits at the end of `convoy run` for worker processes that briefly outlive their agent.

use std::collections::BTreeSet;
use std::time::Duration;

use convoy_proto::v1;
use tokio::time::{Instant, sleep};

/// A generous limit: the kernel kills the workers within milliseconds of the agent's exit.
const TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Waits until no worker of the job is running. Usually the agent has reaped them already; if it
/// was killed, the kernel kills them and another process reaps them.
pub(crate) async fn wait_for_workers_to_exit(view: &v1::JobView) {
    let mut pids: BTreeSet<u32> = view
        .workers
        .iter()
        .map(|worker| worker.pid)
        .filter(|pid| *pid > 0)
        .collect();
    let deadline = Instant::now() + TIMEOUT;
    while Instant::now() < deadline {
        pids.retain(|pid| is_running(*pid));
        if pids.is_empty() {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Whether the process exists and is not a zombie. Its state follows the parenthesized name
/// (proc(5)).
fn is_running(pid: u32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let state = stat
        .rsplit_once(") ")
        .and_then(|(_, rest)| rest.chars().next());
    state.is_some_and(|state| !matches!(state, 'Z' | 'X'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_runs_and_pid_zero_does_not() {
        assert!(is_running(std::process::id()));
        assert!(!is_running(0));
    }
}
