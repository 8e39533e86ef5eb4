//! Assigns ranks and *data shards* (the fixed parts of each batch) to the workers that are about to
//! train together as a generation. Workers that get no data shard become standby *spares*.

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
    /// The workers that own data shards in the newest generation, in the order of their shards.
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
                // A preempted job has size 0, but its workers train until they have saved its
                // state.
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
            // A candidate that is not an owner gets no shards, which makes it a spare.
            shards: shards.remove(id).unwrap_or_default(),
        });
        members.collect()
    }

    /// Chooses the candidates that get data shards, and returns them in shard order. If the number
    /// of owners stays the same, each new owner takes the position of one that is gone. The other
    /// owners then keep their shards, along with the batches that they have prefetched.
    fn choose_owners<'a>(&self, mut candidates: Vec<&'a Candidate>) -> Vec<&'a Candidate> {
        let previous = BTreeSet::from_iter(&self.owners);
        let is_new = |candidate: &Candidate| !previous.contains(&candidate.worker);
        // Prefer workers that stay, and among them the previous owners. Among the rest, prefer
        // those on nodes that are not slow, and then older ones.
        candidates.sort_by_key(|candidate| {
            let spare_order = (candidate.is_on_slow_node, candidate.worker.incarnation);
            (
                candidate.is_leaving,
                // A previous owner has `None` here, which sorts before every `Some`.
                is_new(candidate).then_some(spare_order),
            )
        });
        candidates.truncate(self.active_size as usize);
        let chosen = BTreeMap::from_iter(candidates.iter().map(|owner| (&owner.worker, *owner)));
        if chosen.len() != self.owners.len() {
            // With another number of owners the shards are divided anew, in the order of worker
            // ids.
            return chosen.into_values().collect();
        }
        let mut successors = candidates.into_iter().filter(|owner| is_new(owner));
        let keep_or_replace = |owner| chosen.get(owner).copied().or_else(|| successors.next());
        self.owners.iter().filter_map(keep_or_replace).collect()
    }
}
