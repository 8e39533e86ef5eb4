//! What an attempt begins with, and what its candidates prepare once all have said where they stand.

use std::collections::BTreeMap;

use convoy_common::balance::ShardAssignment;
use convoy_common::ids::{Generation, JobId, NodeId, Rank, WorkerId, WorkerRef};

use super::disagreement::same_states;
use super::{Back, Disagreement, Named, Past, Plan, WorkerState};
use crate::numerics::NumericsClass;
use crate::records::{DatasetFingerprint, Member};

/// What a job's candidates and its state say when an attempt begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Basis {
    /// Which job.
    pub job: JobId,
    /// Its current generation; 0 before the first.
    pub current: Generation,
    /// Which states count, and what there is to go back to.
    pub past: Past,
    /// What it trains on, once a generation fixed it.
    pub dataset: Option<DatasetFingerprint>,
    /// How many data shards are to be owned.
    pub data_shards: u32,
    /// Everyone who is to become a member. Ranks follow worker ids.
    pub candidates: BTreeMap<WorkerId, Candidate>,
}

/// Who is to become a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// Who.
    pub worker: WorkerRef,
    /// Where it runs, for messages.
    pub node: NodeId,
    /// `host:port` of its ring listener.
    pub data_address: String,
    /// How its build names itself.
    pub build: String,
    /// What its bits depend on, if it said so.
    pub numerics: Option<NumericsClass>,
    /// How long it takes for one data shard, in microseconds, or its life before this one did; 0 where that is not known.
    pub shard_us: u64,
}

impl Candidate {
    pub(super) fn named(&self) -> Named {
        Named {
            worker: self.worker.worker,
            node: self.node.clone(),
        }
    }
}

impl Basis {
    pub(super) fn named(&self, worker: WorkerId) -> Option<Named> {
        self.candidates.get(&worker).map(Candidate::named)
    }

    /// What to prepare, once all have told their state; or that the job has to go back first.
    pub(super) fn plan(
        &self,
        worker_states: &BTreeMap<WorkerId, WorkerState>,
    ) -> Result<Result<Plan, Back>, Box<Disagreement>> {
        let dataset = self.same_data(worker_states)?;
        self.same_numerics()?;
        let members = ranked(&self.candidates, self.data_shards);
        let ranked = members.iter().filter_map(|member| {
            let worker_state = worker_states.get(&member.worker.worker)?;
            Some((member.rank, worker_state))
        });
        let ranked: Vec<(Rank, &WorkerState)> = ranked.collect();
        let start = match self.past.start(&ranked) {
            Ok(start) => start,
            Err(back) => return Ok(Err(back)),
        };
        let receives = |rank: Rank| {
            let source = start.source.as_ref();
            source.is_some_and(|source| source.receivers.contains(&rank) || source.restores())
        };
        let holders = members.iter().filter(|member| !receives(member.rank));
        let digests = holders.filter_map(|member| {
            let id = member.worker.worker;
            Some((id, &worker_states.get(&id)?.state_digest))
        });
        same_states(self, start.step, digests)?;
        Ok(Ok(Plan {
            members,
            start,
            dataset,
        }))
    }

    /// What all candidates train on, if it is the same.
    fn same_data(
        &self,
        worker_states: &BTreeMap<WorkerId, WorkerState>,
    ) -> Result<DatasetFingerprint, Box<Disagreement>> {
        // Both have an entry for every candidate by now.
        let mut worker_states = self.candidates.values().zip(worker_states.values());
        let Some((first, worker_state)) = worker_states.next() else {
            unreachable!("an attempt has at least one candidate");
        };
        let job = &self.job;
        let pinned = self.dataset.as_ref();
        if let Some(pinned) = pinned.filter(|pinned| **pinned != worker_state.dataset) {
            return Err(Box::new(Disagreement::OtherDataset {
                job: job.clone(),
                worker: first.named(),
                given: worker_state.dataset.clone(),
                pinned: pinned.clone(),
            }));
        }
        match worker_states.find(|(_, theirs)| theirs.dataset != worker_state.dataset) {
            None => Ok(worker_state.dataset.clone()),
            Some((other, theirs)) => Err(Box::new(Disagreement::Datasets {
                job: job.clone(),
                first: first.named(),
                first_dataset: worker_state.dataset.clone(),
                other: other.named(),
                other_dataset: theirs.dataset.clone(),
            })),
        }
    }

    /// All candidates compute the same bits, where they have to.
    fn same_numerics(&self) -> Result<(), Box<Disagreement>> {
        let classes = self.candidates.values();
        let mut classes = classes.filter_map(|known| Some((known, known.numerics.as_ref()?)));
        let Some((first, first_class)) = classes.next() else {
            return Ok(());
        };
        match classes.find(|(_, class)| !class.is_that_of(first_class)) {
            None => Ok(()),
            Some((other, other_class)) => Err(Box::new(Disagreement::Numerics {
                job: self.job.clone(),
                first: first.named(),
                first_class: first_class.clone(),
                other: other.named(),
                other_class: other_class.clone(),
            })),
        }
    }

    /// Of all candidates; none if they differ, as during an upgrade.
    pub(super) fn build(&self) -> Option<String> {
        let mut builds = self.candidates.values().map(|candidate| &candidate.build);
        let first = builds.next()?;
        builds.all(|build| build == first).then(|| first.clone())
    }
}

/// What the bits of all candidates depend on, which are of one class: [`Basis::plan`] saw to it, or whoever lets in newcomers.
pub(super) fn numerics(candidates: &BTreeMap<WorkerId, Candidate>) -> Option<NumericsClass> {
    let mut candidates = candidates.values();
    candidates.find_map(|candidate| candidate.numerics.clone())
}

/// Candidates by worker id become members by rank. Who is much faster than others owns more data shards.
pub(super) fn ranked(candidates: &BTreeMap<WorkerId, Candidate>, data_shards: u32) -> Vec<Member> {
    let times = candidates.values().map(|candidate| candidate.shard_us);
    let division =
        ShardAssignment::balanced_if_worthwhile(data_shards, &times.collect::<Vec<u64>>());
    let ranked = (0..).map(Rank).zip(candidates.values());
    let members = ranked.map(|(rank, candidate)| Member {
        worker: candidate.worker.clone(),
        rank,
        data_address: candidate.data_address.clone(),
        shards: division.owned(rank),
    });
    members.collect()
}
