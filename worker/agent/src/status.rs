//! The agent's status, for Prometheus and health checks.
//!
//! The main loop publishes its state to [`SharedStatus`], and `endpoint` serves requests from that
//! copy alone, so a request can never block the agent.

mod endpoint;
mod metrics;

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use convoy_common::exit::ExitCause;
use convoy_session::agent::ExitReport;

use crate::load::{NodeLoad, SAMPLE_PERIOD};
use crate::node_health::WithheldSlots;
use crate::sync::locked;

pub(crate) use endpoint::Endpoint;

/// The main loop runs at least once per [`SAMPLE_PERIOD`], so it has stalled if it is silent for
/// this long.
const STALL_TIMEOUT: Duration = SAMPLE_PERIOD.saturating_mul(5);

/// The agent's state as of the main loop's latest update.
#[derive(Clone, Debug)]
pub(crate) struct AgentStatus {
    pub(crate) node: String,
    pub(crate) slots: u32,
    pub(crate) updated_at: Instant,
    /// Why there is no session with a coordinator; none while there is one.
    pub(crate) session_error: Option<String>,
    /// Set while the agent is shutting down.
    pub(crate) shutdown_reason: Option<String>,
    /// Slots that can't be used now, if there are any.
    pub(crate) withheld: Option<WithheldSlots>,
    pub(crate) sessions_lost: u64,
    pub(crate) workers_started: u64,
    /// Workers that exited cleanly.
    pub(crate) workers_completed: u64,
    /// All other exits, including failures to start.
    pub(crate) workers_failed: u64,
    /// The node's resource usage. `None` until the first measurement.
    pub(crate) load: Option<NodeLoad>,
}

impl AgentStatus {
    pub(crate) fn new(node: String, slots: u32) -> Self {
        Self {
            node,
            slots,
            updated_at: Instant::now(),
            session_error: Some("the agent has not connected yet".to_owned()),
            shutdown_reason: None,
            withheld: None,
            sessions_lost: 0,
            workers_started: 0,
            workers_completed: 0,
            workers_failed: 0,
            load: None,
        }
    }

    pub(crate) fn record_session_loss(&mut self, reason: String) {
        self.session_error = Some(reason);
        self.sessions_lost += 1;
    }

    /// Counts a worker that exited or failed to start.
    pub(crate) fn record_exit(&mut self, exit_report: &ExitReport) {
        if exit_report.cause == ExitCause::Completed {
            self.workers_completed += 1;
        } else {
            self.workers_failed += 1;
        }
    }

    /// The liveness check. If it fails, the agent should be restarted.
    fn check_alive(&self, now: Instant) -> Result<(), String> {
        let elapsed = now.saturating_duration_since(self.updated_at);
        if elapsed < STALL_TIMEOUT {
            return Ok(());
        }
        Err(format!("the agent has stalled for {} s", elapsed.as_secs()))
    }

    /// The readiness check: whether workers may be placed here. A failure may be temporary.
    fn check_ready(&self, now: Instant) -> Result<(), String> {
        self.check_alive(now)?;
        if let Some(reason) = &self.shutdown_reason {
            return Err(format!("the agent is shutting down: {reason}"));
        }
        if let Some(reason) = &self.session_error {
            return Err(format!("no session with a coordinator: {reason}"));
        }
        match &self.withheld {
            Some(withheld) if withheld.slots >= self.slots => {
                Err(format!("no worker can start: {}", withheld.reason))
            }
            Some(_) | None => Ok(()),
        }
    }
}

/// The agent's latest status, shared with its HTTP endpoint.
#[derive(Clone, Debug)]
pub(crate) struct SharedStatus(Arc<Mutex<AgentStatus>>);

impl SharedStatus {
    pub(crate) fn new(status: AgentStatus) -> Self {
        Self(Arc::new(Mutex::new(status)))
    }

    /// Applies `change` and records that the main loop is alive.
    pub(crate) fn update(&self, change: impl FnOnce(&mut AgentStatus)) {
        let mut status = locked(&self.0);
        status.updated_at = Instant::now();
        change(&mut status);
    }

    fn snapshot(&self) -> AgentStatus {
        locked(&self.0).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agent_is_ready_with_a_session_and_usable_slots_until_shutdown() {
        let mut status = AgentStatus::new("n7".to_owned(), 2);
        let now = status.updated_at;
        let readiness_error = |status: &AgentStatus| status.check_ready(now).unwrap_err();
        assert_eq!(
            readiness_error(&status),
            "no session with a coordinator: the agent has not connected yet"
        );
        status.session_error = None;
        assert_eq!(status.check_ready(now), Ok(()));
        let reason = "there is no libtorch".to_owned();
        status.withheld = Some(WithheldSlots { slots: 2, reason });
        assert_eq!(
            readiness_error(&status),
            "no worker can start: there is no libtorch"
        );
        status.shutdown_reason = Some("it received SIGTERM".to_owned());
        assert_eq!(
            readiness_error(&status),
            "the agent is shutting down: it received SIGTERM"
        );
        assert_eq!(status.check_alive(now), Ok(()));
    }

    #[test]
    fn agent_with_a_stalled_loop_is_not_alive() {
        let status = AgentStatus::new("n7".to_owned(), 2);
        let soon = status.updated_at + SAMPLE_PERIOD;
        assert_eq!(status.check_alive(soon), Ok(()));
        let reason = status.check_alive(soon + STALL_TIMEOUT).unwrap_err();
        assert_eq!(reason, "the agent has stalled for 12 s");
        assert_eq!(status.check_ready(soon + STALL_TIMEOUT), Err(reason));
    }
}
