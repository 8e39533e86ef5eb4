//! Counts the jobs and their bytes for each owner. Jobs without an owner count as one user's.
//!
//! **Invariant:** the totals are derived from the jobs, and are not stored in snapshots.

use std::cmp::Reverse;

use convoy_common::ids::UserName;

use crate::job::Job;
use crate::shared_map::SharedMap;

type Owner = Option<UserName>;

/// A number of jobs, and the sum of their [`Job::stored_bytes`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Amount {
    pub(super) jobs: u64,
    pub(super) bytes: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Totals {
    pub(super) open: Amount,
    pub(super) ended: Amount,
}

impl Totals {
    fn amount_for(&mut self, job: &Job) -> &mut Amount {
        match job.phase.is_over() {
            true => &mut self.ended,
            false => &mut self.open,
        }
    }

    fn add(&mut self, job: &Job) {
        let amount = self.amount_for(job);
        amount.jobs += 1;
        amount.bytes += u64::from(job.stored_bytes);
    }

    fn subtract(&mut self, job: &Job) {
        let amount = self.amount_for(job);
        amount.jobs -= 1;
        amount.bytes -= u64::from(job.stored_bytes);
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct JobTotals {
    all: Totals,
    /// Has no entry for an owner without jobs.
    by_owner: SharedMap<Owner, Totals>,
    ended: SharedMap<(Owner, EndOrder), ()>,
}

/// Orders ended jobs. A job that has trained for a week is among the first by its number, although
/// its owner has yet to fetch its results.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct EndOrder {
    ended_unix_ms: Option<u64>,
    number: u64,
}

impl EndOrder {
    fn new(job: &Job) -> Self {
        Self {
            ended_unix_ms: job.times.ended,
            number: job.number,
        }
    }
}

impl JobTotals {
    pub(super) fn all(&self) -> Totals {
        self.all
    }

    pub(super) fn for_owner(&self, owner: Option<&UserName>) -> Totals {
        let totals = self.by_owner.get(&owner.cloned());
        totals.copied().unwrap_or_default()
    }

    pub(super) fn owners(&self) -> impl Iterator<Item = Option<&UserName>> {
        self.by_owner.iter().map(|(owner, _)| owner.as_ref())
    }

    /// The numbers of the ended jobs. The owner with the largest `weight` of ended jobs comes
    /// first, and each owner's jobs are in the order in which they ended.
    pub(super) fn ended_by_weight(&self, weight: fn(Amount) -> u64) -> impl Iterator<Item = u64> {
        let mut owners = Vec::from_iter(self.by_owner.iter());
        owners.sort_by_key(|(_, totals)| Reverse(weight(totals.ended)));
        owners.into_iter().flat_map(move |(owner, _)| {
            let from_first = self
                .ended
                .starting_at(&(owner.clone(), EndOrder::default()));
            let own = from_first.take_while(move |((other, _), ())| other == owner);
            own.map(|((_, order), ())| order.number)
        })
    }

    pub(super) fn add(&mut self, job: &Job) {
        let owner = job.owner_name().cloned();
        let mut totals = self.for_owner(job.owner_name());
        totals.add(job);
        self.all.add(job);
        if job.phase.is_over() {
            self.ended.insert((owner.clone(), EndOrder::new(job)), ());
        }
        self.by_owner.insert(owner, totals);
    }

    /// `job` must have the owner, phase, end time and size with which it was added.
    pub(super) fn subtract(&mut self, job: &Job) {
        let owner = job.owner_name().cloned();
        let mut totals = self.for_owner(job.owner_name());
        totals.subtract(job);
        self.all.subtract(job);
        if job.phase.is_over() {
            self.ended.remove(&(owner.clone(), EndOrder::new(job)));
        }
        if totals == Totals::default() {
            self.by_owner.remove(&owner);
        } else {
            self.by_owner.insert(owner, totals);
        }
    }
}
