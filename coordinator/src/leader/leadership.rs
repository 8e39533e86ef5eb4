//! Whether this coordinator leads, and what begins and ends with that.

use convoy_common::ids::Attempt;
use convoy_consensus::Role;
use convoy_state_machine::Command;
use convoy_state_machine::version::ClusterVersion;

use super::copies::Copies;
use super::inputs::Inputs;
use super::proposals::Waiting;
use super::searches::Searches;
use super::views::Views;
use super::{Event, Leader, Refused};
use crate::command_log::Log;
use crate::config::ms;
use crate::replication::Directory;

/// What came before this leader may act is kept for it, up to so many events: more than one each from many peers is a flood.
const MOST_EARLY: usize = 4_096;

/// This coordinator's part in leading.
#[derive(Debug, Default)]
pub(super) struct Leadership {
    stage: Stage,
    /// Attempts at generations so far.
    attempts: u64,
    /// What came before this leader may act.
    early: Vec<Event>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Follows,
    /// Elected, but what earlier leaders acknowledged may not be applied yet.
    Elected { term: u64 },
    /// Acts.
    Leads { term: u64 },
}

impl Leadership {
    pub(super) fn leads(&self) -> bool {
        matches!(self.stage, Stage::Leads { .. })
    }

    /// The term of this leadership; of none, 0.
    pub(super) fn term(&self) -> u64 {
        match self.stage {
            Stage::Follows => 0,
            Stage::Elected { term } | Stage::Leads { term } => term,
        }
    }

    /// An attempt that is newer than all before.
    pub(super) fn next_attempt(&mut self) -> Attempt {
        self.attempts += 1;
        Attempt {
            term: self.term(),
            counter: self.attempts,
        }
    }

    /// What is to be handled now: what only a leader may do is kept for it, or refused.
    pub(super) fn admit(&mut self, event: Event, directory: &Directory) -> Option<Event> {
        match (self.stage, &event) {
            (Stage::Leads { .. }, _) => return Some(event),
            // Everyone may know the coordinators; of sessions, none is left to hear of.
            (
                _,
                Event::Log(_)
                | Event::StaleRead(_)
                | Event::Introduced { .. }
                | Event::Tick
                | Event::Planned(_)
                | Event::Idle
                | Event::Shutdown
                | Event::AgentReport { .. }
                | Event::AgentDetached { .. }
                | Event::WorkerReport { .. }
                | Event::WorkerDetached { .. },
            ) => return Some(event),
            (_, Event::Coordinator(request)) if request.is_for_anyone() => return Some(event),
            (Stage::Elected { .. }, _) if self.early.len() < MOST_EARLY => {
                self.early.push(event);
                return None;
            }
            (
                Stage::Elected { .. } | Stage::Follows,
                Event::Client(_)
                | Event::Coordinator(_)
                | Event::AgentAttach(_)
                | Event::WorkerAttach(_),
            ) => {}
        }
        event.refuse(Refused::not_leader(directory));
        None
    }
}

impl<L: Log> Leader<L> {
    pub(super) fn role_changed(&mut self, role: Role) {
        match role {
            Role::Leader {
                term,
                is_settled: true,
            } => {
                if self.leadership.stage == (Stage::Leads { term }) {
                    return;
                }
                // Who was elected keeps what came meanwhile.
                if self.leadership.stage != (Stage::Elected { term }) {
                    self.step_down();
                }
                self.take_over(term);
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
                let other = leader.filter(|leader| *leader != self.directory.own_id());
                if let Some(leader) = other {
                    let leader = self.directory.address_of(leader);
                    self.sessions.part(&Refused::NotLeader { leader });
                }
            }
            Role::Candidate { .. } => self.step_down(),
        }
    }

    /// Begins to act.
    fn take_over(&mut self, term: u64) {
        tracing::info!(term, jobs = self.cluster.job_count(), "leads");
        let (grace_ms, now) = (ms(self.timings.grace), self.clock.now());
        self.leadership.stage = Stage::Leads { term };
        self.leadership.attempts = 0;
        self.views = Views::of_term(term);
        self.clients.begin_term(term);
        self.sessions.begin_term(&self.cluster, grace_ms, now);
        self.cluster
            .jobs_from(0)
            .for_each(|job| self.copies.job_changed(job));
        for (_, _, worker) in self.cluster.slot_holders() {
            let job = self.cluster.job(&worker.job);
            if job.is_some_and(|job| job.phase.is_over()) {
                let live = self.jobs.entry(worker.job.clone()).or_default();
                live.is_over_since(now);
            }
        }
        self.attention = true;
        if self.cluster.version() >= ClusterVersion::OBSERVED {
            let replica = self.directory.own_id();
            let elected = Command::LeaderElected { replica, term };
            self.proposals.propose(elected, Waiting::Nobody);
        }
        for event in std::mem::take(&mut self.leadership.early) {
            self.take(event);
        }
    }

    /// Ends what a leadership knows beyond the state. Proposals that wait are rejected by the log.
    fn step_down(&mut self) {
        if self.leadership.leads() {
            tracing::info!(
                term = self.leadership.term(),
                agents = self.sessions.agents().count(),
                workers = self.sessions.workers().count(),
                "leads no longer"
            );
            self.sessions.end_term(self.clock.now());
        }
        self.leadership.stage = Stage::Follows;
        self.jobs.clear();
        self.copies = Copies::default();
        self.searches = Searches::default();
        self.inputs = Inputs::default();
        self.views = Views::default();
        self.proposals.end_term();
        self.coordinators.end_term();
        self.attention = false;
        self.round.clear();
        self.queue.end_term();
        let leader = self.directory.other_leader();
        let refused = Refused::not_leader(&self.directory);
        for event in std::mem::take(&mut self.leadership.early) {
            event.refuse(refused.clone());
        }
        self.sessions.refuse_waiting(&refused);
        let undecided = Refused::Undecided { leader };
        self.clients.end_term(&refused, &undecided);
    }
}
