//! Graceful shutdown of an agent: decides how long it waits for jobs to move off its node, and when
//! it stops commands so that their files can still be copied.

use std::ops::Add;
use std::time::Duration;

use convoy_common::command::STOP_GRACE;
use convoy_common::config::SpotCloud;

/// How long a draining agent waits without a coordinator. Long enough for a restart or an election,
/// but bounded, because no coordinator returns after the whole cluster is shut down.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Tracks whether the agent is draining, and until when it keeps serving its workers. `T` is a
/// point in time.
#[derive(Debug)]
pub struct Drain<T> {
    timeout: Duration,
    /// Set while no coordinator is reachable.
    disconnected_since: Option<T>,
    /// The drain's reason and deadline, once it has started.
    request: Option<(String, T)>,
    /// True until a coordinator releases the agent, since this node may hold the only copy of a
    /// job's state.
    is_needed: bool,
    /// Whether the node's disk goes away with its agent.
    is_ephemeral: bool,
    has_spot_notice: bool,
    /// Set once a drain of an ephemeral node has started.
    command_deadlines: Option<CommandDeadlines<T>>,
}

#[derive(Clone, Copy, Debug)]
struct CommandDeadlines<T> {
    terminate_at: T,
    kill_at: T,
}

/// How the agent must end the commands that still run on its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandStop {
    /// With SIGTERM, so that they can save.
    Terminate,
    /// With SIGKILL, because the remaining time is needed to copy their files.
    Kill,
}

impl<T: Copy + Ord + Add<Duration, Output = T>> Drain<T> {
    /// Creates the state of an agent that is neither draining nor connected.
    #[must_use]
    pub fn new(timeout: Duration, now: T) -> Self {
        Self {
            timeout,
            disconnected_since: Some(now),
            request: None,
            is_needed: true,
            is_ephemeral: false,
            has_spot_notice: false,
            command_deadlines: None,
        }
    }

    /// Sets whether the node's disk goes away with its agent.
    #[must_use]
    pub fn with_ephemeral_disk(self, is_ephemeral: bool) -> Self {
        Self {
            is_ephemeral,
            ..self
        }
    }

    /// Handles the start of a session, whose leader must release the agent anew.
    pub fn on_welcome(&mut self) {
        self.is_needed = true;
    }

    /// Records the coordinator's decision on whether the agent may exit.
    pub fn on_release(&mut self, may_exit: bool) {
        if may_exit {
            self.is_needed = false;
        }
    }

    /// Starts draining. Returns false if a drain has already started or the timeout is zero.
    pub fn start(&mut self, reason: &str, now: T) -> bool {
        if self.request.is_some() || self.timeout.is_zero() {
            return false;
        }
        self.request = Some((reason.to_owned(), now + self.timeout));
        if self.is_ephemeral {
            // Commands get a third of the time each to finish, to save and to be copied.
            let third = self.timeout / 3;
            self.command_deadlines = Some(CommandDeadlines {
                terminate_at: now + third,
                kill_at: now + 2 * third,
            });
        }
        true
    }

    /// Drains until the machine is reclaimed, even if a signal has started a shorter drain.
    /// Commands are stopped at once, and at least half of the notice period is left for copying.
    pub fn on_spot_notice(&mut self, cloud: SpotCloud, now: T) {
        self.has_spot_notice = true;
        let timeout = self.timeout.max(SpotCloud::MAX_NOTICE);
        self.request = Some((SpotCloud::NOTICE.to_owned(), now + timeout));
        self.command_deadlines = Some(CommandDeadlines {
            terminate_at: now,
            kill_at: now + STOP_GRACE.min(cloud.notice_period() / 2),
        });
    }

    #[must_use]
    pub fn has_spot_notice(&self) -> bool {
        self.has_spot_notice
    }

    /// How commands must be ended now, or `None` while they may run.
    #[must_use]
    pub fn command_stop(&self, now: T) -> Option<CommandStop> {
        let deadlines = self.command_deadlines?;
        if now >= deadlines.kill_at {
            return Some(CommandStop::Kill);
        }
        (now >= deadlines.terminate_at).then_some(CommandStop::Terminate)
    }

    /// Why the agent is draining, or `None` if it is not.
    #[must_use]
    pub fn reason(&self) -> Option<&str> {
        self.request.as_ref().map(|(reason, _)| reason.as_str())
    }

    /// The drain's reason if the agent can exit now: it is draining, has no workers, and is no
    /// longer needed.
    #[must_use]
    pub fn exit_reason(&self, has_workers: bool) -> Option<&str> {
        if has_workers || self.is_needed {
            return None;
        }
        self.reason()
    }

    pub fn session_opened(&mut self) {
        self.disconnected_since = None;
    }

    pub fn session_lost(&mut self, now: T) {
        self.disconnected_since.get_or_insert(now);
    }

    /// When the agent stops waiting and exits anyway, or `None` if it is not draining.
    #[must_use]
    pub fn deadline(&self) -> Option<T> {
        let (_, deadline) = self.request.as_ref()?;
        // After a notice, only a coordinator that returns in time can save the node's files.
        let disconnected_since = self.disconnected_since.filter(|_| !self.has_spot_notice);
        Some(match disconnected_since {
            Some(since) => (since + DISCONNECT_TIMEOUT).min(*deadline),
            None => *deadline,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    #[test]
    fn deadline_is_shortened_while_disconnected() {
        let start = Duration::ZERO;
        let mut drain = Drain::new(MINUTE, start);
        drain.session_opened();
        assert_eq!(drain.deadline(), None);
        assert!(drain.start("it was told to", start));
        assert_eq!(drain.deadline(), Some(start + MINUTE));
        drain.session_lost(start);
        drain.session_lost(start + MINUTE);
        assert_eq!(drain.deadline(), Some(start + DISCONNECT_TIMEOUT));
        drain.session_opened();
        assert_eq!(drain.deadline(), Some(start + MINUTE));
    }

    #[test]
    fn only_an_ephemeral_node_stops_its_commands_before_the_drain_ends() {
        let stops = |is_ephemeral| {
            let mut drain = Drain::new(MINUTE, Duration::ZERO).with_ephemeral_disk(is_ephemeral);
            drain.start("it was told to", Duration::ZERO);
            [19, 20, 40].map(|seconds| drain.command_stop(Duration::from_secs(seconds)))
        };
        assert_eq!(stops(false), [None; 3]);
        let expected = [None, Some(CommandStop::Terminate), Some(CommandStop::Kill)];
        assert_eq!(stops(true), expected);
    }

    #[test]
    fn notice_after_a_signal_stops_commands_at_once_and_waits_for_a_coordinator() {
        let start = Duration::ZERO;
        let mut drain = Drain::new(MINUTE, start);
        drain.start("it was told to", start);
        drain.on_spot_notice(SpotCloud::Gcp, start);
        assert_eq!(drain.command_stop(start), Some(CommandStop::Terminate));
        assert_eq!(drain.command_stop(MINUTE / 4), Some(CommandStop::Kill));
        assert_eq!(drain.deadline(), Some(2 * MINUTE));
    }

    #[test]
    fn agent_exits_once_it_is_draining_idle_and_released() {
        let mut drain = Drain::new(MINUTE, Duration::ZERO);
        drain.on_welcome();
        drain.on_release(true);
        assert_eq!(drain.exit_reason(false), None, "nobody told it to go");
        drain.start("it was told to", Duration::ZERO);
        assert_eq!(drain.exit_reason(true), None);
        assert_eq!(drain.exit_reason(false), Some("it was told to"));
    }

    #[test]
    fn agent_is_needed_until_a_coordinator_releases_it() {
        let mut drain = Drain::new(MINUTE, Duration::ZERO);
        drain.start("it was told to", Duration::ZERO);
        let is_needed = |drain: &Drain<Duration>| drain.exit_reason(false).is_none();
        assert!(is_needed(&drain), "nobody has said anything yet");
        drain.on_welcome();
        drain.on_release(false);
        assert!(is_needed(&drain));
        drain.on_release(true);
        assert!(!is_needed(&drain));
        drain.on_welcome();
        assert!(is_needed(&drain), "a new leader has not released it");
    }

    #[test]
    fn drain_starts_only_once_and_needs_a_nonzero_timeout() {
        let start = Duration::ZERO;
        let mut drain = Drain::new(MINUTE, start);
        assert!(drain.start("first", start) && !drain.start("second", start));
        assert_eq!(drain.reason(), Some("first"));
        assert!(!Drain::new(Duration::ZERO, start).start("first", start));
    }
}
