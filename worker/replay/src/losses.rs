//! The format of the *loss files*, to which each worker appends the losses of its samples after
//! every step.
//!
//! A file starts with [`MAGIC`], followed by length-delimited [`StepLosses`] messages. A step that
//! was repeated after a failure is recorded several times. The record with the highest *generation*
//! counts; that number increases whenever the job's set of workers changes.

use convoy_common::ids::{Generation, WorkerRef};
use half::f16;
use prost::Message;

/// The last byte is the version of the format.
pub const MAGIC: &[u8; 8] = b"CVYLOSS2";
/// Stored files of this version differ only in having no [`StepLosses::values`].
const FIRST_MAGIC: &[u8; 8] = b"CVYLOSS1";

const FILE_PREFIX: &str = "losses-g";
const FILE_SUFFIX: &str = ".bin";

/// The file, in the job's checkpoint folder, that a worker begins in `generation`.
pub fn file_name(generation: Generation, worker: &WorkerRef) -> String {
    let id = worker.worker;
    let incarnation = worker.incarnation;
    format!("{FILE_PREFIX}{generation}-worker-{id}.i{incarnation}{FILE_SUFFIX}")
}

/// Whether `name` is the name of a loss file. A name that contains a folder never is.
pub fn is_file_name(name: &str) -> bool {
    name.starts_with(FILE_PREFIX) && name.ends_with(FILE_SUFFIX) && !name.contains(['/', '\0'])
}

/// One worker's record of one step.
#[derive(Clone, PartialEq, Message)]
pub struct StepLosses {
    #[prost(uint64, tag = "1")]
    pub generation: u64,
    #[prost(uint64, tag = "2")]
    pub step: u64,
    /// The mean loss over the samples of all workers, at full precision.
    #[prost(double, tag = "3")]
    pub loss: f64,
    #[prost(bool, tag = "4")]
    pub is_skipped: bool,
    /// Empty if the job's loss function gives no per-sample values.
    #[prost(message, repeated, tag = "5")]
    pub shards: Vec<ShardLosses>,
    /// The accuracy over the samples of all workers; `None` unless the network is a classifier.
    #[prost(float, optional, tag = "6")]
    pub accuracy: Option<f32>,
    #[prost(double, tag = "7")]
    pub learning_rate: f64,
    /// What a script logged in this step.
    #[prost(message, repeated, tag = "8")]
    pub values: Vec<StepValue>,
}

#[derive(Clone, PartialEq, Message)]
pub struct StepValue {
    #[prost(string, tag = "1")]
    pub name: String,
    /// The mean over the samples of all workers.
    #[prost(double, tag = "2")]
    pub value: f64,
}

/// The per-sample results of one data shard (part of a batch). Labels and predictions are empty
/// unless the network is a classifier.
#[derive(Clone, PartialEq, Message)]
pub struct ShardLosses {
    #[prost(uint32, tag = "1")]
    pub shard: u32,
    #[prost(uint64, repeated, tag = "2")]
    samples: Vec<u64>,
    /// In f16, little endian.
    #[prost(bytes = "vec", tag = "3")]
    losses: Vec<u8>,
    /// The class plus 1, or 0 for none.
    #[prost(uint32, repeated, tag = "4")]
    labels: Vec<u32>,
    /// Like `labels`.
    #[prost(uint32, repeated, tag = "5")]
    predictions: Vec<u32>,
}

/// The model's result for one sample in a training step.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct SampleLoss {
    /// The index in the training split.
    pub sample: u64,
    /// May be NaN or infinite.
    pub loss: f32,
    pub label: Option<u32>,
    pub prediction: Option<u32>,
}

impl ShardLosses {
    pub fn new(shard: u32, samples: &[SampleLoss]) -> Self {
        let has_classes = samples.iter().any(|sample| sample.label.is_some());
        // Encodes the labels or the predictions. Both are left empty if no sample has a label.
        let classes = |class: fn(&SampleLoss) -> Option<u32>| {
            let classes = samples.iter().filter(|_| has_classes).map(class);
            Vec::from_iter(classes.map(|class| class.map_or(0, |class| class.saturating_add(1))))
        };
        let narrow = |sample: &SampleLoss| {
            // Clamp finite losses so that they don't overflow to infinity in f16.
            let limit = match sample.loss.is_finite() {
                true => f16::MAX.to_f32(),
                false => f32::INFINITY,
            };
            f16::from_f32(sample.loss.clamp(-limit, limit)).to_le_bytes()
        };
        Self {
            shard,
            samples: samples.iter().map(|sample| sample.sample).collect(),
            losses: samples.iter().flat_map(narrow).collect(),
            labels: classes(|sample| sample.label),
            predictions: classes(|sample| sample.prediction),
        }
    }

    pub fn samples(&self) -> impl Iterator<Item = SampleLoss> {
        let class = |classes: &[u32], row: usize| classes.get(row)?.checked_sub(1);
        let rows = self.samples.iter().zip(self.losses.as_chunks().0);
        rows.enumerate()
            .map(move |(row, (sample, loss))| SampleLoss {
                sample: *sample,
                loss: f16::from_le_bytes(*loss).to_f32(),
                label: class(&self.labels, row),
                prediction: class(&self.predictions, row),
            })
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the per-sample loss file is corrupt or was written by a different version of Convoy")]
pub struct NotALossFile;

/// The records of a file. They end at the first one that is incomplete or damaged, since a worker
/// may be killed while it writes.
///
/// # Errors
/// If the file does not begin with the magic bytes.
pub fn read(file: &[u8]) -> Result<impl Iterator<Item = StepLosses>, NotALossFile> {
    let (header, mut rest) = file.split_at(MAGIC.len().min(file.len()));
    // A file that is empty or ends within the magic bytes is accepted, and has no records.
    if !MAGIC.starts_with(header) && header != FIRST_MAGIC {
        return Err(NotALossFile);
    }
    let records = std::iter::from_fn(move || StepLosses::decode_length_delimited(&mut rest).ok());
    // After a power failure a file may end in zeros, which decode as records of step 0.
    Ok(records.take_while(|record| record.step > 0))
}

/// The results of a data shard that are available after a step without extra computation.
#[derive(Clone, Debug, PartialEq)]
pub struct ShardOutputs {
    pub shard: u32,
    pub samples: Vec<u64>,
    /// Negative for an unlabelled sample. Empty unless the network classifies.
    pub labels: Vec<i64>,
    pub scores: Scores,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Scores {
    /// A classifier's logits, one row per sample. The loss is computed as plain cross-entropy.
    Logits(Vec<f32>),
    /// `predictions` is empty unless the network classifies.
    Losses {
        losses: Vec<f32>,
        predictions: Vec<i64>,
    },
}

impl Scores {
    /// Creates scores that have losses but no predictions.
    pub fn losses(losses: Vec<f32>) -> Self {
        let predictions = Vec::new();
        Self::Losses {
            losses,
            predictions,
        }
    }
}

impl ShardOutputs {
    /// The result for each sample, in the order of `samples`.
    pub fn losses(&self) -> Vec<SampleLoss> {
        let class = |classes: &[i64], row: usize| u32::try_from(*classes.get(row)?).ok();
        let sample_loss = |(row, sample): (usize, &u64)| {
            let label = class(&self.labels, row);
            let (loss, prediction) = match &self.scores {
                Scores::Logits(logits) => {
                    let classes = (logits.len() / self.samples.len()).max(1);
                    classify(logits.chunks(classes).nth(row)?, label)
                }
                Scores::Losses {
                    losses,
                    predictions,
                } => (*losses.get(row)?, class(predictions, row)),
            };
            Some(SampleLoss {
                sample: *sample,
                loss,
                label,
                prediction,
            })
        };
        let rows = self.samples.iter().enumerate();
        rows.map_while(sample_loss).collect()
    }
}

/// The cross-entropy, which is 0 without a label, and the class with the highest logit.
fn classify(logits: &[f32], label: Option<u32>) -> (f32, Option<u32>) {
    let highest = logits.iter().copied().fold(f32::NEG_INFINITY, f32::max);
    let prediction = logits.iter().position(|logit| *logit == highest);
    let sum: f32 = logits.iter().map(|logit| (logit - highest).exp()).sum();
    let own = label.and_then(|label| logits.get(label as usize));
    let loss = own.map_or(0.0, |own| highest - own + sum.ln());
    (loss, prediction.map(|class| class as u32))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outputs(labels: Vec<i64>, scores: Scores) -> Vec<SampleLoss> {
        let samples = vec![70_000, 3];
        let outputs = ShardOutputs {
            shard: 0,
            samples,
            labels,
            scores,
        };
        ShardLosses::new(0, &outputs.losses()).samples().collect()
    }

    #[test]
    fn logits_are_stored_as_cross_entropy_label_and_prediction() {
        let stored = outputs(vec![0, -100], Scores::Logits(vec![0.0, 2.0, 5.0, 1.0]));
        assert!((stored[0].loss - 2.127).abs() < 0.002, "{stored:?}");
        let classes = |sample: SampleLoss| (sample.sample, sample.label, sample.prediction);
        assert_eq!(classes(stored[0]), (70_000, Some(0), Some(1)));
        assert_eq!(classes(stored[1]), (3, None, Some(0)));
    }

    #[test]
    fn huge_loss_stays_finite_and_nan_stays_nan() {
        let stored = outputs(Vec::new(), Scores::losses(vec![1e9, f32::NAN]));
        assert!(stored[0].loss.is_finite() && stored[1].loss.is_nan());
    }

    #[test]
    fn file_that_is_cut_anywhere_gives_its_complete_records() {
        let record = |step| StepLosses {
            step,
            loss: 0.5,
            ..StepLosses::default()
        };
        let [first, second] = [1, 2].map(|step| record(step).encode_length_delimited_to_vec());
        let file = [&MAGIC[..], &first, &second, &[0; 9]].concat();
        for length in 0..=file.len() {
            let complete = length.saturating_sub(MAGIC.len()) / first.len();
            assert!(
                read(&file[..length])
                    .unwrap()
                    .eq((1..=complete as u64).map(record))
            );
        }
        assert!(read(b"something else").is_err());
    }
}
