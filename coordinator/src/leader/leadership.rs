//! Tracks whether this coordinator is the leader, and sets up or drops the leader's volatile state
//! when that changes.

use convoy_common::ids::Attempt;
use convoy_consensus::Role;
use convoy_state_machine::Command;
use convoy_state_machine::version::ClusterVersion;

use super::checkpoint_search::CheckpointSearches;
use super::copies::Copies;
use super::inputs::Inputs;
use super::lost_commands::LostCommands;
use super::proposals::Waiter;
use super::usage_reports::UsageReports;
use super::views::Views;
use super::{Event, Leader, LeaderError};
use crate::command_log::Log;
use crate::config::ms;
use crate::replication::Directory;

/// The limit on events held back while a new leader catches up with the log. It is enough for one
/// from each of many agents and workers. Further events are rejected.
const MAX_DEFERRED_EVENTS: usize = 4_096;

#[derive(Debug, Default)]
pub(super) struct Leadership {
    stage: Stage,
    /// The number of attempts to form a generation in this term.
    attempt_counter: u64,
    /// Events that arrived in the `Elected` or `Upgrading` stage.
    deferred: Vec<Event>,
    /// The last term in which a full disk was logged as blocking the upgrade.
    blocked_term: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Follower,
    /// Elected, but entries that earlier leaders acknowledged may not be applied yet.
    Elected { term: u64 },
    /// Has applied an entry of its own term, and waits until this build's cluster version is
    /// committed. It proposes nothing else.
    Upgrading { term: u64 },
    /// May act as the leader.
    Active { term: u64 },
}

impl Leadership {
    pub(super) fn is_leader(&self) -> bool {
        matches!(self.stage, Stage::Active { .. })
    }

    /// Whether a proposal that the log has rejected is worth repeating.
    pub(super) fn may_propose(&self) -> bool {
        matches!(self.stage, Stage::Upgrading { .. } | Stage::Active { .. })
    }

    pub(super) fn is_upgrading(&self) -> bool {
        matches!(self.stage, Stage::Upgrading { .. })
    }

    /// A full disk keeps the cluster version from being committed. That may last, so the deferred
    /// events are told the cause instead of timing out.
    pub(super) fn on_upgrade_blocked(&mut self, reason: &str) {
        if self.blocked_term != self.term() {
            self.blocked_term = self.term();
            tracing::warn!(why = %reason, "cannot act as the leader until its disk has room");
        }
        for event in std::mem::take(&mut self.deferred) {
            let reason = reason.to_owned();
            // Agents and workers must keep trying.
            let error = if matches!(event, Event::AgentAttach(_) | Event::WorkerAttach(_)) {
                LeaderError::RetryLater(reason)
            } else {
                LeaderError::DiskFull { reason }
            };
            event.reject(error);
        }
    }

    /// The leader's term, or 0 on a follower.
    pub(super) fn term(&self) -> u64 {
        match self.stage {
            Stage::Follower => 0,
            Stage::Elected { term } | Stage::Upgrading { term } | Stage::Active { term } => term,
        }
    }

    /// An attempt id greater than all earlier ones.
    pub(super) fn next_attempt(&mut self) -> Attempt {
        self.attempt_counter += 1;
        Attempt {
            term: self.term(),
            counter: self.attempt_counter,
        }
    }

    /// Returns `event` if it can be handled now. An event that needs an active leader is otherwise
    /// deferred or rejected.
    pub(super) fn admit(&mut self, event: Event, directory: &Directory) -> Option<Event> {
        match (self.stage, &event) {
            (Stage::Active { .. }, _) => return Some(event),
            // These need no leader. Session events are harmless, because a follower has no
            // sessions.
            (
                _,
                Event::Log(_)
                | Event::StaleRead(_)
                | Event::Introduction { .. }
                | Event::Tick
                | Event::Planned(_)
                | Event::Idle
                | Event::Shutdown
                | Event::AgentReport { .. }
                | Event::AgentDetached { .. }
                | Event::WorkerReport { .. }
                | Event::WorkerDetached { .. },
            ) => return Some(event),
            (_, Event::Coordinator(request)) if request.works_on_followers() => return Some(event),
            (Stage::Elected { .. } | Stage::Upgrading { .. }, _)
                if self.deferred.len() < MAX_DEFERRED_EVENTS =>
            {
                self.deferred.push(event);
                return None;
            }
            // Rejected below: this is a follower, or too many events are deferred already.
            (
                Stage::Elected { .. } | Stage::Upgrading { .. } | Stage::Follower,
                Event::Client(_)
                | Event::Coordinator(_)
                | Event::AgentAttach(_)
                | Event::WorkerAttach(_),
            ) => {}
        }
        event.reject(LeaderError::not_leader(directory));
        None
    }
}

impl<L: Log> Leader<L> {
    pub(super) fn on_role_changed(&mut self, role: Role) {
        match role {
            // `is_settled` means that this leader has applied an entry of its own term.
            Role::Leader {
                term,
                is_settled: true,
            } => {
                if self.leadership.may_propose() && self.leadership.term() == term {
                    return;
                }
                // Keep the events that were deferred since this term's election.
                if self.leadership.stage != (Stage::Elected { term }) {
                    self.step_down();
                }
                self.upgrade_or_take_over(term);
            }
            Role::Leader {
                term,
                is_settled: false,
            } => {
                self.step_down();
                self.leadership.stage = Stage::Elected { term };
            }
            Role::Follower { leader, .. } => {
                self.step_down();
                // The new leader is known, so the sessions of the ended term can be redirected to
                // it.
                if let Some(leader) = leader
                    && leader != self.directory.own_id()
                {
                    let leader = self.directory.address_of(leader);
                    self.sessions
                        .close_stale(&LeaderError::NotLeader { leader });
                }
            }
            Role::Candidate { .. } => self.step_down(),
        }
    }

    fn upgrade_or_take_over(&mut self, term: u64) {
        let version = ClusterVersion::NEWEST;
        if self.cluster.version() == version {
            return self.take_over(term);
        }
        self.leadership.stage = Stage::Upgrading { term };
        self.proposals
            .propose(Command::SetClusterVersion { version }, Waiter::Nobody);
    }

    /// Returns whether this coordinator has begun to act as the leader.
    pub(super) fn take_over_if_upgraded(&mut self) -> bool {
        let Stage::Upgrading { term } = self.leadership.stage else {
            return false;
        };
        let is_upgraded = self.cluster.version() == ClusterVersion::NEWEST;
        if is_upgraded {
            self.take_over(term);
        }
        is_upgraded
    }

    /// Starts acting as the leader.
    fn take_over(&mut self, term: u64) {
        tracing::info!(term, jobs = self.cluster.job_count(), "leads");
        let (grace_ms, now) = (ms(self.timings.failover_grace), self.clock.now());
        self.leadership.stage = Stage::Active { term };
        self.leadership.attempt_counter = 0;
        self.views = Views::for_term(term);
        self.clients.begin_term(term);
        self.sessions.begin_term(&self.cluster, grace_ms, now);
        self.cluster
            .jobs_from(0)
            .for_each(|job| self.copies.on_job_changed(job));
        // Restart the time that the remaining workers of ended jobs have to exit.
        for (_, _, worker) in self.cluster.slot_holders() {
            let job = self.cluster.job(&worker.job);
            if job.is_some_and(|job| job.phase.is_over()) {
                let live = self.jobs.entry(worker.job.clone()).or_default();
                live.set_ended_at(now);
            }
        }
        self.needs_round = true;
        let replica = self.directory.own_id();
        let elected = Command::LeaderElected { replica, term };
        self.proposals.propose(elected, Waiter::Nobody);
        for event in std::mem::take(&mut self.leadership.deferred) {
            self.dispatch(event);
        }
    }

    /// Drops the leader's volatile state. The log rejects the pending proposals.
    fn step_down(&mut self) {
        if self.leadership.is_leader() {
            tracing::info!(
                term = self.leadership.term(),
                agents = self.sessions.agents().count(),
                workers = self.sessions.workers().count(),
                "this coordinator is no longer the leader"
            );
            self.sessions.end_term(self.clock.now());
        }
        self.leadership.stage = Stage::Follower;
        self.jobs.clear();
        self.copies = Copies::default();
        self.searches = CheckpointSearches::default();
        self.inputs = Inputs::default();
        self.lost_commands = LostCommands::default();
        self.usage_reports = UsageReports::default();
        self.profiles = super::Profiles::default();
        self.views = Views::default();
        self.proposals.end_term();
        self.coordinators.end_term();
        self.needs_round = false;
        self.round.clear();
        self.scheduler.end_term();
        let leader = self.directory.remote_leader_address();
        let error = LeaderError::not_leader(&self.directory);
        for event in std::mem::take(&mut self.leadership.deferred) {
            event.reject(error.clone());
        }
        self.sessions.reject_waiting(&error);
        let outcome_unknown = LeaderError::OutcomeUnknown { leader };
        self.clients.end_term(&error, &outcome_unknown);
    }
}
