//! What is recorded about a job: members, progress, evaluations, checkpoints.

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
use convoy_common::metrics::{EncodedEvaluation, Metrics};
pub use convoy_common::metrics::{EvaluationCounts, Metric};
use convoy_common::skipped::SkippedSamples;
use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::text::cut;

/// A digest of some bytes, shown in hexadecimal. Compared, never computed here.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Digest(pub Vec<u8>);

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl Serialize for Digest {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // As bytes: derived, it would be a list of numbers, half of them two bytes long.
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Digest {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_byte_buf(DigestBytes)
    }
}

struct DigestBytes;

impl<'de> Visitor<'de> for DigestBytes {
    type Value = Digest;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the bytes of a digest")
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Digest, E> {
        Ok(Digest(bytes.to_vec()))
    }

    fn visit_byte_buf<E>(self, bytes: Vec<u8>) -> Result<Digest, E> {
        Ok(Digest(bytes))
    }

    /// For formats without bytes, as JSON.
    fn visit_seq<A: SeqAccess<'de>>(self, mut bytes: A) -> Result<Digest, A::Error> {
        let mut digest = Vec::new();
        while let Some(byte) = bytes.next_element()? {
            digest.push(byte);
        }
        Ok(Digest(digest))
    }
}

/// Lengths of both splits and a hash over their headers, lengths and labels: equal for all members of a job.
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

/// One worker's part in a generation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Who.
    pub worker: WorkerRef,
    /// Its place in the ring.
    pub rank: Rank,
    /// `host:port` of its ring listener.
    pub data_address: String,
    /// The data shards it owns, ascending.
    pub shards: Vec<ShardIndex>,
}

/// A committed membership of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GenerationRecord {
    /// Its number, larger than that of any before it.
    pub number: Generation,
    /// The attempt that formed it.
    pub attempt: Attempt,
    /// The generation it continues; 0 for the first.
    pub parent: Generation,
    /// Completed steps at its beginning.
    pub start: StepIndex,
    /// Its members by rank; forgotten of old ones, see [`crate::limits::MAX_MEMBERSHIPS`].
    pub members: Vec<Member>,
    /// Whether a member reported work in it.
    pub started: bool,
    /// Why the job went back to a checkpoint, or to its beginning, if this stands for that. It has no members, and what
    /// doesn't descend from it is no part of the job's history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored: Option<String>,
    /// Steps that were known to be complete when the job went back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reached: Option<StepIndex>,
}

/// How far a job is and how fast, over all workers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Progress {
    /// Where the reporting worker stands.
    pub position: Position,
    /// The epoch it is in, from 0.
    pub epoch: EpochIndex,
    /// Epochs of the whole job.
    pub epochs: u32,
    /// Steps of the whole job.
    pub steps: u64,
    /// Mean loss of the most recent reported step, or [`convoy_common::metrics::NO_LOSS`].
    pub loss: f64,
    /// Training accuracy of the most recent reported step, 0 to 1; negative for a network that has none.
    pub accuracy: f64,
    /// Images per second since training began, without evaluation and checkpoints.
    pub images_per_second: f64,
    /// Samples consumed by completed steps since the job's start.
    pub samples: u64,
    /// Seconds of the whole job that were spent in training steps.
    pub step_seconds: f64,
    /// Seconds that were spent in evaluations and checkpoints.
    pub other_seconds: f64,
    /// The first steps whose gradients were not finite: consumed and skipped.
    pub skipped_steps: Vec<StepIndex>,
    /// How many there are.
    pub skipped: u64,
    /// How often workers that trained had to wait for the coordinators to take their reports.
    #[serde(default)]
    pub coordinator_waits: u64,
    /// Where the job's time went, since it last went back to a checkpoint if it did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<Box<TimeAccount>>,
}

/// One evaluation over the whole test split, as it is logged. Views read [`Evaluation::measured`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Evaluation {
    /// Completed steps of the evaluated state.
    pub step: StepIndex,
    /// Samples looked at.
    pub samples: u64,
    /// Samples that were classified correctly.
    pub correct: u64,
    /// Mean cross-entropy per sample.
    pub loss: f64,
    /// What the epoch took that ended with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<EpochSums>,
    /// The same counts over the validation split, where there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub validation: Option<EvaluationCounts>,
    /// Metrics that the network has of its own; at most [`convoy_common::limits::MAX_METRICS`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub metrics: Vec<Metric>,
    /// Where something else than right answers decides which state is the best: the higher, the better.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub score: Option<u64>,
    /// The network declares inputs or targets: `correct` says nothing, and `loss` is its own.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub without_accuracy: bool,
    /// The metric that `score` is made of; none from older workers and below cluster version 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ranking: Option<RankingMetric>,
    /// None if none was skipped, from older workers and below cluster version 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skipped_samples: Option<Box<SkippedSamples>>,
}

/// What an evaluation made of single classes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClassResults {
    /// Completed steps of the evaluated state.
    pub step: StepIndex,
    /// Those with the lowest accuracy, the lowest first; at most [`convoy_common::limits::MAX_LISTED_CLASSES`].
    pub classes: Vec<ClassResult>,
}

impl ClassResults {
    /// Leaves as many and as long names as are kept.
    pub(crate) fn cut(&mut self) {
        self.classes.truncate(MAX_LISTED_CLASSES);
        for class in &mut self.classes {
            let other = class.confused.as_mut().map(|(name, _)| name);
            for name in other.into_iter().chain([&mut class.name]) {
                *name = cut(std::mem::take(name), MAX_CLASS_NAME_BYTES);
            }
        }
    }
}

/// What an evaluation made of a class.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClassResult {
    /// Its name.
    pub name: String,
    /// Samples of it.
    pub samples: u64,
    /// Samples of it that were classified correctly.
    pub correct: u64,
    /// The class that the others were most often mistaken for, and how often.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confused: Option<(String, u64)>,
}

impl Evaluation {
    /// What the best state is chosen by: the higher, the better.
    #[must_use]
    pub fn decisive(&self) -> u64 {
        let correct = self
            .validation
            .map_or(self.correct, |counts| counts.correct);
        self.score.unwrap_or(correct)
    }

    /// Cuts what is over the limits: the number of metrics, and the length of their names.
    pub(crate) fn cut(&mut self) {
        self.metrics.truncate(MAX_METRICS);
        let names = self.metrics.iter_mut().map(|metric| &mut metric.name);
        for name in names.chain(self.ranking.as_mut().map(|best| &mut best.metric)) {
            *name = cut(std::mem::take(name), MAX_METRIC_NAME_BYTES);
        }
    }

    /// Without its step and epoch.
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

    /// All of its metrics by name.
    #[must_use]
    pub fn measured(&self) -> Metrics {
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

/// A slice together with what its writer says about the whole state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SliceReport {
    /// The slice.
    pub slice: Slice,
    /// SHA-256 over parameters and buffers in name order; the same for every rank.
    pub weights_sha256: Digest,
}

/// Which checkpoint: the state after `step` updates, as the collective of `attempt` reached it.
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
    /// Whether the job ends with it.
    pub last: bool,
}

/// A whole copy of a checkpoint, as whoever wrote it tells.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyReport {
    /// The machine that keeps it.
    pub node: NodeId,
    /// Where it lies there.
    pub folder: String,
    /// What it is.
    pub report: SliceReport,
}

/// A node that keeps a whole copy of a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    /// The machine.
    pub node: NodeId,
    /// Where the copy lies there.
    pub folder: String,
    /// Whether the manifest was reported to lie beside it.
    #[serde(default)]
    pub manifest_written: bool,
    /// Whether the node found the checkpoint in a folder that it shares with another holder. It can
    /// read it like any holder, but is not listed as a copy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_shared: bool,
}

/// A committed checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// Which one.
    pub key: CheckpointKey,
    /// One slice per rank; a single one, which is all of it, where members on several nodes wrote a copy each.
    pub slices: Vec<Slice>,
    /// SHA-256 over parameters and buffers in name order.
    pub weights_sha256: Digest,
    /// Whether it was reported that the manifest lies beside the slices; with holders, by one of them.
    pub manifest_written: bool,
    /// The nodes that each keep all of it, as they have no folder in common; none where one folder holds it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub holders: Vec<Holder>,
}

impl Checkpoint {
    /// Identifies it within its job.
    #[must_use]
    pub fn id(&self) -> (Generation, StepIndex) {
        (self.key.generation, self.key.step)
    }

    /// Its copy on this node.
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

    /// Where it lies, in words.
    #[must_use]
    pub fn places(&self) -> String {
        let place = |holder: &&Holder| format!("{} on node {}", holder.folder, holder.node);
        let holders = Vec::from_iter(self.holders.iter().filter(|holder| !holder.is_shared));
        match holders.as_slice() {
            [] => self.key.folder.clone(),
            [writer] if writer.folder == self.key.folder => writer.folder.clone(),
            holders => holders.iter().map(place).collect::<Vec<_>>().join(" and "),
        }
    }
}
