//! Stores all jobs by number, with indexes by id, of open and started jobs, and of occupied slots.
//!
//! **Invariant:** the indexes are derived from the jobs, and only the jobs are stored in snapshots.
//! Every change of a job's phase, owner, end time or size, or of a worker's slot, goes through this
//! table.

use std::collections::BTreeMap;

use convoy_common::ids::{JobId, NodeId, SlotIndex, WorkerId, WorkerRef};
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::job_totals::JobTotals;
use crate::job::{AssignedWorker, DepartingWorker, ExitReport, Job, JobPhase, WorkerProcess};
use crate::shared_map::SharedMap;

#[derive(Clone, Debug, Default)]
pub(super) struct JobTable {
    /// Keyed by job number, so that iterating over the queue compares no strings.
    jobs: SharedMap<u64, Job>,
    numbers: SharedMap<JobId, u64>,
    open: SharedMap<u64, ()>,
    /// The open jobs that are past [`JobPhase::Waiting`].
    started: SharedMap<u64, ()>,
    holders: SharedMap<(NodeId, SlotIndex), WorkerRef>,
    totals: JobTotals,
}

impl JobTable {
    pub(super) fn len(&self) -> usize {
        self.jobs.len()
    }

    /// The number of jobs that have not ended.
    pub(super) fn open_len(&self) -> usize {
        self.open.len()
    }

    pub(super) fn get(&self, id: &JobId) -> Option<&Job> {
        self.jobs.get(self.numbers.get(id)?)
    }

    pub(super) fn totals(&self) -> &JobTotals {
        &self.totals
    }

    /// All jobs, ordered by id.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Job> {
        let numbers = self.numbers.values();
        numbers.filter_map(|number| self.jobs.get(number))
    }

    /// The jobs from `number` on, in submission order.
    pub(super) fn starting_at(&self, number: u64) -> impl Iterator<Item = &Job> {
        self.jobs.starting_at(&number).map(|(_, job)| job)
    }

    /// The jobs before `number`, newest first.
    pub(super) fn before(&self, number: u64) -> impl Iterator<Item = &Job> {
        let newest_first = self.jobs.values().rev();
        newest_first.skip_while(move |job| job.number >= number)
    }

    /// The jobs that have not ended, in submission order.
    pub(super) fn open(&self) -> impl Iterator<Item = &Job> {
        self.open
            .iter()
            .filter_map(|(number, ())| self.jobs.get(number))
    }

    /// The open jobs that were given slots, in submission order.
    pub(super) fn started(&self) -> impl Iterator<Item = &Job> {
        self.started
            .iter()
            .filter_map(|(number, ())| self.jobs.get(number))
    }

    /// All occupied slots with their workers.
    pub(super) fn holders(&self) -> impl Iterator<Item = (&(NodeId, SlotIndex), &WorkerRef)> {
        self.holders.iter()
    }

    pub(super) fn holder(&self, node: &NodeId, slot: SlotIndex) -> Option<&WorkerRef> {
        self.holders.get(&(node.clone(), slot))
    }

    pub(super) fn holders_on<'a>(
        &'a self,
        node: &'a NodeId,
    ) -> impl Iterator<Item = (SlotIndex, &'a WorkerRef)> {
        let from = self.holders.starting_at(&(node.clone(), SlotIndex(0)));
        from.take_while(move |((holder_node, _), _)| holder_node == node)
            .map(|((_, slot), worker)| (*slot, worker))
    }

    /// The caller must not change what is indexed: the job's phase, owner, end time and size, and
    /// its workers' slots.
    pub(super) fn get_mut(&mut self, id: &JobId) -> Option<&mut Job> {
        self.jobs.get_mut(self.numbers.get(id)?)
    }

    /// Like [`Self::get_mut`], but `change` may also set the job's owner, end time and size.
    pub(super) fn update(&mut self, id: &JobId, change: impl FnOnce(&mut Job)) {
        if let Some(job) = self.numbers.get(id).and_then(|n| self.jobs.get_mut(n)) {
            self.totals.subtract(job);
            change(job);
            self.totals.add(job);
        }
    }

    pub(super) fn insert(&mut self, mut job: Job) {
        job.recount_released();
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
        self.totals.subtract(job);
        job.phase = phase;
        job.failure = None;
        self.totals.add(job);
    }

    /// Gives a worker its slot.
    pub(super) fn assign(&mut self, id: &JobId, worker: WorkerId, assigned: AssignedWorker) {
        let Some(job) = self.numbers.get(id).and_then(|n| self.jobs.get_mut(n)) else {
            return;
        };
        let key = (assigned.node.clone(), assigned.slot);
        let previous = job.workers.insert(worker, assigned);
        // The new incarnation is not released, so the count drops if the previous one was.
        job.released_workers -= usize::from(previous.is_some_and(|old| old.released.is_some()));
        if let Some(worker) = job.worker_ref(worker) {
            self.holders.insert(key, worker);
        }
    }

    /// Assigns a new incarnation of a worker. The previous one holds its slot until its exit is
    /// reported.
    pub(super) fn replace(&mut self, id: &JobId, worker: WorkerId, next: AssignedWorker) {
        let Some(job) = self.numbers.get(id).and_then(|n| self.jobs.get_mut(n)) else {
            return;
        };
        if let (Some(old_ref), Some(old)) = (job.worker_ref(worker), job.workers.get(&worker))
            && old.holds_slot()
        {
            let departing = DepartingWorker {
                worker: old_ref,
                node: old.node.clone(),
                slot: old.slot,
            };
            job.departing.push(departing);
        }
        // Suspicion of the previous incarnation does not carry over.
        if let Some(suspicion) = &mut job.suspicion {
            suspicion.suspected.remove(&worker);
        }
        self.assign(id, worker, next);
    }

    /// Records a worker's exit and frees its slot.
    pub(super) fn end_worker(&mut self, worker: &WorkerRef, exit_report: ExitReport) {
        let number = self.numbers.get(&worker.job);
        let Some(job) = number.and_then(|number| self.jobs.get_mut(number)) else {
            return;
        };
        // An incarnation that was already replaced only has its slot left to free.
        if let Some(DepartingWorker { node, slot, .. }) = job.departing.remove(worker) {
            self.holders.remove(&(node, slot));
            return;
        }
        let Some(assigned) = job.workers.get_mut(&worker.worker) else {
            return;
        };
        assigned.process = WorkerProcess::Ended(exit_report);
        self.holders.remove(&(assigned.node.clone(), assigned.slot));
    }

    /// The job must have ended, and have no worker process left.
    pub(super) fn remove_ended(&mut self, number: u64) {
        if let Some(job) = self.jobs.get(&number) {
            self.totals.subtract(job);
            self.numbers.remove(&job.id);
            self.jobs.remove(&number);
        }
    }

    fn index(&mut self, job: &Job) {
        self.totals.add(job);
        self.numbers.insert(job.id.clone(), job.number);
        if !job.phase.is_over() {
            self.open.insert(job.number, ());
            if job.phase != JobPhase::Waiting {
                self.started.insert(job.number, ());
            }
        }
        for (id, assigned) in &job.workers {
            if let Some(worker) = job.worker_ref(*id).filter(|_| assigned.holds_slot()) {
                let key = (assigned.node.clone(), assigned.slot);
                self.holders.insert(key, worker);
            }
        }
        for DepartingWorker { worker, node, slot } in job.departing.iter() {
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
        if let Some((id, job)) = by_id.iter().find(|(id, job)| **id != job.id) {
            let message = format!("job {} is stored under the wrong id, {id}", job.id);
            return Err(de::Error::custom(message));
        }
        let count = by_id.len();
        let table: Self = by_id.into_values().collect();
        if table.len() != count {
            return Err(de::Error::custom("two jobs have the same number"));
        }
        Ok(table)
    }
}

#[cfg(test)]
impl JobTable {
    /// Asserts that the indexes match the jobs.
    pub(super) fn check(&self) {
        let rebuilt = Self::from_iter(self.jobs.values().cloned());
        assert_eq!(self.jobs, rebuilt.jobs, "counts of released workers");
        assert_eq!(self.numbers, rebuilt.numbers, "numbers of jobs");
        assert_eq!(self.open, rebuilt.open, "open jobs");
        assert_eq!(self.started, rebuilt.started, "started jobs");
        assert_eq!(self.holders, rebuilt.holders, "holders of slots");
        assert_eq!(self.totals, rebuilt.totals, "totals of owners");
    }

    pub(super) fn by_number(&self) -> &SharedMap<u64, Job> {
        &self.jobs
    }
}
