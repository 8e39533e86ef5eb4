//! Runs the scheduler, which decides which jobs get which slots, and proposes the commands of its
//! plan.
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

/// From this many open jobs and nodes on, plans are computed in the background, because planning
/// then takes about as long as a commit.
const MIN_BACKGROUND_ITEMS: usize = 256;

/// The scheduler's latest plan, and the progress of the next one.
///
/// A background plan goes through these states, and only one exists at a time:
/// 1. Requested: `replan` sets `pending_task` and `is_planning`.
/// 2. Running: the leader loop has taken `pending_task` to another thread.
/// 3. Finished: `on_plan_ready` clears `is_planning`, and stores `plan` and `planned_from`.
/// 4. Adopted: the next `replan` takes `planned_from` and drops the stale commands.
#[derive(Debug, Default)]
pub(super) struct SchedulerState {
    pub(super) plan: Plan,
    /// Whether `plan` was made or adopted in this round, so that its commands may be proposed.
    pub(super) is_plan_current: bool,
    next_plan_at: MonotonicTime,
    /// Waiting to be started on another thread.
    pub(super) pending_task: Option<PlanTask>,
    /// Whether a background plan is requested or running.
    is_planning: bool,
    /// The snapshot that a finished background plan was computed from, until that plan is adopted.
    planned_from: Option<Cluster>,
}

/// The inputs of one scheduler run.
#[derive(Debug)]
pub(crate) struct PlanTask {
    cluster: Cluster,
    now_unix_ms: u64,
    resize_cooldown_ms: u64,
    input_holders: BTreeMap<Digest, BTreeSet<NodeId>>,
}

/// A plan, and the snapshot that it was computed from.
#[derive(Debug)]
pub(crate) struct PlanResult {
    plan: Plan,
    snapshot: Cluster,
}

impl PlanTask {
    pub(crate) fn run(self) -> PlanResult {
        let scheduler_context = SchedulerContext {
            now_unix_ms: self.now_unix_ms,
            resize_ms: self.resize_cooldown_ms,
            holders: &self.input_holders,
        };
        PlanResult {
            plan: schedule(&self.cluster, scheduler_context),
            snapshot: self.cluster,
        }
    }
}

impl SchedulerState {
    /// Call on losing leadership, so that a plan of this term is not adopted later.
    pub(super) fn end_term(&mut self) {
        self.planned_from = None;
    }
}

impl<L: Log> Leader<L> {
    /// Adopts a finished background plan if there is one. Otherwise computes a new plan, or in a
    /// large cluster starts one in the background, at a limited rate.
    pub(super) fn replan(&mut self) {
        let now = self.clock.now();
        let scheduler = &mut self.scheduler;
        if let Some(snapshot) = scheduler.planned_from.take() {
            // Keep only the commands for jobs that haven't changed since the snapshot. Jobs are
            // copy-on-write, so an equal pointer means that the job is unchanged.
            scheduler.plan.commands.retain(|command| {
                let job = command
                    .job()
                    .and_then(|id| snapshot.job(id).zip(self.cluster.job(id)));
                job.is_some_and(|(before, after)| std::ptr::eq(before, after))
            });
            scheduler.is_plan_current = true;
            return;
        }
        scheduler.is_plan_current = false;
        if scheduler.is_planning || now < scheduler.next_plan_at {
            return;
        }
        let items = self.cluster.open_job_count() + self.cluster.node_count();
        scheduler.next_plan_at = now.plus_ms((items / ITEMS_PER_MS) as u64);
        let offers = self.sessions.agents();
        let offers = offers.map(|(node, agent)| (node, &agent.offer));
        let task = PlanTask {
            cluster: self.cluster.with_current_offers(offers),
            now_unix_ms: self.proposals.unix_ms(),
            resize_cooldown_ms: ms(self.timings.resize_cooldown),
            input_holders: self.inputs.holders().clone(),
        };
        if items >= MIN_BACKGROUND_ITEMS {
            scheduler.pending_task = Some(task);
            scheduler.is_planning = true;
        } else {
            scheduler.plan = task.run().plan;
            scheduler.is_plan_current = true;
            self.views.mark_queued(&self.cluster);
        }
    }

    /// Takes the task to run in the background. Its result must be delivered as
    /// [`super::Event::Planned`].
    pub(crate) fn take_plan_task(&mut self) -> Option<PlanTask> {
        self.scheduler.pending_task.take()
    }

    /// Stores a finished background plan for the next round to adopt, if this is still the leader.
    pub(super) fn on_plan_ready(&mut self, result: PlanResult) {
        self.scheduler.is_planning = false;
        self.scheduler.plan = result.plan;
        self.scheduler.planned_from = self.leadership.is_leader().then_some(result.snapshot);
        self.views.mark_queued(&self.cluster);
        self.needs_round = true;
    }

    /// Proposes the plan's commands, except for jobs that have a decision in flight or can't grow
    /// now. A skipped command reappears in the next plan if it is still due.
    pub(super) fn propose_plan(&mut self) {
        for command in self.scheduler.plan.commands.clone() {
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
            let can_grow = || self.jobs.get(&job).is_none_or(LiveJob::is_steady);
            if (!grows || can_grow()) && !self.proposals.is_deciding(&job) {
                self.proposals.propose(command, Waiter::Decision(job));
            }
        }
    }
}
