//! A training job in the replicated state.
//!
//! A job trains in a series of *generations*, each a fixed set of workers called its *members*. An
//! *incarnation* is one process of a worker, so a replacement has the same worker id and a new
//! incarnation.

mod endings;
mod exit_report;
mod hangs;
mod phase;
pub(crate) mod record;
mod runs;
mod scheduling;
mod spares;
mod time_limit;
mod times;
mod worker;

use std::collections::BTreeMap;

use convoy_common::accounts::Actor;
use convoy_common::bucket::UploadNote;
use convoy_common::diagnostic::Diagnostic;
use convoy_common::goodput::TimeAccount;
use convoy_common::ids::{Attempt, Generation, JobId, ShardIndex, StepIndex, WorkerId, WorkerRef};
use convoy_common::inputs::Pins;
use convoy_common::job_kind::JobKind;
use convoy_common::not_finite::NotFiniteStep;
use convoy_common::owner::OwnerToken;
use convoy_common::scheduling::JobRequest;
use serde::{Deserialize, Serialize};

use crate::codec::is_default;
use crate::curve::{Curve, ValueCurves};
use crate::hardware::HardwareHistory;
use crate::keyed_queue::KeyedQueue;
use crate::lost_copies::LostCopy;
use crate::member_losses::MemberLosses;
use crate::numerics::{NodeExclusion, NumericsClass};
use crate::planned::PlannedGeneration;
use crate::records::{
    Checkpoint, ClassResults, DatasetFingerprint, Evaluation, GenerationRecord, Member, Progress,
};
use crate::spec::StoredSpec;
use crate::suspicion::Suspicion;
use crate::time_tracker::TimeTracker;

pub use crate::cluster::file_copies::FileCopy;
pub use crate::cluster::removals::RemovalRecord;
pub use endings::EndedJobCounts;
pub use exit_report::ExitReport;
pub use hangs::HangCount;
pub use phase::{JobPhase, PhaseName};
pub use record::JobRecord;
pub use runs::{CommandRuns, PastWorker};
pub use scheduling::SchedulingState;
pub use time_limit::RunningTime;
pub use times::JobTimes;
pub use worker::{AssignedWorker, DepartingWorker, ReplacedWorker, WorkerProcess};

/// One training run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Job {
    /// The spec's name followed by `number`.
    pub id: JobId,
    /// The job's sequence number in the cluster, from 1.
    pub number: u64,
    /// Marks folders on disk as belonging to this job. It is `None` for jobs submitted before
    /// cluster version 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner_token: Option<OwnerToken>,
    /// `None` if the submitter was not a user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<Actor>,
    pub spec: StoredSpec,
    #[serde(rename = "wanted")]
    pub max_workers: u32,
    /// Minimum size, priority and required node labels.
    #[serde(default, skip_serializing_if = "JobRequest::is_default")]
    pub request: JobRequest,
    #[serde(default, skip_serializing_if = "is_default")]
    #[serde(rename = "standing")]
    pub scheduling: SchedulingState,
    pub phase: JobPhase,
    /// The reason of [`JobPhase::Failed`] in its parts. It is `None` in other phases, and if the
    /// job failed before cluster version 8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<Box<Diagnostic>>,
    /// The reason, if the job was paused. Its workers then save the state and leave.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<String>,
    /// Set once the job's files are marked for deletion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removed: Option<RemovalRecord>,
    /// The newest incarnation of each worker, including exited ones.
    pub workers: BTreeMap<WorkerId, AssignedWorker>,
    /// How many of the `workers` the scheduler has released, that is, told to leave without
    /// replacement. The count is cached because every command needs the job's size.
    #[serde(skip)]
    pub(crate) released_workers: usize,
    /// Replaced incarnations, which hold their slots until their exit is reported.
    #[serde(default, skip_serializing_if = "KeyedQueue::is_empty")]
    pub departing: KeyedQueue<DepartingWorker>,
    /// The committed generations, oldest first; see [`crate::history`].
    pub generations: Vec<GenerationRecord>,
    /// The committed successor of the newest generation, until its start is reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub planned: Option<PlannedGeneration>,
    /// After a cluster recovery, the next generation's number must exceed this. Cleared when that
    /// generation forms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skipped_generations: Option<Generation>,
    /// Fixed by the first generation.
    pub dataset: Option<DatasetFingerprint>,
    /// The file lists that nodes found for the job's inputs. [`Job::pins`] also includes those of
    /// uploaded inputs.
    #[serde(default, skip_serializing_if = "Pins::is_empty")]
    pub inputs: Pins,
    /// The build of the newest generation's members, if known.
    #[serde(default)]
    pub build: Option<String>,
    /// Identifies the hardware and software that all members must share to get identical results,
    /// if reported. Fixed by the first generation or by a move to other hardware.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub numerics: Option<NumericsClass>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub hardware: HardwareHistory,
    /// The step up to which the members' states and results were verified to be identical.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verified: Option<StepIndex>,
    /// Nodes that the job no longer uses, oldest first; at most
    /// [`crate::limits::MAX_EXCLUDED_NODES`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "barred")]
    pub excluded_nodes: Vec<NodeExclusion>,
    /// The last committed progress report. Coarse, since it goes through the Raft log.
    pub progress: Option<Progress>,
    /// The time breakdown up to the last checkpoint restore, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_before: Option<TimeAccount>,
    /// The part of [`JobTimes::idle_ms`] after the last reported time breakdown. It is subtracted
    /// from the gap before the next breakdown, so that a pause does not count as waiting.
    #[serde(default, skip_serializing_if = "is_default")]
    pub pending_idle_ms: u64,
    /// `None` for a command, until the job has had slots, and before cluster version 8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_tracker: Option<Box<TimeTracker>>,
    /// Ordered from oldest to newest. Holds the newest [`crate::limits::MAX_EVALUATIONS`] and, from
    /// cluster version 5 on, also the best evaluation and the evaluations of `checkpoints`.
    pub evaluations: Vec<Evaluation>,
    /// The per-class results of the newest evaluation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub classes: Option<Box<ClassResults>>,
    /// The workers' explanations of steps that were skipped for NaN or infinite values, ordered by
    /// step.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub not_finite_steps: Vec<NotFiniteStep>,
    /// The number of leading epochs whose evaluations were dropped or belong to a fork's parent.
    /// Each had the same sample count and hash sum as its successor.
    #[serde(default, skip_serializing_if = "is_default")]
    pub forgotten_epochs: u32,
    /// Newest last; at most [`crate::limits::MAX_CHECKPOINTS`].
    pub checkpoints: Vec<Checkpoint>,
    /// Checkpoints awaiting deletion; at most [`crate::limits::MAX_CHECKPOINTS`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub released: Vec<Checkpoint>,
    /// Checkpoint copies that were lost and not replaced, ordered by step.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost_copies: Vec<LostCopy>,
    /// Consecutive member crashes with no completed step between them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub crashes: Option<Crashes>,
    /// Hangs with no progress between them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hangs: Option<HangCount>,
    /// Members lost since the job last made progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "deaths")]
    pub member_losses: Option<Box<MemberLosses>>,
    /// Failed attempts to form the next generation while all workers were connected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suspicion: Option<Suspicion>,
    /// Notes from users and tools; at most [`crate::limits::MAX_ANNOTATIONS`].
    pub annotations: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upload_note: Option<Box<UploadNote>>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub times: JobTimes,
    /// For a job that continues others from a bucket, when the first of them was submitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub began_unix_ms: Option<u64>,
    /// Loss, accuracy and throughput over time, sampled from `progress`.
    #[serde(default, skip_serializing_if = "Curve::is_empty")]
    pub curve: Curve,
    /// The values that a user's script logs, over time.
    #[serde(default, skip_serializing_if = "ValueCurves::is_empty")]
    pub value_curves: ValueCurves,
    /// The last [`crate::limits::MAX_REPLACED_WORKERS`], oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaced_workers: Vec<ReplacedWorker>,
    /// Copies of the job's loss and output files that were made when nodes drained, oldest first;
    /// at most [`crate::limits::MAX_FILE_COPIES`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub file_copies: Vec<FileCopy>,
    /// Empty unless the job runs an arbitrary command instead of training steps.
    #[serde(default, skip_serializing_if = "is_default")]
    pub runs: CommandRuns,
    /// Measured only for a job with a time limit.
    #[serde(default, skip_serializing_if = "is_default")]
    pub running_time: RunningTime,
    /// The job's size in a snapshot, when it was last measured; 0 before cluster version 8.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stored_bytes: u32,
}

/// Crashes of members at one step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Crashes {
    /// Completed steps when the generations of these members began.
    pub start: StepIndex,
    /// The first [`crate::limits::MAX_CRASHES`] workers that crashed, in order.
    pub workers: Vec<WorkerId>,
    /// The data shards that they owned.
    pub shards: Vec<ShardIndex>,
}

impl Job {
    #[must_use]
    pub fn newest_generation(&self) -> Option<&GenerationRecord> {
        self.generations.last()
    }

    /// The members of the newest generation, by rank.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        let newest = self.newest_generation().into_iter();
        newest.flat_map(|generation| &generation.members)
    }

    /// Whether this incarnation is one of the [`Self::members`].
    #[must_use]
    pub fn is_member(&self, worker: &WorkerRef) -> bool {
        self.newest_generation()
            .is_some_and(|newest| newest.members.has(worker))
    }

    /// The [`Self::members`] that have neither exited nor been evicted.
    pub fn live_members(&self) -> impl Iterator<Item = &Member> {
        self.members().filter(|member| self.is_live(&member.worker))
    }

    /// The entries of the workers that have neither exited nor been evicted.
    pub(crate) fn live_entries(&self) -> impl Iterator<Item = &AssignedWorker> {
        self.workers.values().filter(|worker| worker.is_live())
    }

    /// The minimum size of a generation.
    #[must_use]
    pub fn min_members(&self) -> u32 {
        match self.kind() {
            JobKind::Training => {
                let min = self.spec.bounds().min_workers;
                min.clamp(1, self.max_workers.max(1))
                    .max(self.min_workers_for_memory())
            }
            JobKind::Command(_) => self.max_workers,
        }
    }

    #[must_use]
    pub fn generation(&self, number: Generation) -> Option<&GenerationRecord> {
        self.generations
            .iter()
            .rfind(|generation| generation.number == number)
    }

    /// The newest generation that has reported work.
    #[must_use]
    pub fn newest_started(&self) -> Option<&GenerationRecord> {
        let mut newest_first = self.generations.iter().rev();
        newest_first.find(|generation| generation.started)
    }

    /// The number of the newest generation; 0 before the first.
    #[must_use]
    pub fn current_generation(&self) -> Generation {
        self.newest_generation()
            .map_or(Generation(0), |newest| newest.number)
    }

    /// The attempt that formed the newest generation; the lowest possible one before the first.
    #[must_use]
    pub fn current_attempt(&self) -> Attempt {
        self.newest_generation()
            .map_or_else(Attempt::default, |newest| newest.attempt)
    }

    /// The current incarnation of worker `id`.
    #[must_use]
    pub fn worker_ref(&self, id: WorkerId) -> Option<WorkerRef> {
        let incarnation = self.workers.get(&id)?.incarnation;
        Some(WorkerRef {
            job: self.id.clone(),
            worker: id,
            incarnation,
        })
    }

    /// Whether this incarnation is current and has neither exited nor been evicted.
    #[must_use]
    pub fn is_live(&self, worker: &WorkerRef) -> bool {
        let assigned = self.workers.get(&worker.worker);
        assigned.is_some_and(|entry| entry.incarnation == worker.incarnation && entry.is_live())
    }

    /// The workers that have neither exited nor been evicted.
    pub fn live_workers(&self) -> impl Iterator<Item = WorkerRef> {
        let live = self
            .workers
            .iter()
            .filter(|(_, assigned)| assigned.is_live());
        live.filter_map(|(id, _)| self.worker_ref(*id))
    }

    /// The phase shown to users: `Paused` only once all workers have left, `Waiting` while there
    /// are too few workers to train, and `Forming` while too few of them have joined a generation.
    #[must_use]
    pub fn state(&self) -> PhaseName {
        if self.is_command_running() {
            return PhaseName::Running;
        }
        if self.awaits_replacements() {
            return PhaseName::Forming;
        }
        self.state_by_slots()
    }

    /// Whether the job has trained and has enough workers, but can't continue until some of them
    /// have started. That lasts for as long as they fetch inputs, load, or fail and start again.
    pub(crate) fn awaits_replacements(&self) -> bool {
        let needed = self.min_members() as usize;
        let members = self.last_members();
        let live_members = members.filter(|member| self.is_live(&member.worker));
        self.paused.is_none()
            && live_members.take(needed).count() < needed
            && self.state_by_slots() == PhaseName::Training
    }

    /// Like [`Self::state`], but workers count as soon as they have a slot. The result is stored in
    /// rejections, which are replicated, so this logic must not change.
    pub(crate) fn state_by_slots(&self) -> PhaseName {
        let live = self.live_entries().count();
        let is_paused = self.paused.is_some() && !self.phase.is_over();
        if is_paused && live == 0 {
            PhaseName::Paused
        } else if self.phase == JobPhase::Training
            && !is_paused
            && live < self.min_members() as usize
        {
            PhaseName::Waiting
        } else {
            self.phase.name()
        }
    }

    /// Whether any worker process may still be running.
    #[must_use]
    pub fn has_processes(&self) -> bool {
        !self.departing.is_empty() || self.workers.values().any(AssignedWorker::holds_slot)
    }

    /// The epochs in the spec or, for a finished job, those it trained, which may be fewer.
    #[must_use]
    pub fn epochs(&self) -> u32 {
        match self.kind() {
            JobKind::Training => self.training_epochs(),
            JobKind::Command(_) => 0,
        }
    }

    fn training_epochs(&self) -> u32 {
        // The final checkpoint (`key.last`) records the number of trained epochs. If it is gone,
        // that number is in its lost copy, or in the record of the job's removal.
        let lost = self.lost_copies.last().map(|lost| &lost.checkpoint);
        let last = self
            .final_checkpoint()
            .or(lost.filter(|lost| lost.key.last));
        let last = last.map(|last| last.key.epoch.0);
        let before_removal = self.removed.as_ref().map(|removal| removal.epochs);
        last.or(before_removal).unwrap_or(self.spec.epochs())
    }

    /// `None` until the final checkpoint is committed.
    #[must_use]
    pub fn final_checkpoint(&self) -> Option<&Checkpoint> {
        self.checkpoints
            .iter()
            .rev()
            .find(|checkpoint| checkpoint.key.last)
    }
}
