//! Assigns ranks and data shards to the candidates of a generation, and so chooses its spares.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::balance::ShardAssignment;
use convoy_common::ids::{Rank, WorkerId, WorkerRef};

use super::Candidate;
use crate::job::Job;
use crate::records::Member;

/// What the assignment of a job's data shards depends on, besides the candidates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardPlanner {
    data_shards: u32,
    /// Candidates beyond this number become spares.
    active_size: u32,
    /// The owners in the newest generation, in the order of their shards.
    owners: Vec<WorkerRef>,
}

impl ShardPlanner {
    #[must_use]
    pub fn from_job(job: &Job) -> Self {
        let mut owners = Vec::from_iter(job.active_members());
        owners.sort_by_key(|owner| owner.shards.first());
        Self {
            data_shards: job.spec.bounds().data_shards,
            active_size: match job.active_size() {
                // The workers of a preempted job train until they have saved its state.
                0 => job.max_workers,
                size => size,
            },
            owners: owners.iter().map(|owner| owner.worker.clone()).collect(),
        }
    }

    /// Ranks follow the order of worker ids. Much faster workers get more data shards.
    pub(super) fn assign(&self, candidates: &BTreeMap<WorkerId, Candidate>) -> Vec<Member> {
        let mut owners = Vec::from_iter(candidates.values());
        if owners.iter().all(|candidate| candidate.supports_spares) {
            owners = self.choose_owners(owners);
        }
        let times = Vec::from_iter(owners.iter().map(|owner| owner.shard_us));
        let assignment = ShardAssignment::balanced_if_worthwhile(self.data_shards, &times);
        let ids = owners.iter().map(|owner| owner.worker.worker);
        let mut shards = BTreeMap::from_iter(ids.zip(assignment.owned()));
        let ranked = (0..).map(Rank).zip(candidates);
        let members = ranked.map(|(rank, (id, candidate))| Member {
            worker: candidate.worker.clone(),
            rank,
            data_address: candidate.data_address.clone(),
            shards: shards.remove(id).unwrap_or_default(),
        });
        members.collect()
    }

    /// The candidates that get data shards, in the order of those. If the number of owners stays
    /// the same, each new one succeeds one that is gone, and the others keep their shards along
    /// with the batches that they have prefetched.
    fn choose_owners<'a>(&self, mut candidates: Vec<&'a Candidate>) -> Vec<&'a Candidate> {
        let previous = BTreeSet::from_iter(&self.owners);
        let is_new = |candidate: &Candidate| !previous.contains(&candidate.worker);
        candidates.sort_by_key(|candidate| {
            let spare_order = (candidate.is_on_slow_node, candidate.worker.incarnation);
            (
                candidate.is_leaving,
                is_new(candidate).then_some(spare_order),
            )
        });
        candidates.truncate(self.active_size as usize);
        let chosen = BTreeMap::from_iter(candidates.iter().map(|owner| (&owner.worker, *owner)));
        if chosen.len() != self.owners.len() {
            return chosen.into_values().collect();
        }
        let mut successors = candidates.into_iter().filter(|owner| is_new(owner));
        let keep_or_replace = |owner| chosen.get(owner).copied().or_else(|| successors.next());
        self.owners.iter().filter_map(keep_or_replace).collect()
    }
}
