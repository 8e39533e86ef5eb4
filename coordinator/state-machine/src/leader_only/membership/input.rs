//! The input of an attempt to form a generation, the fixed set of workers that train a job
//! together. Once all candidates have reported their training positions, this module checks that
//! they are compatible, and assigns ranks and data shards (the fixed parts of each batch).

use std::collections::BTreeMap;

use convoy_common::ids::{Generation, JobId, NodeId, Rank, WorkerId, WorkerRef};

use super::error::check_same_states;
use super::{
    FormationError, FormationPlan, HistorySummary, Rollback, ShardPlanner, WorkerLocation,
    WorkerState,
};
use crate::numerics::NumericsClass;
use crate::records::DatasetFingerprint;

/// The job's state and candidates when an attempt starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FormationInput {
    pub job: JobId,
    /// 0 before the first generation.
    pub current: Generation,
    /// Decides which worker states are valid, and where to roll back to.
    pub history: HistorySummary,
    /// `None` until the first generation fixes the dataset.
    pub dataset: Option<DatasetFingerprint>,
    pub shard_planner: ShardPlanner,
    /// Ranks are assigned in the order of worker ids.
    pub candidates: BTreeMap<WorkerId, Candidate>,
}

/// A prospective member of a generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub worker: WorkerRef,
    /// Used in error messages.
    pub node: NodeId,
    /// The `host:port` on which the worker accepts connections for all-reduces.
    pub data_address: String,
    pub build: String,
    /// Identifies the hardware and software that determine the worker's exact results; `None` if
    /// the worker did not report it.
    pub numerics: Option<NumericsClass>,
    /// The time per data shard of this worker or of the process that it replaces; 0 if unknown.
    pub shard_us: u64,
    /// False for a script whose spec asks for no spares. Every member then needs a data shard.
    pub supports_spares: bool,
    /// See [`crate::Cluster::leave_reason`].
    pub is_leaving: bool,
    /// See [`crate::Cluster::is_slow_for`].
    pub is_on_slow_node: bool,
}

impl Candidate {
    pub(super) fn location(&self) -> WorkerLocation {
        WorkerLocation {
            worker: self.worker.worker,
            node: self.node.clone(),
        }
    }
}

impl FormationInput {
    pub(super) fn location(&self, worker: WorkerId) -> Option<WorkerLocation> {
        self.candidates.get(&worker).map(Candidate::location)
    }

    /// Plans the generation from all candidates' states. The inner error means that the job must
    /// roll back first.
    pub(super) fn plan(
        &self,
        worker_states: &BTreeMap<WorkerId, WorkerState>,
    ) -> Result<Result<FormationPlan, Rollback>, Box<FormationError>> {
        let dataset = self.check_same_dataset(worker_states)?;
        self.check_same_numerics()?;
        let members = self.shard_planner.assign(&self.candidates);
        let ranked = members.iter().filter_map(|member| {
            let worker_state = worker_states.get(&member.worker.worker)?;
            Some((member.rank, worker_state))
        });
        let ranked: Vec<(Rank, &WorkerState)> = ranked.collect();
        let start = match self.history.start(&ranked) {
            Ok(start) => start,
            Err(rollback) => return Ok(Err(rollback)),
        };
        // A member gets the state from elsewhere if it is a receiver. If the source restores a
        // checkpoint, that holds for all members.
        let receives = |rank: Rank| {
            let source = start.source.as_ref();
            source.is_some_and(|source| {
                source.receivers.binary_search(&rank).is_ok() || source.restores()
            })
        };
        // Members that don't receive the state must already have identical states.
        let holders = members.iter().filter(|member| !receives(member.rank));
        let digests = holders.filter_map(|member| {
            let id = member.worker.worker;
            Some((id, &worker_states.get(&id)?.state_digest))
        });
        check_same_states(self, start.step, digests)?;
        Ok(Ok(FormationPlan {
            members,
            start,
            dataset,
        }))
    }

    /// Returns the dataset if all candidates and the job agree on it.
    fn check_same_dataset(
        &self,
        worker_states: &BTreeMap<WorkerId, WorkerState>,
    ) -> Result<DatasetFingerprint, Box<FormationError>> {
        // Both maps have an entry for every candidate by now.
        let mut worker_states = self.candidates.values().zip(worker_states.values());
        let Some((first, worker_state)) = worker_states.next() else {
            unreachable!("an attempt has at least one candidate");
        };
        let job = &self.job;
        // Compare the first candidate with the job's dataset, and then the others with the first.
        let pinned = self.dataset.as_ref();
        if let Some(pinned) = pinned.filter(|pinned| **pinned != worker_state.dataset) {
            return Err(Box::new(FormationError::OtherDataset {
                job: job.clone(),
                worker: first.location(),
                given: worker_state.dataset.clone(),
                pinned: pinned.clone(),
            }));
        }
        match worker_states.find(|(_, other_state)| other_state.dataset != worker_state.dataset) {
            None => Ok(worker_state.dataset.clone()),
            Some((other, other_state)) => Err(Box::new(FormationError::Datasets {
                job: job.clone(),
                first: first.location(),
                first_dataset: worker_state.dataset.clone(),
                other: other.location(),
                other_dataset: other_state.dataset.clone(),
            })),
        }
    }

    /// Checks that all reported numerics classes match, and have the same code.
    fn check_same_numerics(&self) -> Result<(), Box<FormationError>> {
        let classes = self.candidates.values();
        let mut classes =
            classes.filter_map(|candidate| Some((candidate, candidate.numerics.as_ref()?)));
        let Some((first, first_class)) = classes.next() else {
            return Ok(());
        };
        for (other, other_class) in classes.clone() {
            if let Some(files) = crate::changed_code::edited_files(first_class, other_class) {
                return Err(Box::new(FormationError::Code {
                    job: self.job.clone(),
                    first: first.location(),
                    other: other.location(),
                    files,
                }));
            }
        }
        match classes.find(|(_, class)| !class.matches(first_class)) {
            None => Ok(()),
            Some((other, other_class)) => Err(Box::new(FormationError::Numerics {
                job: self.job.clone(),
                first: first.location(),
                first_class: first_class.clone(),
                other: other.location(),
                other_class: other_class.clone(),
            })),
        }
    }

    /// The candidates' common build; `None` if they differ, as during an upgrade.
    pub(super) fn build(&self) -> Option<String> {
        let mut builds = self.candidates.values().map(|candidate| &candidate.build);
        let first = builds.next()?;
        builds.all(|build| build == first).then(|| first.clone())
    }
}

/// The numerics class of the candidates. They all have the same class, which
/// [`FormationInput::plan`] or the code that admits joining workers has checked.
pub(super) fn common_numerics(candidates: &BTreeMap<WorkerId, Candidate>) -> Option<NumericsClass> {
    let mut candidates = candidates.values();
    candidates.find_map(|candidate| candidate.numerics.clone())
}
