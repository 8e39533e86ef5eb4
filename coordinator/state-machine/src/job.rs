//! One training run as the state machine holds it.

mod endings;
mod obituary;
mod phase;
mod standing;
mod times;
mod worker;

use std::collections::BTreeMap;

use convoy_common::accounts::Actor;
use convoy_common::goodput::TimeAccount;
use convoy_common::ids::{Attempt, Generation, JobId, ShardIndex, StepIndex, WorkerId, WorkerRef};
use convoy_common::inputs::Pins;
use convoy_common::owner::OwnerToken;
use convoy_common::scheduling::JobRequest;
use serde::{Deserialize, Serialize};

use crate::curve::Curve;
use crate::deaths::Deaths;
use crate::hardware::Hardware;
use crate::lost_copies::LostCopy;
use crate::numerics::{Barred, NumericsClass};
use crate::planned::Planned;
use crate::records::{
    Checkpoint, ClassResults, DatasetFingerprint, Evaluation, GenerationRecord, Member, Progress,
};
use crate::spec::StoredSpec;
use crate::suspicion::Suspicion;

pub use crate::cluster::removals::Removed;
pub use endings::Endings;
pub use obituary::Obituary;
pub use phase::{JobPhase, PhaseName};
pub use standing::Standing;
pub use times::JobTimes;
pub use worker::{AssignedWorker, Departing, WorkerProcess};

/// One training run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Job {
    /// Its spec's name and `number`.
    pub id: JobId,
    /// Counts the jobs of the cluster, from 1.
    pub number: u64,
    /// Marks its folders; none if it was submitted before cluster version 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner_token: Option<OwnerToken>,
    /// Who submitted it; none if that was no user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<Actor>,
    /// What to train.
    pub spec: StoredSpec,
    /// The most workers that it may have.
    pub wanted: u32,
    /// What else it asks of the scheduler.
    #[serde(default, skip_serializing_if = "JobRequest::is_default")]
    pub request: JobRequest,
    /// What the scheduler has seen of it.
    #[serde(default, skip_serializing_if = "Standing::is_untouched")]
    pub standing: Standing,
    /// Where it stands.
    pub phase: JobPhase,
    /// Why it rests, if someone paused it: its workers save the state and leave.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<String>,
    /// Set once its files were given up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removed: Option<Removed>,
    /// Its workers, each in its newest life, also those that ended.
    pub workers: BTreeMap<WorkerId, AssignedWorker>,
    /// Lives that were replaced before their end was reported: they hold their slots until then.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub departing: Vec<Departing>,
    /// Its committed memberships, oldest first. Each names the one that it continues; see [`crate::history`].
    pub generations: Vec<GenerationRecord>,
    /// The committed successor of the newest one, while nobody told that it began.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub planned: Option<Planned>,
    /// From a recovery of the cluster until its next generation: no number up to this one is used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skipped_generations: Option<Generation>,
    /// What its members train on, fixed by the first generation.
    pub dataset: Option<DatasetFingerprint>,
    /// The inputs that nodes pinned for it; [`Job::pins`] has the uploaded ones too.
    #[serde(default, skip_serializing_if = "Pins::is_empty")]
    pub inputs: Pins,
    /// How the build of the newest generation's members names itself, as far as is known.
    #[serde(default)]
    pub build: Option<String>,
    /// What the bits of its members depend on, fixed by the first generation or by a move; none where nobody said so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub numerics: Option<NumericsClass>,
    /// Its moves to other hardware, and where that of its present kind is.
    #[serde(default, skip_serializing_if = "Hardware::is_untouched")]
    pub hardware: Hardware,
    /// Completed steps up to which members were found to hold and compute the same; none until that was looked at.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verified: Option<StepIndex>,
    /// Machines that it does without, oldest first; at most [`crate::limits::MAX_BARRED_NODES`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub barred: Vec<Barred>,
    /// The progress recorded last; coarse, since it goes through the log.
    pub progress: Option<Progress>,
    /// Where its time went until it last went back to a checkpoint, if it did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_before: Option<TimeAccount>,
    /// The part of [`JobTimes::idle_ms`] that lies after the recorded account. It is left out of
    /// the gap before the next one.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub pending_idle_ms: u64,
    /// Newest last; the newest [`crate::limits::MAX_EVALUATIONS`], and from cluster version 5 on also
    /// the best one and those of `checkpoints`.
    pub evaluations: Vec<Evaluation>,
    /// Of the newest evaluation, class by class.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub classes: Option<Box<ClassResults>>,
    /// Epochs whose evaluations are not kept any more, or are those of a fork's parent. They followed on each other, and each took the same as the one after it.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub forgotten_epochs: u32,
    /// Newest last; at most [`crate::limits::MAX_CHECKPOINTS`].
    pub checkpoints: Vec<Checkpoint>,
    /// Checkpoints that are not kept, and whose files may still be there; at most [`crate::limits::MAX_CHECKPOINTS`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub released: Vec<Checkpoint>,
    /// Copies that are gone and were not replaced, by step.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost_copies: Vec<LostCopy>,
    /// Crashes of members that came one after the other without a step between them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub crashes: Option<Crashes>,
    /// Losses of members since it last made new progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deaths: Option<Box<Deaths>>,
    /// Why the next generation is not formed although all are heard, if it is not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suspicion: Option<Suspicion>,
    /// What people and tools noted about it; at most [`crate::limits::MAX_ANNOTATIONS`].
    pub annotations: BTreeMap<String, String>,
    /// When what happened to it.
    #[serde(default, skip_serializing_if = "JobTimes::is_unknown")]
    pub times: JobTimes,
    /// How its loss, accuracy and speed went; coarse, as the progress is.
    #[serde(default, skip_serializing_if = "Curve::is_empty")]
    pub curve: Curve,
}

fn is_zero<T: Default + PartialEq>(count: &T) -> bool {
    *count == T::default()
}

/// Crashes of members at one step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Crashes {
    /// Completed steps when the generations of these members began.
    pub start: StepIndex,
    /// Who crashed, in this order; only the first [`crate::limits::MAX_CRASHES`].
    pub workers: Vec<WorkerId>,
    /// The data shards that they owned.
    pub shards: Vec<ShardIndex>,
}

impl Job {
    /// The newest committed membership.
    #[must_use]
    pub fn newest_generation(&self) -> Option<&GenerationRecord> {
        self.generations.last()
    }

    /// The members of the newest committed membership, by rank.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        let newest = self.newest_generation().into_iter();
        newest.flat_map(|generation| &generation.members)
    }

    /// Fewer members make no generation.
    #[must_use]
    pub fn least_members(&self) -> u32 {
        let least = self.spec.bounds().min_workers;
        least.clamp(1, self.wanted.max(1))
    }

    /// The committed membership with this number.
    #[must_use]
    pub fn generation(&self, number: Generation) -> Option<&GenerationRecord> {
        let newest_first = self.generations.iter().rev();
        let mut found = newest_first.filter(|generation| generation.number == number);
        found.next()
    }

    /// The newest committed membership in which work was reported.
    #[must_use]
    pub fn newest_started(&self) -> Option<&GenerationRecord> {
        let mut newest_first = self.generations.iter().rev();
        newest_first.find(|generation| generation.started)
    }

    /// The number of the newest committed membership; 0 before the first.
    #[must_use]
    pub fn current_generation(&self) -> Generation {
        self.newest_generation()
            .map_or(Generation(0), |newest| newest.number)
    }

    /// The attempt that formed the newest committed membership; the smallest there is before the first.
    #[must_use]
    pub fn current_attempt(&self) -> Attempt {
        self.newest_generation()
            .map_or_else(Attempt::default, |newest| newest.attempt)
    }

    /// The full name of its worker `id`, if it has one.
    #[must_use]
    pub fn worker_ref(&self, id: WorkerId) -> Option<WorkerRef> {
        let incarnation = self.workers.get(&id)?.incarnation;
        Some(WorkerRef {
            job: self.id.clone(),
            worker: id,
            incarnation,
        })
    }

    /// Whether exactly this life of a worker may work.
    #[must_use]
    pub fn is_live(&self, worker: &WorkerRef) -> bool {
        let assigned = self.workers.get(&worker.worker);
        assigned.is_some_and(|known| known.incarnation == worker.incarnation && known.is_live())
    }

    /// The full names of its workers that may work.
    pub fn live_workers(&self) -> impl Iterator<Item = WorkerRef> {
        let live = self
            .workers
            .iter()
            .filter(|(_, assigned)| assigned.is_live());
        live.filter_map(|(id, _)| self.worker_ref(*id))
    }

    /// Where it stands as people see it: paused once nobody works at it any more, and waiting
    /// while it has too few workers to train.
    #[must_use]
    pub fn state(&self) -> PhaseName {
        let live = self.workers.values().filter(|one| one.is_live()).count();
        let is_paused = self.paused.is_some() && !self.phase.is_over();
        if is_paused && live == 0 {
            PhaseName::Paused
        } else if self.phase == JobPhase::Training
            && !is_paused
            && live < self.least_members() as usize
        {
            PhaseName::Waiting
        } else {
            self.phase.name()
        }
    }

    /// Whether a process of one of its workers may still be there.
    #[must_use]
    pub fn has_processes(&self) -> bool {
        !self.departing.is_empty() || self.workers.values().any(AssignedWorker::holds_slot)
    }

    /// Epochs of the job: once it is finished, those that it trained, which may be fewer than its spec allows.
    #[must_use]
    pub fn epochs(&self) -> u32 {
        let lost = self.lost_copies.last().map(|lost| &lost.checkpoint);
        let last = self.last_checkpoint().or(lost.filter(|lost| lost.key.last));
        let last = last.map(|last| last.key.epoch.0);
        let removed = self.removed.as_ref().map(|removed| removed.epochs);
        last.or(removed).unwrap_or(self.spec.epochs())
    }

    /// The checkpoint the job ends with, if it is committed.
    #[must_use]
    pub fn last_checkpoint(&self) -> Option<&Checkpoint> {
        self.checkpoints
            .iter()
            .rev()
            .find(|checkpoint| checkpoint.key.last)
    }
}
