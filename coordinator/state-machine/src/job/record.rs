//! A job's *record*: the part of its state that is stored next to its checkpoints in an object
//! storage bucket. A new job, in any cluster, can inherit the record and so continue the old job.

use convoy_common::bucket::DATA_ANNOTATION;
use convoy_common::goodput::Waits;
use convoy_common::ids::{Attempt, Generation, JobId, NodeId, StepIndex};
use convoy_common::inputs::Pins;
use serde::{Deserialize, Serialize};

use super::{Job, JobPhase};
use crate::curve::CurvePoint;
use crate::limits::{MAX_CHECKPOINTS, MAX_EVALUATIONS, MAX_PATH_BYTES, MAX_REASON_BYTES};
use crate::members::Members;
use crate::numerics::NumericsClass;
use crate::records::{
    Checkpoint, DatasetFingerprint, Evaluation, GenerationRecord, Holder, Progress,
};

/// A placeholder node name. It is listed as the location of an inherited checkpoint until a real
/// node has downloaded the checkpoint from the bucket.
const BUCKET_NODE: &str = "convoy-bucket";

/// The limit on step and generation numbers in a record. It is far above those of any real job, and
/// far below an overflow.
const MAX_COUNT: u64 = 1 << 48;

/// The fields are those of [`Job`], without nodes, workers and secrets.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobRecord {
    pub id: JobId,
    pub spec_json: String,
    pub workers: u32,
    pub began_unix_ms: Option<u64>,
    pub is_finished: bool,
    pub dataset: Option<DatasetFingerprint>,
    /// See [`DATA_ANNOTATION`].
    pub data_digest: Option<String>,
    /// Includes checkpoints that have not been uploaded to the bucket.
    pub checkpoints: Vec<Checkpoint>,
    /// The inputs that the continuing job inherits. This is set only in a record that is submitted
    /// with a new job. In a bucket it is empty, because that format is frozen; there, the object
    /// names in the job's folder show which inputs exist.
    #[serde(default, skip_serializing_if = "Pins::is_empty")]
    pub inputs: Pins,
    pub(crate) generations: Vec<GenerationRecord>,
    evaluations: Vec<Evaluation>,
    forgotten_epochs: u32,
    numerics: Option<NumericsClass>,
    hardware_moves: Vec<Generation>,
    progress: Option<Progress>,
    curve: Vec<CurvePoint>,
}

impl JobRecord {
    /// The step of the best checkpoint.
    #[must_use]
    pub fn best_step(&self) -> Option<StepIndex> {
        crate::retention::best_checkpoint(&self.checkpoints, &self.evaluations)
    }

    /// Whether the record is well-formed and within limits. It comes from outside the cluster, so
    /// it is not trusted.
    pub(crate) fn is_valid(&self) -> bool {
        let (generations, checkpoints) = (&self.generations, &self.checkpoints);
        // Gather every epoch and step number, to check below that none can overflow.
        let sums = self.evaluations.iter().filter_map(|entry| entry.epoch);
        let epochs = sums.map(|sums| sums.epoch.0).chain([self.forgotten_epochs]);
        let epochs = epochs.chain(checkpoints.iter().map(|entry| entry.key.epoch.0));
        let mut epochs = epochs.chain(self.progress.iter().map(|last| last.epoch.0));
        let steps = self.curve.iter().map(|point| point.step);
        let steps = steps.chain(generations.iter().map(|entry| entry.start));
        let steps = steps.chain(self.evaluations.iter().map(|entry| entry.step));
        let mut steps = steps.chain(self.progress.iter().map(|last| last.position.step));
        generations.is_sorted_by(|a, b| a.number < b.number)
            && generations.iter().all(|entry| {
                entry.parent < entry.number
                    && entry.number.0 < MAX_COUNT
                    && entry.members.is_empty()
                    && entry.nodes.is_empty()
                    && entry.restored.as_ref().map_or(0, String::len) <= MAX_REASON_BYTES
            })
            && (1..=MAX_CHECKPOINTS).contains(&checkpoints.len())
            && checkpoints.is_sorted_by(|a, b| a.key.step < b.key.step)
            && checkpoints.iter().all(|Checkpoint { key, .. }| {
                key.step.0 < MAX_COUNT
                    && key.folder.len() <= MAX_PATH_BYTES
                    && generations
                        .iter()
                        .any(|entry| entry.number == key.generation)
            })
            && self.evaluations.len() <= 2 * MAX_EVALUATIONS
            && epochs.all(|epoch| epoch < u32::MAX)
            && steps.all(|step| step.0 < MAX_COUNT)
    }
}

impl Job {
    /// The checkpoints that belong in the bucket, ordered by step, including those that nodes have
    /// lost.
    #[must_use]
    pub fn bucket_checkpoints(&self) -> Vec<&Checkpoint> {
        let lost = self.lost_copies.iter().map(|lost| &lost.checkpoint);
        let all = self.checkpoints.iter().chain(lost);
        let mut all = Vec::from_iter(all.filter(|checkpoint| checkpoint.manifest_written));
        all.sort_by_key(|checkpoint| checkpoint.key.step);
        all.dedup_by_key(|checkpoint| checkpoint.key.step);
        all.split_off(all.len().saturating_sub(MAX_CHECKPOINTS))
    }

    /// When training first began: the submission time of the earliest job that this job continues,
    /// or else its own.
    #[must_use]
    pub fn training_began_unix_ms(&self) -> Option<u64> {
        self.began_unix_ms.or(self.times.submitted)
    }

    /// Builds the job's record. `spec_json` is the spec without its secrets.
    #[must_use]
    pub fn record(&self, spec_json: String) -> JobRecord {
        // Reset the attempt numbers. Otherwise the next cluster would reject its own,
        // lower-numbered attempts to form a generation as stale.
        let generations = self.generations.iter().map(|entry| GenerationRecord {
            attempt: Attempt::default(),
            members: Members::default(),
            nodes: Vec::new(),
            restored: entry.restored.clone(),
            ..*entry
        });
        JobRecord {
            id: self.id.clone(),
            spec_json,
            workers: self.max_workers,
            began_unix_ms: self.training_began_unix_ms(),
            is_finished: matches!(self.phase, JobPhase::Finished { .. }),
            dataset: self.dataset.clone(),
            data_digest: self.annotations.get(DATA_ANNOTATION).cloned(),
            checkpoints: self.bucket_checkpoints().into_iter().cloned().collect(),
            inputs: Pins::new(),
            generations: generations.collect(),
            evaluations: self.evaluations.clone(),
            forgotten_epochs: self.forgotten_epochs,
            numerics: self.numerics.clone(),
            hardware_moves: self.hardware.moves.clone(),
            // The record format is frozen, and has no room for waits or logged values.
            progress: self.progress.clone().map(in_record_format),
            curve: self.curve.points().to_vec(),
        }
    }

    /// Whether the job continues another, and has not trained itself yet.
    #[must_use]
    pub fn has_only_inherited_generations(&self) -> bool {
        let newest = self.generations.last();
        self.spec.has_bucket() && newest.is_some_and(GenerationRecord::is_inherited)
    }

    /// Gives a new job the history of `record`.
    pub(crate) fn inherit(&mut self, record: JobRecord) {
        self.phase = JobPhase::Training;
        self.dataset = record.dataset;
        self.inputs = record.inputs;
        self.began_unix_ms = record.began_unix_ms;
        self.generations = record.generations;
        self.evaluations = record.evaluations;
        self.evaluations
            .iter_mut()
            .for_each(Evaluation::truncate_to_limits);
        self.forgotten_epochs = record.forgotten_epochs;
        self.numerics = record.numerics.map(NumericsClass::truncated);
        self.hardware.moves = record.hardware_moves;
        // The new job measures its own time, so the old time breakdown is dropped.
        let progress = record.progress.map(in_record_format);
        self.progress = progress.map(|last| Progress { time: None, ..last });
        for point in record.curve {
            self.curve.add(point);
        }
        self.checkpoints = record.checkpoints;
        for checkpoint in &mut self.checkpoints {
            checkpoint.manifest_written = true;
            checkpoint.holders = vec![Holder::complete(
                bucket_node(),
                checkpoint.key.folder.clone(),
            )];
        }
    }
}

impl Checkpoint {
    /// Whether the checkpoint is inherited, and no node has downloaded it yet.
    #[must_use]
    pub fn awaits_download(&self) -> bool {
        matches!(&self.holders[..], [holder] if holder.node.as_str() == BUCKET_NODE)
    }
}

pub(crate) fn bucket_node() -> NodeId {
    NodeId::try_from(BUCKET_NODE.to_owned()).expect("the constant is a valid name")
}

fn in_record_format(mut progress: Progress) -> Progress {
    progress.values.clear();
    if let Some(time) = &mut progress.time {
        time.waits = Waits::default();
    }
    progress
}
