//! The records stored for a job: generations, progress, evaluations and checkpoints.

mod digest;

use std::fmt;

use convoy_common::best::RankingMetric;
use convoy_common::goodput::TimeAccount;
use convoy_common::ids::{
    Attempt, EpochIndex, Generation, NodeId, Position, Rank, ShardIndex, StepIndex, WorkerRef,
};
use convoy_common::ledger::EpochSums;
use convoy_common::limits::{
    MAX_CLASS_NAME_BYTES, MAX_LISTED_CLASSES, MAX_METRIC_NAME_BYTES, MAX_METRICS,
};
use convoy_common::logged_values::LoggedValue;
use convoy_common::metrics::{EncodedEvaluation, Metrics};
pub use convoy_common::metrics::{EvaluationCounts, Metric};
use convoy_common::skipped::SkippedSamples;
use serde::{Deserialize, Serialize};

use crate::members::Members;
use crate::text::truncate_text;

pub use digest::Digest;

/// Identifies a dataset by the lengths of both splits and a hash over their headers, lengths and
/// labels. It must be equal for all workers of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatasetFingerprint {
    /// Samples of the training split.
    pub train_samples: u64,
    /// Samples of the test split.
    pub test_samples: u64,
    /// 32 bytes.
    pub index_hash: Digest,
}

impl fmt::Display for DatasetFingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            train_samples,
            test_samples,
            index_hash,
        } = self;
        write!(
            f,
            "{train_samples} training and {test_samples} test samples with index hash {index_hash}"
        )
    }
}

/// A worker's role in a generation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub worker: WorkerRef,
    /// The worker's index in the all-reduce ring.
    pub rank: Rank,
    /// `host:port` of its ring listener.
    pub data_address: String,
    /// The data shards (fixed parts of each batch) that it computes, ascending. A standby spare has
    /// none.
    pub shards: Vec<ShardIndex>,
}

/// A committed generation: a fixed set of workers that train together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GenerationRecord {
    /// Higher than that of any earlier generation.
    pub number: Generation,
    /// The attempt that formed it.
    pub attempt: Attempt,
    /// The generation it continues; 0 for the first.
    pub parent: Generation,
    /// Completed steps at its beginning.
    pub start: StepIndex,
    /// Ordered by rank. Cleared for old generations; see [`crate::limits::MAX_MEMBERSHIPS`].
    pub members: Members,
    /// The members' nodes, sorted; from cluster version 6 on. Cleared for old generations; see
    /// [`crate::limits::MAX_GENERATION_NODES`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<NodeId>,
    /// Whether a member reported work in it.
    pub started: bool,
    /// The reason, if this record marks a rollback. It then has no members, and all later history
    /// descends from it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored: Option<String>,
    /// Whether the rollback adopted a checkpoint after the cluster was recovered.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_recovery: bool,
    /// For a rollback, the step that the job had reached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reached: Option<StepIndex>,
}

impl GenerationRecord {
    /// Whether this generation was inherited from an earlier job, which this job continues from a
    /// bucket.
    pub(crate) fn is_inherited(&self) -> bool {
        // `Job::record` resets the attempts of the generations that it passes on.
        self.attempt == Attempt::default()
    }
}

/// A job's progress and throughput over all workers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Progress {
    pub position: Position,
    /// The current epoch, from 0.
    pub epoch: EpochIndex,
    /// Epochs of the whole job.
    pub epochs: u32,
    /// Steps of the whole job.
    pub steps: u64,
    /// Mean loss of the most recent reported step, or [`convoy_common::metrics::NO_LOSS`].
    pub loss: f64,
    /// Training accuracy of the most recent reported step, 0 to 1; negative for a network that has
    /// none.
    pub accuracy: f64,
    /// Images per second since training began, without evaluation and checkpoints.
    pub images_per_second: f64,
    /// Samples consumed by completed steps since the job's start.
    pub samples: u64,
    /// Seconds of the whole job that were spent in training steps.
    pub step_seconds: f64,
    /// Seconds that were spent in evaluations and checkpoints.
    pub other_seconds: f64,
    /// The first few steps whose gradients were not finite. Their samples were consumed, but their
    /// updates were skipped.
    pub skipped_steps: Vec<StepIndex>,
    /// The total number of skipped steps.
    pub skipped: u64,
    /// How often training workers had to wait for the coordinators to accept their reports.
    #[serde(default)]
    pub coordinator_waits: u64,
    /// The job's time breakdown since the last checkpoint restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<Box<TimeAccount>>,
    /// Only for a script: its learning rate, and what its steps have logged.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub values: Vec<LoggedValue>,
}

/// One evaluation over the whole test split, as stored in the log. Views use
/// [`Evaluation::all_metrics`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Evaluation {
    /// Completed steps of the evaluated state.
    pub step: StepIndex,
    /// The number of samples evaluated.
    pub samples: u64,
    /// Samples that were classified correctly.
    pub correct: u64,
    /// Mean cross-entropy per sample.
    pub loss: f64,
    /// The sample count and hash sum of the epoch that ended at this step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<EpochSums>,
    /// The same counts over the validation split, where there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub validation: Option<EvaluationCounts>,
    /// The network's custom metrics; at most [`convoy_common::limits::MAX_METRICS`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub metrics: Vec<Metric>,
    /// Ranks checkpoints instead of `correct`, if set. Higher is better.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub score: Option<u64>,
    /// Set if the network declares its own inputs or targets. `correct` is then meaningless, and
    /// `loss` is the network's own.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub without_accuracy: bool,
    /// The metric behind `score`; `None` from older workers and before cluster version 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ranking: Option<RankingMetric>,
    /// `None` if no sample was skipped, and also from older workers and before cluster version 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skipped_samples: Option<Box<SkippedSamples>>,
    /// Whether an older evaluation with the same score ranks higher, as under Lightning's and
    /// Hugging Face's Trainers. The cluster sets this for scripts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub older_wins_tie: bool,
}

/// The per-class results of an evaluation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClassResults {
    /// Completed steps of the evaluated state.
    pub step: StepIndex,
    /// The least accurate classes, worst first; at most
    /// [`convoy_common::limits::MAX_LISTED_CLASSES`].
    pub classes: Vec<ClassResult>,
}

impl ClassResults {
    /// Limits the number of classes and the length of their names.
    pub(crate) fn truncate_to_limits(&mut self) {
        self.classes.truncate(MAX_LISTED_CLASSES);
        for class in &mut self.classes {
            let confused_with = class.confused.as_mut().map(|(name, _)| name);
            for name in confused_with.into_iter().chain([&mut class.name]) {
                *name = truncate_text(std::mem::take(name), MAX_CLASS_NAME_BYTES);
            }
        }
    }
}

/// The evaluation result for one class.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClassResult {
    pub name: String,
    pub samples: u64,
    /// The samples that were classified correctly.
    pub correct: u64,
    /// The most frequent wrong prediction, and its count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confused: Option<(String, u64)>,
}

impl Evaluation {
    /// The value by which the best checkpoint is chosen. Higher is better.
    #[must_use]
    pub fn ranking_score(&self) -> u64 {
        let correct = self
            .validation
            .map_or(self.correct, |counts| counts.correct);
        self.score.unwrap_or(correct)
    }

    /// Limits the number of metrics and the length of their names.
    pub(crate) fn truncate_to_limits(&mut self) {
        self.metrics.truncate(MAX_METRICS);
        let names = self.metrics.iter_mut().map(|metric| &mut metric.name);
        for name in names.chain(
            self.ranking
                .as_mut()
                .map(|ranking_metric| &mut ranking_metric.metric),
        ) {
            *name = truncate_text(std::mem::take(name), MAX_METRIC_NAME_BYTES);
        }
    }

    /// The results without step and epoch.
    #[must_use]
    pub fn encoded(&self) -> EncodedEvaluation {
        EncodedEvaluation {
            test: EvaluationCounts {
                samples: self.samples,
                correct: self.correct,
                loss: self.loss,
            },
            validation: self.validation,
            without_accuracy: self.without_accuracy,
            metrics: self.metrics.clone(),
            score: self.score,
            ranking: self.ranking.clone(),
        }
    }

    /// The standard and custom metrics by name.
    #[must_use]
    pub fn all_metrics(&self) -> Metrics {
        self.encoded().into()
    }
}

/// One rank's part of a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slice {
    /// The rank that wrote it.
    pub rank: Rank,
    /// Relative to the checkpoint's folder.
    pub file: String,
    /// Size of the file.
    pub bytes: u64,
    /// BLAKE3 of the file, 32 bytes.
    pub blake3: Digest,
}

/// A slice with its writer's digest of the whole model.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SliceReport {
    pub slice: Slice,
    /// SHA-256 over parameters and buffers in name order; the same for every rank.
    pub weights_sha256: Digest,
}

/// Identifies a checkpoint: the state after `step` updates, as computed by the group of `attempt`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CheckpointKey {
    /// The generation that ran step `step - 1`.
    pub generation: Generation,
    /// The attempt that formed that generation.
    pub attempt: Attempt,
    /// Completed steps.
    pub step: StepIndex,
    /// Completed epochs.
    pub epoch: EpochIndex,
    /// Folder of slices and manifest.
    pub folder: String,
    /// Whether this is the job's final checkpoint.
    pub last: bool,
}

/// A worker's report that it wrote a whole copy of a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyReport {
    pub node: NodeId,
    /// The copy's folder on that node.
    pub folder: String,
    pub report: SliceReport,
}

/// A node that keeps a whole copy of a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    pub node: NodeId,
    /// The copy's folder on that node.
    pub folder: String,
    /// Whether this copy's manifest was reported as written.
    #[serde(default)]
    pub manifest_written: bool,
    /// Whether the node shares the folder with another holder. It can read the checkpoint, but is
    /// not listed as a separate copy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_shared: bool,
}

/// A committed checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    pub key: CheckpointKey,
    /// One slice per rank, or a single complete slice if several nodes each wrote a copy.
    pub slices: Vec<Slice>,
    /// SHA-256 over parameters and buffers in name order.
    pub weights_sha256: Digest,
    /// Whether a manifest was reported as written, for at least one copy.
    pub manifest_written: bool,
    /// The nodes that each have a whole copy; empty if the checkpoint is in one shared folder.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub holders: Vec<Holder>,
}

impl Checkpoint {
    /// Identifies the checkpoint within its job.
    #[must_use]
    pub fn id(&self) -> (Generation, StepIndex) {
        (self.key.generation, self.key.step)
    }

    #[must_use]
    pub fn holder(&self, node: &NodeId) -> Option<&Holder> {
        self.holders.iter().find(|holder| holder.node == *node)
    }

    pub(crate) fn noun(&self) -> &'static str {
        if self.key.last {
            "final model"
        } else {
            "checkpoint"
        }
    }

    /// Lists the checkpoint's folders and nodes for users.
    #[must_use]
    pub fn describe_locations(&self) -> String {
        let location = |holder: &&Holder| format!("{} on node {}", holder.folder, holder.node);
        let holders = Vec::from_iter(self.holders.iter().filter(|holder| !holder.is_shared));
        match holders.as_slice() {
            [] => self.key.folder.clone(),
            [writer] if writer.folder == self.key.folder => writer.folder.clone(),
            holders => holders
                .iter()
                .map(location)
                .collect::<Vec<_>>()
                .join(" and "),
        }
    }
}
