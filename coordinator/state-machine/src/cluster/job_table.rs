//! All jobs, and the orders in which they are looked for: by id, by number, those that are open, who holds which slot.
//!
//! **Invariant:** the other orders follow from the jobs. Only the jobs are kept in snapshots; whatever changes a job's
//! phase, or a worker's slot, goes through a method of this table.

use std::collections::BTreeMap;

use convoy_common::ids::{JobId, NodeId, SlotIndex, WorkerId, WorkerRef};
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::job::{AssignedWorker, Departing, Job, JobPhase, Obituary, WorkerProcess};
use crate::shared_map::SharedMap;

#[derive(Clone, Debug, Default)]
pub(super) struct JobTable {
    /// By number, so that a walk through the queue compares no names.
    jobs: SharedMap<u64, Job>,
    numbers: SharedMap<JobId, u64>,
    open: SharedMap<u64, ()>,
    /// The open ones that are past [`JobPhase::Waiting`].
    started: SharedMap<u64, ()>,
    holders: SharedMap<(NodeId, SlotIndex), WorkerRef>,
}

impl JobTable {
    pub(super) fn len(&self) -> usize {
        self.jobs.len()
    }

    /// How many are not over.
    pub(super) fn open_len(&self) -> usize {
        self.open.len()
    }

    pub(super) fn get(&self, id: &JobId) -> Option<&Job> {
        self.jobs.get(self.numbers.get(id)?)
    }

    /// All by id.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Job> {
        let numbers = self.numbers.values();
        numbers.filter_map(|number| self.jobs.get(number))
    }

    /// Those with this number or a larger one, in the order of their submission.
    pub(super) fn starting_at(&self, number: u64) -> impl Iterator<Item = &Job> {
        self.jobs.starting_at(&number).map(|(_, job)| job)
    }

    /// Those with a smaller number, newest first.
    pub(super) fn before(&self, number: u64) -> impl Iterator<Item = &Job> {
        let newest_first = self.jobs.values().rev();
        newest_first.skip_while(move |job| job.number >= number)
    }

    /// Those that are not over, in the order of their submission.
    pub(super) fn open(&self) -> impl Iterator<Item = &Job> {
        self.open
            .iter()
            .filter_map(|(number, ())| self.jobs.get(number))
    }

    /// Those that are open and were placed, in the same order.
    pub(super) fn started(&self) -> impl Iterator<Item = &Job> {
        self.started
            .iter()
            .filter_map(|(number, ())| self.jobs.get(number))
    }

    /// Who holds which slot.
    pub(super) fn holders(&self) -> impl Iterator<Item = (&(NodeId, SlotIndex), &WorkerRef)> {
        self.holders.iter()
    }

    /// Who holds this slot.
    pub(super) fn holder(&self, node: &NodeId, slot: SlotIndex) -> Option<&WorkerRef> {
        self.holders.get(&(node.clone(), slot))
    }

    /// Who holds slots of this node.
    pub(super) fn holders_on<'a>(
        &'a self,
        node: &'a NodeId,
    ) -> impl Iterator<Item = (SlotIndex, &'a WorkerRef)> {
        let from = self.holders.starting_at(&(node.clone(), SlotIndex(0)));
        from.take_while(move |((on, _), _)| on == node)
            .map(|((_, slot), worker)| (*slot, worker))
    }

    /// A job to change, but for its phase and its workers.
    pub(super) fn get_mut(&mut self, id: &JobId) -> Option<&mut Job> {
        self.jobs.get_mut(self.numbers.get(id)?)
    }

    pub(super) fn insert(&mut self, job: Job) {
        self.index(&job);
        self.jobs.insert(job.number, job);
    }

    pub(super) fn set_phase(&mut self, id: &JobId, phase: JobPhase) {
        let Some(job) = self.numbers.get(id).and_then(|n| self.jobs.get_mut(n)) else {
            return;
        };
        if phase.is_over() {
            self.open.remove(&job.number);
            job.planned = None;
        } else if job.phase.is_over() {
            self.open.insert(job.number, ());
        }
        if phase.is_over() || phase == JobPhase::Waiting {
            self.started.remove(&job.number);
        } else {
            self.started.insert(job.number, ());
        }
        job.phase = phase;
    }

    /// Gives a worker its slot.
    pub(super) fn assign(&mut self, id: &JobId, worker: WorkerId, assigned: AssignedWorker) {
        let Some(job) = self.numbers.get(id).and_then(|n| self.jobs.get_mut(n)) else {
            return;
        };
        let place = (assigned.node.clone(), assigned.slot);
        job.workers.insert(worker, assigned);
        if let Some(worker) = job.worker_ref(worker) {
            self.holders.insert(place, worker);
        }
    }

    /// Gives a worker another life. The one before it holds its slot until its end is reported.
    pub(super) fn replace(&mut self, id: &JobId, worker: WorkerId, next: AssignedWorker) {
        let Some(job) = self.numbers.get(id).and_then(|n| self.jobs.get_mut(n)) else {
            return;
        };
        if let (Some(name), Some(old)) = (job.worker_ref(worker), job.workers.get(&worker))
            && old.holds_slot()
        {
            let departing = Departing {
                worker: name,
                node: old.node.clone(),
                slot: old.slot,
            };
            job.departing.push(departing);
        }
        // What was said of the life before says nothing about the next.
        if let Some(suspicion) = &mut job.suspicion {
            suspicion.accused.remove(&worker);
        }
        self.assign(id, worker, next);
    }

    /// Ends a worker's process, whose slot becomes free.
    pub(super) fn end_worker(&mut self, worker: &WorkerRef, obituary: Obituary) {
        let number = self.numbers.get(&worker.job);
        let Some(job) = number.and_then(|number| self.jobs.get_mut(number)) else {
            return;
        };
        let is_departing = |life: &Departing| life.worker == *worker;
        if let Some(place) = job.departing.iter().position(is_departing) {
            let Departing { node, slot, .. } = job.departing.remove(place);
            self.holders.remove(&(node, slot));
            return;
        }
        let Some(assigned) = job.workers.get_mut(&worker.worker) else {
            return;
        };
        assigned.process = WorkerProcess::Ended(obituary);
        self.holders.remove(&(assigned.node.clone(), assigned.slot));
    }

    /// Forgets the oldest job that is over and has no worker's process left, if there is one.
    pub(super) fn forget_oldest_ended(&mut self) {
        let forgotten = self
            .starting_at(0)
            .find(|job| job.phase.is_over() && !job.has_processes())
            .map(|job| (job.number, job.id.clone()));
        if let Some((number, id)) = forgotten {
            self.jobs.remove(&number);
            self.numbers.remove(&id);
        }
    }

    fn index(&mut self, job: &Job) {
        self.numbers.insert(job.id.clone(), job.number);
        if !job.phase.is_over() {
            self.open.insert(job.number, ());
            if job.phase != JobPhase::Waiting {
                self.started.insert(job.number, ());
            }
        }
        for (id, assigned) in &job.workers {
            if let Some(worker) = job.worker_ref(*id).filter(|_| assigned.holds_slot()) {
                let place = (assigned.node.clone(), assigned.slot);
                self.holders.insert(place, worker);
            }
        }
        for Departing { worker, node, slot } in &job.departing {
            self.holders.insert((node.clone(), *slot), worker.clone());
        }
    }
}

impl FromIterator<Job> for JobTable {
    fn from_iter<I: IntoIterator<Item = Job>>(jobs: I) -> Self {
        let mut table = Self::default();
        for job in jobs {
            table.insert(job);
        }
        table
    }
}

impl PartialEq for JobTable {
    fn eq(&self, other: &Self) -> bool {
        self.jobs == other.jobs
    }
}

impl Serialize for JobTable {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut by_id = serializer.serialize_map(Some(self.len()))?;
        for job in self.iter() {
            by_id.serialize_entry(&job.id, job)?;
        }
        by_id.end()
    }
}

impl<'de> Deserialize<'de> for JobTable {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let by_id = BTreeMap::<JobId, Job>::deserialize(deserializer)?;
        Ok(by_id.into_values().collect())
    }
}

#[cfg(test)]
impl JobTable {
    /// That every order is what follows from the jobs.
    pub(super) fn check(&self) {
        let afresh = Self::from_iter(self.jobs.values().cloned());
        assert_eq!(self.numbers, afresh.numbers, "numbers of jobs");
        assert_eq!(self.open, afresh.open, "open jobs");
        assert_eq!(self.started, afresh.started, "started jobs");
        assert_eq!(self.holders, afresh.holders, "holders of slots");
    }

    pub(super) fn by_number(&self) -> &SharedMap<u64, Job> {
        &self.jobs
    }
}
