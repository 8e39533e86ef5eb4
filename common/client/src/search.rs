//! Chooses the next coordinator to try in a leader search. No I/O: failures go in, and the next
//! address or a delay comes out.
//!
//! The search runs in rounds, with growing backoff between them. A round tries each coordinator at
//! most once, starting with the presumed leader, so a redirect loop or a redirect to a dead leader
//! costs only one round.

use std::time::Duration;

use convoy_common::address::CoordinatorAddress;

use crate::backoff::retry_delay;
use crate::failures::{EndpointFailures, FailureLog};

/// The maximum number of redirects to unlisted coordinators that one round follows.
const MAX_UNLISTED_HINTS: usize = 8;

/// How long to wait for one coordinator before trying another. It can be short, because commands
/// commit in milliseconds and retries are deduplicated. Doubles each round, in case the cluster is
/// just slow.
const INITIAL_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);

/// The cluster counts as down after this many rounds of refused connections. The rounds take about
/// 100 ms, which gives a coordinator a chance to restart.
const MAX_REFUSED_ROUNDS: u32 = 4;

/// Why an attempt at one coordinator failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RetryReason {
    /// The coordinator is not the leader.
    Follower {
        leader: Option<CoordinatorAddress>,
    },
    /// The host refused the connection.
    NotListening {
        message: String,
    },
    /// The connection could not be made, or broke.
    ConnectionLost {
        message: String,
    },
    TimedOut,
}

/// What to do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Try this coordinator. There is a timeout only if other candidates exist.
    Try {
        address: CoordinatorAddress,
        timeout: Option<Duration>,
    },
    /// The round is over; back off.
    Wait(Duration),
}

#[derive(Clone, Debug)]
pub(crate) struct LeaderSearch {
    list: Vec<CoordinatorAddress>,
    /// The presumed leader, from an earlier search or a follower's redirect.
    leader_hint: Option<CoordinatorAddress>,
    /// The coordinators tried in this round.
    tried: Vec<CoordinatorAddress>,
    rounds: u32,
    /// A follower responded in this round, so an election may be in progress.
    electing: bool,
    /// Every failure in this round so far was a refused connection.
    all_refused: bool,
    /// Consecutive rounds in which every connection was refused.
    refused_rounds: u32,
    /// A follower responded in any round.
    has_follower: bool,
    /// The leader according to the last follower that responded.
    named_leader: Option<CoordinatorAddress>,
    failures: FailureLog,
}

impl LeaderSearch {
    pub(crate) fn new(list: &[CoordinatorAddress], leader: Option<CoordinatorAddress>) -> Self {
        Self {
            list: list.to_vec(),
            leader_hint: leader,
            tried: Vec::new(),
            rounds: 0,
            electing: false,
            all_refused: true,
            refused_rounds: 0,
            has_follower: false,
            named_leader: None,
            failures: FailureLog::new(list),
        }
    }

    /// Picks the leader hint if it is untried in this round, and otherwise the first untried listed
    /// address. If none is left, ends the round. `random` jitters the backoff.
    pub(crate) fn next(&mut self, random: u64) -> Step {
        let is_unlisted = |address: &&CoordinatorAddress| !self.list.contains(address);
        let may_try_unlisted = self.tried.iter().filter(is_unlisted).count() < MAX_UNLISTED_HINTS;
        let leader_hint = self
            .leader_hint
            .iter()
            .filter(|leader_hint| may_try_unlisted || self.list.contains(leader_hint));
        let untried = leader_hint
            .chain(&self.list)
            .find(|address| !self.tried.contains(address));
        match untried.cloned() {
            Some(address) => {
                let timeout = self.attempt_timeout(&address);
                self.tried.push(address.clone());
                Step::Try { address, timeout }
            }
            // The round is over: update the counters, and reset the flags of the round.
            None => {
                self.rounds = self.rounds.saturating_add(1);
                self.tried.clear();
                let electing = std::mem::take(&mut self.electing);
                if self.all_refused {
                    self.refused_rounds = self.refused_rounds.saturating_add(1);
                } else {
                    self.refused_rounds = 0;
                }
                self.all_refused = true;
                Step::Wait(retry_delay(self.rounds, electing, random))
            }
        }
    }

    /// `None` if there is no other coordinator to try.
    fn attempt_timeout(&self, address: &CoordinatorAddress) -> Option<Duration> {
        let mut candidates = self.list.iter().chain(&self.tried).chain(&self.leader_hint);
        let is_only_candidate = candidates.all(|candidate| candidate == address);
        let doubled = INITIAL_ATTEMPT_TIMEOUT * (1 << self.rounds.min(4));
        (!is_only_candidate).then_some(doubled.min(MAX_ATTEMPT_TIMEOUT))
    }

    pub(crate) fn on_failure(&mut self, address: &CoordinatorAddress, reason: RetryReason) {
        self.all_refused &= matches!(reason, RetryReason::NotListening { .. });
        // A presumed leader that has failed is no longer preferred.
        self.leader_hint.take_if(|hint| hint == address);
        let text = match reason {
            RetryReason::Follower { leader } => {
                self.has_follower = true;
                self.electing = true;
                self.named_leader.clone_from(&leader);
                // Ignore a redirect to itself: the coordinator is either about to lead or out of
                // date, and will be retried in the next round.
                self.leader_hint = leader.filter(|leader| leader != address);
                match &self.leader_hint {
                    Some(leader) => format!("it is a follower and reports {leader} as the leader"),
                    None => "it is a follower with no known leader".to_owned(),
                }
            }
            RetryReason::NotListening { message } | RetryReason::ConnectionLost { message } => {
                message
            }
            RetryReason::TimedOut => "no answer in time".to_owned(),
        };
        self.failures.record(address, text);
    }

    /// Whether all addresses have refused connections for several rounds.
    pub(crate) fn none_listening(&self) -> bool {
        self.refused_rounds >= MAX_REFUSED_ROUNDS
    }

    /// Whether any coordinator has responded as a follower.
    pub(crate) fn has_follower(&self) -> bool {
        self.has_follower
    }

    /// Whether the responses so far leave room for a leader other than `address`.
    pub(crate) fn may_find_leader_besides(&self, address: &CoordinatorAddress) -> bool {
        self.has_follower && self.named_leader.as_ref() != Some(address)
    }

    pub(crate) fn into_failures(self) -> Vec<EndpointFailures> {
        self.failures.into_list()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(host: &str) -> CoordinatorAddress {
        format!("http://{host}:7700").parse().unwrap()
    }

    fn search(leader: Option<&str>) -> LeaderSearch {
        let list = ["a", "b", "c"].map(address);
        LeaderSearch::new(&list, leader.map(address))
    }

    /// Runs one round in which each host fails with `respond(host)`. Returns the hosts tried.
    fn round(search: &mut LeaderSearch, respond: impl Fn(&str) -> RetryReason) -> Vec<String> {
        let mut tried = Vec::new();
        for _ in 0..100 {
            let Step::Try { address, .. } = search.next(0) else {
                return tried;
            };
            tried.push(address.host().to_owned());
            search.on_failure(&address, respond(address.host()));
        }
        panic!("a round without an end: {tried:?}")
    }

    fn follower(leader: Option<&str>) -> RetryReason {
        RetryReason::Follower {
            leader: leader.map(address),
        }
    }

    fn dead() -> RetryReason {
        RetryReason::ConnectionLost {
            message: "connection refused".to_owned(),
        }
    }

    #[test]
    fn last_known_leader_is_tried_first() {
        let mut search = search(Some("c"));
        assert_eq!(round(&mut search, |_| dead()), ["c", "a", "b"]);
        assert_eq!(
            round(&mut search, |_| dead()),
            ["a", "b", "c"],
            "it is dead, and no longer said to lead"
        );
    }

    #[test]
    fn redirect_is_followed_immediately_even_to_an_unlisted_address() {
        let mut search = search(None);
        let tried = round(&mut search, |host| match host {
            "a" => follower(Some("z")),
            _ => dead(),
        });
        assert_eq!(tried, ["a", "z", "b", "c"]);
    }

    #[test]
    fn redirect_loop_costs_one_round() {
        let mut search = search(None);
        let tried = round(&mut search, |host| match host {
            "a" => follower(Some("b")),
            "b" => follower(Some("a")),
            _ => follower(Some("c")),
        });
        assert_eq!(tried, ["a", "b", "c"]);
    }

    #[test]
    fn redirect_to_a_dead_leader_does_not_starve_other_coordinators() {
        let mut search = search(Some("c"));
        let respond = |host: &str| match host {
            "c" => dead(),
            _ => follower(Some("c")),
        };
        assert_eq!(round(&mut search, respond), ["c", "a", "b"]);
        assert_eq!(
            round(&mut search, respond),
            ["c", "a", "b"],
            "it may be back, since others say that it leads"
        );
    }

    #[test]
    fn endless_redirect_chain_is_cut_off() {
        let mut search = search(None);
        let tried = round(&mut search, |host| follower(Some(&format!("{host}x"))));
        assert_eq!(tried.len(), 3 + MAX_UNLISTED_HINTS, "{tried:?}");
        assert!(
            ["a", "b", "c"]
                .iter()
                .all(|host| tried.iter().any(|tried| tried == host))
        );
    }

    #[test]
    fn attempts_time_out_only_if_there_are_other_candidates() {
        let timeout = |search: &mut LeaderSearch| match search.next(0) {
            Step::Try { timeout, .. } => timeout,
            Step::Wait(wait) => panic!("a wait of {wait:?}"),
        };
        let mut several = search(None);
        assert_eq!(timeout(&mut several), Some(INITIAL_ATTEMPT_TIMEOUT));
        round(&mut several, |_| RetryReason::TimedOut);
        assert_eq!(timeout(&mut several), Some(2 * INITIAL_ATTEMPT_TIMEOUT));
        for _ in 0..20 {
            round(&mut several, |_| RetryReason::TimedOut);
        }
        assert_eq!(timeout(&mut several), Some(MAX_ATTEMPT_TIMEOUT));

        let mut only = LeaderSearch::new(&[address("a")], None);
        assert_eq!(timeout(&mut only), None);
        let mut remembered = LeaderSearch::new(&[address("a")], Some(address("a")));
        assert_eq!(timeout(&mut remembered), None);
        only.on_failure(&address("a"), follower(Some("z")));
        assert_eq!(timeout(&mut only), Some(INITIAL_ATTEMPT_TIMEOUT));
    }

    #[test]
    fn backoff_grows_and_is_shorter_during_an_election() {
        let waits = |reason: &RetryReason| -> Vec<Duration> {
            let mut search = search(None);
            let mut waits = Vec::new();
            while waits.len() < 10 {
                match search.next(u64::MAX) {
                    Step::Try { address, .. } => search.on_failure(&address, reason.clone()),
                    Step::Wait(wait) => waits.push(wait),
                }
            }
            waits
        };
        let (dead, electing) = (waits(&dead()), waits(&follower(None)));
        assert!(dead.is_sorted() && electing.is_sorted());
        assert!(electing.last() < dead.last(), "{electing:?} {dead:?}");
    }

    #[test]
    fn cluster_is_down_after_several_rounds_of_refused_connections() {
        let not_listening = || RetryReason::NotListening {
            message: "connection refused".to_owned(),
        };
        let mut search = search(None);
        for _ in 0..20 {
            round(&mut search, |host| {
                if host == "b" { dead() } else { not_listening() }
            });
            assert!(!search.none_listening(), "one of them may be there");
        }
        for rounds in 1..=MAX_REFUSED_ROUNDS {
            round(&mut search, |_| not_listening());
            assert_eq!(search.none_listening(), rounds == MAX_REFUSED_ROUNDS);
        }
        round(&mut search, |_| follower(None));
        assert!(!search.none_listening());
    }

    #[test]
    fn failures_of_all_coordinators_are_reported() {
        let mut search = search(None);
        for _ in 0..2 {
            round(&mut search, |host| match host {
                "a" => dead(),
                "b" => follower(None),
                _ => RetryReason::TimedOut,
            });
        }
        assert!(search.has_follower());
        let failures: Vec<_> = search
            .into_failures()
            .iter()
            .map(ToString::to_string)
            .collect();
        assert_eq!(
            failures,
            [
                "http://a:7700: connection refused (happened 2 times)",
                "http://b:7700: it is a follower with no known leader (happened 2 times)",
                "http://c:7700: no answer in time (happened 2 times)",
            ]
        );
    }
}
