//! Workers get slots, start and end.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::exit::ExitCause;
use convoy_common::ids::{JobId, NodeId, SlotIndex, WorkerId, WorkerRef};

use super::Cluster;
use super::numerics::check_not_barred;
use crate::command::{AgentRef, Answer, Outcome};
use crate::job::{AssignedWorker, Crashes, Job, JobPhase, Obituary, PhaseName, WorkerProcess};
use crate::limits::MAX_CRASHES;
use crate::node::NodeState;
use crate::refusal::Refusal;
use crate::text::{cut_obituary, cut_path};
use crate::version::ClusterVersion;

impl Cluster {
    /// Whether a job outlives its workers: it has a state that is worth keeping. Until then their end tells of a fault in the job or its
    /// machines, and it is better to say so at once.
    #[must_use]
    pub fn outlives_workers(&self, job: &Job) -> bool {
        self.is_elastic() && job.phase == JobPhase::Training
    }

    pub(super) fn place_workers(&mut self, id: &JobId, slots: &[(NodeId, SlotIndex)]) -> Answer {
        self.check_placement(id, slots)?;
        // It may have had more before it was paused.
        let is_surplus = |worker: WorkerId| worker.0 as usize >= slots.len();
        self.changed_job(id)?
            .release(is_surplus, "the job started again with fewer workers");
        let mut placed = Vec::with_capacity(slots.len());
        for (worker, (node, slot)) in (0..).map(WorkerId).zip(slots) {
            placed.push(self.assign(id, worker, node, *slot, 0));
        }
        self.jobs.set_phase(id, JobPhase::Forming);
        Ok(Outcome::Placed(placed))
    }

    pub(super) fn replace_workers(
        &mut self,
        id: &JobId,
        places: &[(WorkerId, NodeId, SlotIndex)],
    ) -> Answer {
        self.check_replacement(id, places)?;
        if self.version >= ClusterVersion::PORTABLE {
            self.changed_job(id)?.remember_nodes();
        }
        let mut placed = Vec::with_capacity(places.len());
        for (worker, node, slot) in places {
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
        let assigned = self.new_life(node, slot, failed_starts);
        let incarnation = assigned.incarnation;
        self.jobs.replace(id, worker, assigned);
        WorkerRef {
            job: id.clone(),
            worker,
            incarnation,
        }
    }

    fn new_life(&mut self, node: &NodeId, slot: SlotIndex, failed_starts: u32) -> AssignedWorker {
        let incarnation = self.newest_incarnation.next();
        self.newest_incarnation = incarnation;
        AssignedWorker {
            incarnation,
            node: node.clone(),
            slot,
            process: WorkerProcess::Assigned,
            failed_starts,
            is_evicted: false,
            is_drained: false,
            released: None,
        }
    }

    /// The job goes on, and every one of these workers is gone.
    fn check_replacement(
        &self,
        id: &JobId,
        places: &[(WorkerId, NodeId, SlotIndex)],
    ) -> Result<(), Refusal> {
        let job = self.open_job(id)?;
        if job.phase == JobPhase::Waiting {
            return Err(Refusal::WrongPhase {
                job: id.clone(),
                phase: job.phase.name(),
                wanted: PhaseName::Training,
            });
        }
        let mut replaced = BTreeSet::new();
        for (worker, ..) in places {
            let Some(known) = job.workers.get(worker) else {
                return Err(Refusal::UnknownWorker {
                    job: id.clone(),
                    worker: *worker,
                    workers: job.workers.len(),
                });
            };
            if known.released.is_some() {
                return Err(Refusal::StaleResize {
                    job: id.clone(),
                    size: job.size(),
                });
            }
            if known.is_live() || !replaced.insert(worker) {
                return Err(Refusal::WorkerLives {
                    job: id.clone(),
                    worker: *worker,
                });
            }
        }
        check_not_barred(job, places.iter().map(|(_, node, _)| node))?;
        self.check_slots(job, places.iter().map(|(_, node, slot)| (node, *slot)))
    }

    fn check_placement(&self, id: &JobId, slots: &[(NodeId, SlotIndex)]) -> Result<(), Refusal> {
        let job = self.known_job(id)?;
        // The pause may have overtaken the plan.
        let is_paused = job.paused.is_some() && self.version >= ClusterVersion::PORTABLE;
        if job.phase != JobPhase::Waiting || is_paused {
            return Err(Refusal::WrongPhase {
                job: id.clone(),
                phase: if is_paused {
                    PhaseName::Paused
                } else {
                    job.phase.name()
                },
                wanted: PhaseName::Waiting,
            });
        }
        if !(job.worker_range().min_workers() as usize..=job.wanted as usize).contains(&slots.len())
        {
            let (given, wanted) = (slots.len(), job.wanted);
            return Err(Refusal::WrongSlotCount {
                job: id.clone(),
                given,
                wanted,
            });
        }
        self.check_slots(job, slots.iter().map(|(node, slot)| (node, *slot)))
    }

    /// These slots are there, free, and each is named once; their nodes have room for workers of `job` in them.
    pub(super) fn check_slots<'a>(
        &self,
        job: &Job,
        slots: impl Iterator<Item = (&'a NodeId, SlotIndex)>,
    ) -> Result<(), Refusal> {
        let (mut named, mut wanted) = (BTreeSet::new(), BTreeMap::<&NodeId, u32>::new());
        for (node_id, slot) in slots {
            *wanted.entry(node_id).or_default() += job.spec.slots_per_worker();
            self.check_slot(node_id, slot)?;
            if let Some(holder) = self.slot_holder(node_id, slot) {
                let (node, holder) = (node_id.clone(), holder.clone());
                return Err(Refusal::SlotTaken { node, slot, holder });
            }
            if !named.insert((node_id, slot)) {
                return Err(Refusal::SlotNamedTwice {
                    node: node_id.clone(),
                    slot,
                });
            }
        }
        wanted
            .into_iter()
            .try_for_each(|(node, wanted)| self.check_room(job, node, wanted))
    }

    /// Among workers of one slot each, it is enough that their own are free.
    fn check_room(&self, job: &Job, id: &NodeId, wanted: u32) -> Result<(), Refusal> {
        let (held, slots) = (
            self.slots_held(id),
            self.nodes.get(id).map_or(0, |node| node.offer.slots),
        );
        let is_plain =
            job.spec.slots_per_worker() == 1 && held as usize == self.holders_on(id).count();
        if is_plain || held.saturating_add(wanted) <= slots {
            return Ok(());
        }
        Err(Refusal::NoSuchSlot {
            node: id.clone(),
            slot: SlotIndex(held.saturating_add(wanted) - 1),
            slots,
        })
    }

    fn check_slot(&self, id: &NodeId, slot: SlotIndex) -> Result<(), Refusal> {
        let Some(node) = self.nodes.get(id) else {
            return Err(Refusal::UnknownNode { node: id.clone() });
        };
        if let NodeState::Lost { reason } = &node.state {
            return Err(Refusal::NodeIsLost {
                node: id.clone(),
                reason: reason.clone(),
            });
        }
        if let Some(reason) = node.drains() {
            return Err(Refusal::NodeDrains {
                node: id.clone(),
                reason: reason.to_owned(),
            });
        }
        let slots = node.offer.slots;
        if slot.0 >= slots {
            return Err(Refusal::NoSuchSlot {
                node: id.clone(),
                slot,
                slots,
            });
        }
        Ok(())
    }

    pub(super) fn worker_started(
        &mut self,
        agent: &AgentRef,
        worker: &WorkerRef,
        pid: u32,
        log_path: String,
    ) -> Answer {
        match &self.fenced_process(agent, worker)?.process {
            WorkerProcess::Assigned => {}
            WorkerProcess::Started { .. } | WorkerProcess::Evicted { .. } => {
                return Ok(Outcome::Unchanged);
            }
            WorkerProcess::Ended(Obituary { how, .. }) => {
                return Err(Refusal::WorkerHasEnded {
                    worker: worker.clone(),
                    how: how.clone(),
                });
            }
        }
        let log_path = cut_path(log_path);
        let workers = &mut self.changed_job(&worker.job)?.workers;
        if let Some(assigned) = workers.get_mut(&worker.worker) {
            assigned.process = WorkerProcess::Started { pid, log_path };
        }
        Ok(Outcome::Done)
    }

    pub(super) fn worker_ended(
        &mut self,
        agent: &AgentRef,
        worker: &WorkerRef,
        obituary: Obituary,
    ) -> Answer {
        if self.is_departing(agent, worker)? {
            self.jobs.end_worker(worker, obituary);
            return Ok(Outcome::Done);
        }
        let assigned = self.fenced_process(agent, worker)?;
        if !assigned.holds_slot() {
            return Ok(Outcome::Unchanged);
        }
        let mut obituary = obituary;
        let is_live = assigned.is_live();
        if let WorkerProcess::Evicted { reason, .. } = &assigned.process {
            // What its agent did then says nothing about why.
            obituary.how = format!("{reason} ({})", obituary.how);
        }
        let cause = obituary.cause();
        if self.is_elastic() && cause.is_crash() && is_live {
            self.count_crash(worker);
        }
        // One that is short of memory may fall silent first, and be evicted for that.
        if is_live || cause.memory_limit().is_some() {
            self.count_death(worker, cause, &obituary.how);
        }
        self.note_order(worker);
        self.jobs.end_worker(worker, cut_obituary(obituary));
        Ok(Outcome::Done)
    }

    /// Counts the loss of a worker, unless it was to leave.
    pub(super) fn count_death(&mut self, worker: &WorkerRef, cause: ExitCause, how: &str) {
        if self.version < ClusterVersion::PORTABLE || self.why_leaves(worker).is_some() {
            return;
        }
        let job = self.jobs.get_mut(&worker.job);
        if let Some(job) = job.filter(|job| !job.phase.is_over()) {
            job.count_death(worker, cause, how);
        }
    }

    /// A member ended by itself: the same data may end the next one too.
    fn count_crash(&mut self, worker: &WorkerRef) {
        let Some(job) = self.jobs.get_mut(&worker.job) else {
            return;
        };
        let Some(newest) = job.generations.last() else {
            return;
        };
        let mut members = newest.members.iter();
        let Some(member) = members.find(|member| member.worker == *worker) else {
            return;
        };
        let (start, shards) = (newest.start, member.shards.clone());
        // Where all were lost, the job comes from further back to the same step.
        let crashes = job.crashes.take().filter(|crashes| start <= crashes.start);
        let mut crashes = crashes.unwrap_or(Crashes {
            start,
            workers: Vec::new(),
            shards: Vec::new(),
        });
        if crashes.workers.len() < MAX_CRASHES {
            crashes.workers.push(worker.worker);
            crashes.shards.extend(shards);
            crashes.shards.sort_unstable();
            crashes.shards.dedup();
        }
        job.crashes = Some(crashes);
    }

    /// Whether this is a life that was replaced and whose end this agent has to report.
    fn is_departing(&self, agent: &AgentRef, worker: &WorkerRef) -> Result<bool, Refusal> {
        let job = self.known_job(&worker.job)?;
        let mut departing = job.departing.iter();
        let found = departing.find(|life| life.worker == *worker && life.node == agent.node);
        if found.is_some() {
            self.current_agent(agent)?;
        }
        Ok(found.is_some())
    }

    pub(super) fn evict_worker(&mut self, worker: &WorkerRef, reason: String) -> Answer {
        self.open_job(&worker.job)?;
        let (_, assigned) = self.current_worker(worker)?;
        if !assigned.is_live() {
            return Ok(Outcome::Unchanged);
        }
        self.count_death(worker, ExitCause::Killed, &reason);
        let job = self.changed_job(&worker.job)?;
        // The others may find each other now.
        job.suspicion = None;
        job.give_up(worker.worker, reason);
        self.note_order(worker);
        Ok(Outcome::Done)
    }

    /// Remembers of a worker that is ended that it was to leave, if it was.
    pub(super) fn note_order(&mut self, worker: &WorkerRef) {
        if self.why_leaves(worker).is_none() {
            return;
        }
        let job = self.jobs.get_mut(&worker.job);
        if let Some(assigned) = job.and_then(|job| job.workers.get_mut(&worker.worker)) {
            assigned.is_drained = true;
        }
    }
}
