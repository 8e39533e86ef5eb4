//! Runs the scheduler, and proposes the commands of its plan.
//!
//! In a large cluster the plan is computed on another thread, from a snapshot of the state, so as
//! not to block Raft. It may be stale when it arrives: its commands for jobs that have changed are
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
use super::proposals::Waiter;
use crate::command_log::Log;
use crate::config::ms;

/// The time between plans is one millisecond per this many open jobs and nodes. Planning takes one
/// or two microseconds for each.
const ITEMS_PER_MS: usize = 50;

/// With this many open jobs and nodes, planning takes about as long as a commit.
const MIN_BACKGROUND_ITEMS: usize = 256;

/// The scheduler's latest plan, and the progress of the next one.
#[derive(Debug, Default)]
pub(super) struct Queue {
    pub(super) plan: Plan,
    /// Whether the plan was made for the current round, so that its commands may be proposed.
    pub(super) is_current: bool,
    next_plan_at: MonotonicTime,
    /// Waiting to be started on another thread.
    pub(super) task: Option<PlanTask>,
    is_planning: bool,
    /// The state that a background plan was computed from, until that plan is proposed.
    snapshot: Option<Cluster>,
}

/// The inputs of one scheduler run.
#[derive(Debug)]
pub(crate) struct PlanTask {
    cluster: Cluster,
    now_unix_ms: u64,
    resize_ms: u64,
    holders: BTreeMap<Digest, BTreeSet<NodeId>>,
}

#[derive(Debug)]
pub(crate) struct PlanResult {
    plan: Plan,
    snapshot: Cluster,
}

impl PlanTask {
    pub(super) fn run(self) -> PlanResult {
        let scheduler_context = SchedulerContext {
            now_unix_ms: self.now_unix_ms,
            resize_ms: self.resize_ms,
            holders: &self.holders,
        };
        PlanResult {
            plan: schedule(&self.cluster, scheduler_context),
            snapshot: self.cluster,
        }
    }
}

impl Queue {
    pub(super) fn end_term(&mut self) {
        self.snapshot = None;
    }
}

impl<L: Log> Leader<L> {
    /// Adopts a finished background plan if there is one. Otherwise computes a new plan, or in a
    /// large cluster starts one in the background, at a limited rate.
    pub(super) fn replan(&mut self) {
        let (now, queue) = (self.clock.now(), &mut self.queue);
        queue.is_current = queue.snapshot.is_some();
        if let Some(snapshot) = queue.snapshot.take() {
            // Keep only the commands for jobs that haven't changed since the snapshot. Jobs are
            // copy-on-write, so an equal pointer means that the job is unchanged.
            queue.plan.commands.retain(|command| {
                let job = command
                    .job()
                    .and_then(|id| snapshot.job(id).zip(self.cluster.job(id)));
                job.is_some_and(|(before, now)| std::ptr::eq(before, now))
            });
            return;
        }
        if queue.is_planning || now < queue.next_plan_at {
            return;
        }
        let items = self.cluster.open_job_count() + self.cluster.node_count();
        queue.next_plan_at = now.plus_ms((items / ITEMS_PER_MS) as u64);
        let offers = self.sessions.agents();
        let offers = offers.map(|(node, agent)| (node, &agent.offer));
        let task = PlanTask {
            cluster: self.cluster.with_current_offers(offers),
            now_unix_ms: self.proposals.unix_ms(),
            resize_ms: ms(self.timings.resize_cooldown),
            holders: self.inputs.holders().clone(),
        };
        if items >= MIN_BACKGROUND_ITEMS {
            (queue.task, queue.is_planning) = (Some(task), true);
        } else {
            (queue.plan, queue.is_current) = (task.run().plan, true);
            self.views.mark_queued(&self.cluster);
        }
    }

    pub(super) fn on_plan_ready(&mut self, result: PlanResult) {
        self.queue.is_planning = false;
        self.queue.plan = result.plan;
        self.queue.snapshot = Some(result.snapshot).filter(|_| self.leadership.is_leader());
        self.views.mark_queued(&self.cluster);
        self.needs_round = true;
    }

    /// Proposes the plan's commands, except for jobs that have a decision in flight or can't grow
    /// now. A skipped command reappears in the next plan if it is still due.
    pub(super) fn propose_plan(&mut self) {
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
                self.proposals.propose(command, Waiter::Decision(job));
            }
        }
    }
}
