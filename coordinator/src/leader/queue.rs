//! Runs the scheduler, and proposes the commands of its plan.
//!
//! The plan of a large cluster is made on another thread, from a snapshot of the state, since Raft
//! needs this one. It may be stale when it arrives: its commands for jobs that have changed are
//! dropped, and `apply` checks the others.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::NodeId;
use convoy_common::inputs::Digest;
use convoy_state_machine::command::Resize;
use convoy_state_machine::scheduler::{Plan, SchedulerContext, schedule};
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::{Cluster, Command};

use super::Leader;
use super::jobs::LiveJob;
use super::proposals::Waiting;
use crate::command_log::Log;
use crate::config::ms;

/// For so many open jobs and nodes, a millisecond passes between two plans. A plan takes one or two
/// microseconds for each.
const ITEMS_PER_MS: usize = 50;

/// From so many open jobs and nodes on, a plan takes about as long as a commit.
const MIN_BACKGROUND_ITEMS: usize = 256;

/// The newest plan.
#[derive(Debug, Default)]
pub(super) struct Queue {
    pub(super) plan: Plan,
    /// Whether it was made for this round of decisions, so that slots may be given out by it.
    pub(super) is_current: bool,
    next_at: MonotonicTime,
    /// For another thread to take.
    pub(super) task: Option<PlanTask>,
    is_planning: bool,
    /// The snapshot behind a plan that has arrived and was not enacted yet.
    basis: Option<Cluster>,
}

/// All that a plan depends on.
#[derive(Debug)]
pub(crate) struct PlanTask {
    cluster: Cluster,
    now_unix_ms: u64,
    resize_ms: u64,
    holders: BTreeMap<Digest, BTreeSet<NodeId>>,
}

/// What came of a [`PlanTask`].
#[derive(Debug)]
pub(crate) struct Planned {
    plan: Plan,
    basis: Cluster,
}

impl PlanTask {
    pub(super) fn run(self) -> Planned {
        let conditions = SchedulerContext {
            now_unix_ms: self.now_unix_ms,
            resize_ms: self.resize_ms,
            holders: &self.holders,
        };
        Planned {
            plan: schedule(&self.cluster, conditions),
            basis: self.cluster,
        }
    }
}

impl Queue {
    pub(super) fn end_term(&mut self) {
        self.basis = None;
    }
}

impl<L: Log> Leader<L> {
    /// Makes a new plan or asks for one, unless a large cluster has had one a moment ago.
    pub(super) fn replan(&mut self) {
        let (now, queue) = (self.clock.now(), &mut self.queue);
        queue.is_current = queue.basis.is_some();
        if let Some(basis) = queue.basis.take() {
            // A job that changes while a snapshot holds it is copied.
            queue.plan.commands.retain(|command| {
                let job = command
                    .job()
                    .and_then(|id| basis.job(id).zip(self.cluster.job(id)));
                job.is_some_and(|(then, now)| std::ptr::eq(then, now))
            });
            return;
        }
        if queue.is_planning || now < queue.next_at {
            return;
        }
        let items = self.cluster.open_job_count() + self.cluster.node_count();
        queue.next_at = now.plus_ms((items / ITEMS_PER_MS) as u64);
        let offers = self.sessions.agents();
        let offers = offers.map(|(node, agent)| (node, &agent.offer));
        let task = PlanTask {
            cluster: self.cluster.with_current_offers(offers),
            now_unix_ms: self.proposals.unix_ms(),
            resize_ms: ms(self.timings.resize),
            holders: self.inputs.holders().clone(),
        };
        if items >= MIN_BACKGROUND_ITEMS {
            (queue.task, queue.is_planning) = (Some(task), true);
        } else {
            (queue.plan, queue.is_current) = (task.run().plan, true);
            self.views.mark_queued(&self.cluster);
        }
    }

    pub(super) fn plan_arrived(&mut self, planned: Planned) {
        self.queue.is_planning = false;
        self.queue.plan = planned.plan;
        self.queue.basis = Some(planned.basis).filter(|_| self.leadership.leads());
        self.views.mark_queued(&self.cluster);
        self.attention = true;
    }

    /// A command that is left out here is in the next plan again, if it is still due.
    pub(super) fn enact(&mut self) {
        for command in self.queue.plan.commands.clone() {
            let Some(job) = command.job().cloned() else {
                continue;
            };
            let grows = matches!(
                command,
                Command::ResizeJob {
                    resize: Resize::Grow { .. },
                    ..
                }
            );
            let is_busy = grows && !self.jobs.get(&job).is_none_or(LiveJob::is_steady);
            if !is_busy && !self.proposals.is_deciding(&job) {
                self.proposals.propose(command, Waiting::Decision(job));
            }
        }
    }
}
