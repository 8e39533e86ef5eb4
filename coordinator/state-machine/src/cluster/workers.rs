//! Commands that place, replace and evict workers, and record the starts and exits of their
//! processes. Each start of a worker is a new *incarnation*.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::exit::ExitCause;
use convoy_common::ids::{JobId, NodeId, SlotIndex, WorkerId, WorkerRef};
use convoy_common::job_kind::JobKind;

use super::Cluster;
use super::numerics::check_not_excluded;
use crate::command::{AgentRef, CommandResult, Outcome};
use crate::job::{AssignedWorker, Crashes, ExitReport, Job, JobPhase, PhaseName, WorkerProcess};
use crate::limits::MAX_CRASHES;
use crate::node::NodeState;
use crate::rejection::Rejection;
use crate::text::{truncate_exit_report, truncate_path};
use crate::version::ClusterVersion;

impl Cluster {
    /// Whether lost workers are replaced, because the job has state worth keeping. Before it
    /// trains, an exit indicates a fault in the job or its nodes, and failing fast is better.
    #[must_use]
    pub fn survives_worker_loss(&self, job: &Job) -> bool {
        self.is_elastic() && job.phase == JobPhase::Training
    }

    /// Starts a waiting job: worker `i` gets `slots[i]`.
    pub(super) fn place_workers(
        &mut self,
        id: &JobId,
        slots: &[(NodeId, SlotIndex)],
    ) -> CommandResult {
        self.check_placement(id, slots)?;
        let version = self.version;
        let job = self.job_mut(id)?;
        match job.kind() {
            JobKind::Training => {}
            JobKind::Command(_) => job.begin_run(slots.iter().map(|(node, _)| node), version),
        }
        // The job may have had more workers before it was paused.
        let is_surplus = |worker: WorkerId| worker.0 as usize >= slots.len();
        self.job_mut(id)?
            .release(is_surplus, "the job started again with fewer workers");
        let mut placed = Vec::with_capacity(slots.len());
        for (worker, (node, slot)) in (0..).map(WorkerId).zip(slots) {
            let failed_starts = 0;
            placed.push(self.assign(id, worker, node, *slot, failed_starts));
        }
        self.jobs.set_phase(id, JobPhase::Forming);
        Ok(Outcome::Placed(placed))
    }

    pub(super) fn replace_workers(
        &mut self,
        id: &JobId,
        placements: &[(WorkerId, NodeId, SlotIndex)],
    ) -> CommandResult {
        self.check_replacement(id, placements)?;
        if self.version >= ClusterVersion::HARDWARE_MOVES {
            self.job_mut(id)?.remember_nodes();
        }
        let mut placed = Vec::with_capacity(placements.len());
        for (worker, node, slot) in placements {
            let job = self.jobs.get(id);
            let failed_starts = job.map_or(0, |job| job.failed_starts_after(*worker));
            placed.push(self.assign(id, *worker, node, *slot, failed_starts));
        }
        Ok(Outcome::Placed(placed))
    }

    /// Gives a worker of the job this slot, in a new incarnation.
    pub(super) fn assign(
        &mut self,
        id: &JobId,
        worker: WorkerId,
        node: &NodeId,
        slot: SlotIndex,
        failed_starts: u32,
    ) -> WorkerRef {
        let incarnation = self.newest_incarnation.next();
        self.newest_incarnation = incarnation;
        let job = self.jobs.get(id);
        let interrupted_starts = job.map_or(0, |job| job.interrupted_starts_after(worker));
        let assigned = AssignedWorker {
            incarnation,
            node: node.clone(),
            slot,
            process: WorkerProcess::Assigned,
            failed_starts,
            is_evicted: false,
            is_drained: false,
            released: None,
            is_slow: false,
            has_lost_node: false,
            is_stopped_with_run: false,
            interrupted_starts,
            restart_reason: None,
        };
        if self.version >= ClusterVersion::REPLACED_WORKERS
            && let Some(job) = self.jobs.get_mut(id)
        {
            job.remember_replaced(worker);
        }
        self.jobs.replace(id, worker, assigned);
        WorkerRef {
            job: id.clone(),
            worker,
            incarnation,
        }
    }

    /// Checks that the job has started, that these workers are gone, and that the new slots are
    /// usable.
    fn check_replacement(
        &self,
        id: &JobId,
        placements: &[(WorkerId, NodeId, SlotIndex)],
    ) -> Result<(), Rejection> {
        let job = self.open_job(id)?;
        if job.phase == JobPhase::Waiting {
            return Err(job.wrong_phase(PhaseName::Training));
        }
        let mut replaced = BTreeSet::new();
        for (worker, ..) in placements {
            let assigned = job.require_worker(*worker)?;
            if assigned.released.is_some() {
                return Err(job.stale_resize());
            }
            if assigned.is_live() || !replaced.insert(worker) {
                return Err(Rejection::WorkerIsLive {
                    job: id.clone(),
                    worker: *worker,
                });
            }
        }
        check_not_excluded(job, placements.iter().map(|(_, node, _)| node))?;
        self.check_slots(job, placements.iter().map(|(_, node, slot)| (node, *slot)))
    }

    fn check_placement(&self, id: &JobId, slots: &[(NodeId, SlotIndex)]) -> Result<(), Rejection> {
        let job = self.require_job(id)?;
        // The pause may have been committed after the scheduler made its plan.
        let is_paused = job.paused.is_some() && self.version >= ClusterVersion::QUEUE_AFTER_PAUSE;
        if job.phase != JobPhase::Waiting || is_paused {
            return Err(Rejection::WrongPhase {
                job: id.clone(),
                phase: if is_paused {
                    PhaseName::Paused
                } else {
                    job.phase.name()
                },
                wanted: PhaseName::Waiting,
            });
        }
        if job.awaits_end_of_run() {
            return Err(job.stale_resize());
        }
        if !(job.worker_range().min_workers() as usize..=job.max_workers as usize)
            .contains(&slots.len())
        {
            let (given, wanted) = (slots.len(), job.max_workers);
            return Err(Rejection::WrongSlotCount {
                job: id.clone(),
                given,
                wanted,
            });
        }
        self.check_slots(job, slots.iter().map(|(node, slot)| (node, *slot)))
    }

    /// Checks that the slots exist, are free and distinct, and that their nodes have capacity for
    /// workers of `job`.
    pub(super) fn check_slots<'a>(
        &self,
        job: &Job,
        slots: impl Iterator<Item = (&'a NodeId, SlotIndex)>,
    ) -> Result<(), Rejection> {
        let (mut seen, mut wanted) = (BTreeSet::new(), BTreeMap::<&NodeId, u32>::new());
        for (node_id, slot) in slots {
            *wanted.entry(node_id).or_default() += job.spec.slots_per_worker();
            self.check_slot(node_id, slot)?;
            if let Some(holder) = self.slot_holder(node_id, slot) {
                let (node, holder) = (node_id.clone(), holder.clone());
                return Err(Rejection::SlotTaken { node, slot, holder });
            }
            if !seen.insert((node_id, slot)) {
                return Err(Rejection::SlotNamedTwice {
                    node: node_id.clone(),
                    slot,
                });
            }
        }
        wanted
            .into_iter()
            .try_for_each(|(node, wanted)| self.check_capacity(job, node, wanted))
    }

    /// Checks the node's total slot count. This only matters if some worker takes several slots.
    fn check_capacity(&self, job: &Job, id: &NodeId, wanted: u32) -> Result<(), Rejection> {
        let (held, slots) = (
            self.slots_held(id),
            self.nodes.get(id).map_or(0, |node| node.offer.slots),
        );
        let all_single_slot =
            job.spec.slots_per_worker() == 1 && held as usize == self.holders_on(id).count();
        if all_single_slot || held.saturating_add(wanted) <= slots {
            return Ok(());
        }
        Err(Rejection::NoSuchSlot {
            node: id.clone(),
            slot: SlotIndex(held.saturating_add(wanted) - 1),
            slots,
        })
    }

    fn check_slot(&self, id: &NodeId, slot: SlotIndex) -> Result<(), Rejection> {
        let node = self.require_node(id)?;
        if let NodeState::Lost { reason } = &node.state {
            return Err(Rejection::NodeIsLost {
                node: id.clone(),
                reason: reason.clone(),
            });
        }
        if let Some(reason) = node.drain_reason() {
            return Err(Rejection::NodeDrains {
                node: id.clone(),
                reason: reason.to_owned(),
            });
        }
        let slots = node.offer.slots;
        if slot.0 >= slots {
            return Err(Rejection::NoSuchSlot {
                node: id.clone(),
                slot,
                slots,
            });
        }
        Ok(())
    }

    pub(super) fn on_worker_started(
        &mut self,
        agent: &AgentRef,
        worker: &WorkerRef,
        pid: u32,
        log_path: String,
    ) -> CommandResult {
        match &self.check_agent_runs_worker(agent, worker)?.process {
            WorkerProcess::Assigned => {}
            WorkerProcess::Started { .. } | WorkerProcess::Evicted { .. } => {
                return Ok(Outcome::Unchanged);
            }
            WorkerProcess::Ended(ExitReport { description, .. }) => {
                return Err(Rejection::WorkerHasEnded {
                    worker: worker.clone(),
                    description: description.clone(),
                });
            }
        }
        let log_path = truncate_path(log_path);
        let workers = &mut self.job_mut(&worker.job)?.workers;
        if let Some(assigned) = workers.get_mut(&worker.worker) {
            assigned.process = WorkerProcess::Started { pid, log_path };
        }
        Ok(Outcome::Done)
    }

    /// Frees the worker's slot, and counts an unplanned exit towards the job's failure limits.
    pub(super) fn on_worker_exited(
        &mut self,
        agent: &AgentRef,
        worker: &WorkerRef,
        exit_report: ExitReport,
    ) -> CommandResult {
        if self.is_departing(agent, worker)? {
            self.jobs.end_worker(worker, exit_report);
            return Ok(Outcome::Done);
        }
        let assigned = self.check_agent_runs_worker(agent, worker)?;
        if !assigned.holds_slot() {
            return self.accept_late_success(worker, exit_report);
        }
        let mut exit_report = exit_report;
        let is_live = assigned.is_live();
        if let WorkerProcess::Evicted { reason, .. } = &assigned.process
            && exit_report.rank_failure.is_none()
        {
            // The exit status only shows that the agent stopped it; the eviction reason explains
            // why.
            exit_report.description = format!("{reason} ({})", exit_report.description);
        }
        let cause = exit_report.cause();
        if self.is_elastic() && cause.is_crash() && is_live {
            self.count_crash(worker);
        }
        // An evicted worker was already counted. Count it again if it ran out of memory, which may
        // be why it missed its heartbeats.
        if is_live || cause.memory_limit().is_some() {
            self.count_member_loss(worker, cause, &exit_report.description);
        }
        self.mark_if_planned_exit(worker);
        self.jobs
            .end_worker(worker, truncate_exit_report(exit_report));
        self.finish_if_succeeded_in_queue(&worker.job)
    }

    /// Counts the loss of a worker, unless it was asked to leave.
    pub(super) fn count_member_loss(
        &mut self,
        worker: &WorkerRef,
        cause: ExitCause,
        description: &str,
    ) {
        if self.version < ClusterVersion::CRASH_LOOPS || self.leave_reason(worker).is_some() {
            return;
        }
        let job = self.jobs.get_mut(&worker.job);
        if let Some(job) = job.filter(|job| !job.phase.is_over()) {
            job.count_member_loss(worker, cause, description);
        }
    }

    /// Records a member's crash with its data shards, since the same data may crash its
    /// replacement.
    fn count_crash(&mut self, worker: &WorkerRef) {
        let Some(job) = self.jobs.get_mut(&worker.job) else {
            return;
        };
        let Some(newest) = job.generations.last() else {
            return;
        };
        let Some(member) = newest.members.find(worker) else {
            return;
        };
        let (start, shards) = (newest.start, member.shards.clone());
        // Start a new count only if this generation began at a later step. After a rollback it
        // begins earlier, and may be about to crash at the same step again.
        let crashes = job.crashes.take().filter(|crashes| start <= crashes.start);
        let mut crashes = crashes.unwrap_or(Crashes {
            start,
            workers: Vec::new(),
            shards: Vec::new(),
        });
        // Many members can crash at once because of a fault of their node. So crashes in the same
        // generation can't reach the limit: the last one must come from another generation.
        let is_simultaneous = self.version >= ClusterVersion::SIMULTANEOUS_CRASHES
            && (job.member_losses.as_ref())
                .is_some_and(|losses| losses.generation == newest.number);
        if crashes.workers.len() + usize::from(is_simultaneous) < MAX_CRASHES {
            crashes.workers.push(worker.worker);
            crashes.shards.extend(shards);
            crashes.shards.sort_unstable();
            crashes.shards.dedup();
        }
        job.crashes = Some(crashes);
    }

    /// Whether this is a replaced incarnation whose exit this agent has yet to report.
    fn is_departing(&self, agent: &AgentRef, worker: &WorkerRef) -> Result<bool, Rejection> {
        let job = self.require_job(&worker.job)?;
        let departing = job.departing.get(worker);
        let found = departing.filter(|entry| entry.node == agent.node);
        if found.is_some() {
            // Only a check: the report must come from the node's current agent.
            self.current_agent(agent)?;
        }
        Ok(found.is_some())
    }

    pub(super) fn evict_worker(&mut self, worker: &WorkerRef, reason: String) -> CommandResult {
        self.open_job(&worker.job)?;
        let (_, assigned) = self.current_worker(worker)?;
        if !assigned.is_live() {
            return Ok(Outcome::Unchanged);
        }
        self.count_member_loss(worker, ExitCause::Killed, &reason);
        let job = self.job_mut(&worker.job)?;
        // Without this worker the others may be able to connect, so forget the failed attempts to
        // form a group.
        job.suspicion = None;
        job.evict(worker.worker, reason);
        self.mark_if_planned_exit(worker);
        Ok(Outcome::Done)
    }

    /// Sets `is_drained` if the worker was asked to leave.
    pub(super) fn mark_if_planned_exit(&mut self, worker: &WorkerRef) {
        if self.leave_reason(worker).is_none() {
            return;
        }
        let job = self.jobs.get_mut(&worker.job);
        if let Some(assigned) = job.and_then(|job| job.workers.get_mut(&worker.worker)) {
            assigned.is_drained = true;
        }
    }
}
