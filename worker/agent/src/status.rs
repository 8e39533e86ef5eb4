//! What the agent tells of itself to whoever looks: Prometheus, and checks of its health.
//!
//! The agent's loop writes down what it sees ([`Board`]); `endpoint` answers requests from that alone, in the words of `metrics` and
//! of this file. So nobody who asks can hold the agent up.

mod endpoint;
mod metrics;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use convoy_common::exit::ExitCause;
use convoy_session::agent::ExitReport;

use crate::fitness::Withheld;
use crate::load::{LOOK_PERIOD, NodeLoad};

pub(crate) use endpoint::Endpoint;

/// The agent looks at its load every [`LOOK_PERIOD`], whatever else happens: a loop that has not for so long stands still.
const STANDSTILL: Duration = LOOK_PERIOD.saturating_mul(5);

/// What the agent's loop sees, as of its newest turn.
#[derive(Clone, Debug)]
pub(crate) struct Seen {
    pub(crate) node: String,
    pub(crate) slots: u32,
    /// When the loop last had a turn.
    pub(crate) turn: Instant,
    /// Why there is no session with a coordinator; none while there is one.
    pub(crate) no_session: Option<String>,
    /// Why the agent is about to go, if it is.
    pub(crate) leaves: Option<String>,
    /// Slots that can't be used now, if there are any.
    pub(crate) withheld: Option<Withheld>,
    pub(crate) sessions_lost: u64,
    pub(crate) workers_started: u64,
    /// In order.
    pub(crate) workers_ended: u64,
    /// In any other way, among them those that could not be started.
    pub(crate) workers_failed: u64,
    /// None until it was measured.
    pub(crate) load: Option<NodeLoad>,
}

impl Seen {
    /// By an agent that has just started.
    pub(crate) fn new(node: String, slots: u32) -> Self {
        Self {
            node,
            slots,
            turn: Instant::now(),
            no_session: Some("none was opened yet".to_owned()),
            leaves: None,
            withheld: None,
            sessions_lost: 0,
            workers_started: 0,
            workers_ended: 0,
            workers_failed: 0,
            load: None,
        }
    }

    pub(crate) fn session_lost(&mut self, reason: String) {
        self.no_session = Some(reason);
        self.sessions_lost += 1;
    }

    /// A process ended, or could not be started.
    pub(crate) fn worker_ended(&mut self, obituary: &ExitReport) {
        match obituary.cause == ExitCause::Completed {
            true => self.workers_ended += 1,
            false => self.workers_failed += 1,
        }
    }

    /// Whether it does its work; if not, a restart helps.
    fn is_alive(&self, now: Instant) -> Result<(), String> {
        let since = now.saturating_duration_since(self.turn);
        if since < STANDSTILL {
            return Ok(());
        }
        Err(format!(
            "the agent has stood still for {} s",
            since.as_secs()
        ))
    }

    /// Whether workers may be placed here; if not, that may change by itself.
    fn is_ready(&self, now: Instant) -> Result<(), String> {
        self.is_alive(now)?;
        if let Some(reason) = &self.leaves {
            return Err(format!("the agent leaves: {reason}"));
        }
        if let Some(reason) = &self.no_session {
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

/// Where the agent's loop writes down what it sees. Clones are the same.
#[derive(Clone, Debug)]
pub(crate) struct Board(Arc<Mutex<Seen>>);

impl Board {
    pub(crate) fn new(seen: Seen) -> Self {
        Self(Arc::new(Mutex::new(seen)))
    }

    /// The loop has a turn, and sees something new.
    pub(crate) fn note(&self, change: impl FnOnce(&mut Seen)) {
        let mut seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        seen.turn = Instant::now();
        change(&mut seen);
    }

    fn seen(&self) -> Seen {
        let seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        seen.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agent_is_ready_while_it_has_a_session_and_stays() {
        let mut seen = Seen::new("n7".to_owned(), 2);
        let now = seen.turn;
        let why = |seen: &Seen| seen.is_ready(now).unwrap_err();
        assert_eq!(
            why(&seen),
            "no session with a coordinator: none was opened yet"
        );
        seen.no_session = None;
        assert_eq!(seen.is_ready(now), Ok(()));
        let reason = "there is no libtorch".to_owned();
        seen.withheld = Some(Withheld { slots: 2, reason });
        assert_eq!(why(&seen), "no worker can start: there is no libtorch");
        seen.leaves = Some("it received SIGTERM".to_owned());
        assert_eq!(why(&seen), "the agent leaves: it received SIGTERM");
        assert_eq!(seen.is_alive(now), Ok(()));
    }

    #[test]
    fn agent_whose_loop_has_no_turns_is_not_alive() {
        let seen = Seen::new("n7".to_owned(), 2);
        let soon = seen.turn + LOOK_PERIOD;
        assert_eq!(seen.is_alive(soon), Ok(()));
        let why = seen.is_alive(soon + STANDSTILL).unwrap_err();
        assert_eq!(why, "the agent has stood still for 12 s");
        assert_eq!(seen.is_ready(soon + STANDSTILL), Err(why));
    }
}
