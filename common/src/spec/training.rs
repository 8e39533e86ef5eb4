//! The job spec's `[training]` table: epochs, batching, loss, precision and worker resources.

use garde::Validate;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::is_default;
use crate::limits::{MAX_DATA_SHARDS, MAX_GPUS_PER_WORKER, MAX_METRIC_NAME_BYTES};

/// Both defaults are the values recommended in the original papers.
const DEFAULT_FOCAL_GAMMA: f64 = 2.0;
const DEFAULT_GCE_Q: f64 = 0.7;

pub(super) const MAX_EPOCHS: u32 = 1_000_000;
const MAX_STEPS: u32 = 1_000_000_000;
/// The default number of evaluations in a job that sets `steps`.
const DEFAULT_EVALUATIONS: u32 = 10;

/// Epochs, batch size and other training settings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields)]
#[schemars(extend("if" = {"required": ["steps"]}, "else" = {"required": ["epochs"]}))]
pub struct TrainingSpec {
    /// Passes over the training split. Not required if `steps` is set.
    // May be omitted if `steps` is set: `derive_epochs` then computes the number of epochs.
    #[serde(default)]
    #[schemars(!default)]
    #[garde(range(min = 1, max = MAX_EPOCHS))]
    pub epochs: u32,
    /// Train for this many steps of exactly `global_batch` samples (but see `drop_last`), whatever
    /// `epochs` is. Wherever Convoy counts epochs, an epoch is then `evaluate_every_steps` steps.
    /// Default: train for `epochs`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = MAX_STEPS))]
    pub steps: Option<u32>,
    /// With `steps`, the steps between two evaluations. The last step is always followed by one.
    /// Default: a tenth of `steps`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = MAX_STEPS))]
    pub evaluate_every_steps: Option<u32>,
    /// Stop early after this many consecutive epochs without improvement. The best state is kept.
    /// Default: train all epochs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = 1_000_000))]
    pub patience: Option<u32>,
    /// The metric that ranks epochs for `patience`, `checkpoints.keep_best` and
    /// `convoy fetch --best`: `"accuracy"`, `"loss"` (lower is better), or another metric's name,
    /// such as `"f1"`. It is measured on the validation split, or else the test split. Default:
    /// `"accuracy"`; `"loss"` for a network that declares inputs or targets; for a script, the
    /// first of these that it reports, or else its first metric.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(length(min = 1, max = MAX_METRIC_NAME_BYTES))]
    pub best_by: Option<String>,
    /// Whether the highest or lowest value of the network's metric is best. For `"loss"` and the
    /// built-in error metrics, it is always the lowest.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub best_is: BestIs,
    /// Samples per optimizer update, over all workers. By default, an epoch is split into nearly
    /// equal steps of at most this size. If that would leave a micro-batch with fewer than two
    /// samples, the epoch has one step fewer, and its batches are larger.
    #[garde(range(min = 1, max = 1_048_576))]
    pub global_batch: u32,
    /// Give all data shards exactly the same size, and leave out the samples at the end of an epoch
    /// that don't fill a batch. A script's shards may then have one sample. `python.ranks`,
    /// `python.sampler` and `python.form = "step"` imply this, except with `short_last_batch`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub drop_last: bool,
    /// Give a script full batches and a short last one, as a `DataLoader` does, instead of
    /// spreading an epoch's samples evenly over its steps. It has no effect with `drop_last`, nor
    /// with `steps` or raw data unless `python.main` is set.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub short_last_batch: bool,
    /// Number of micro-batches that each step's batch is split into. BatchNorm sees one shard at a
    /// time, and a job can't have more workers than shards. Default: `elastic.max_workers`.
    #[serde(default)]
    #[garde(range(min = 1, max = MAX_DATA_SHARDS))]
    pub data_shards: Option<u32>,
    /// Determines initial weights, sample order, augmentation and dropout.
    #[serde(default)]
    #[garde(skip)]
    pub seed: u64,
    /// Number format of the forward and backward passes.
    #[serde(default)]
    #[garde(skip)]
    pub precision: Precision,
    /// Memory layout of image tensors.
    #[serde(default)]
    #[garde(skip)]
    pub memory_format: MemoryFormat,
    /// Threads that libtorch uses inside one worker.
    #[serde(default = "one")]
    #[garde(range(min = 1, max = 1024))]
    pub threads_per_worker: u32,
    /// How exactly results can be reproduced.
    #[serde(default)]
    #[garde(skip)]
    pub reproducibility: Reproducibility,
    /// Share of the target probability spread over all classes.
    #[serde(default)]
    #[garde(range(min = 0.0, max = 0.9))]
    pub label_smoothing: f64,
    /// Weight of each class in the training loss; see `torch.nn.CrossEntropyLoss`. The weighted sum
    /// is divided by the step's number of samples, whereas PyTorch divides by the sum of the
    /// samples' weights. Default: all 1.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[garde(length(max = 100_000), inner(range(min = 1e-6, max = 1e6)))]
    pub class_weights: Vec<f32>,
    /// How to compensate for class imbalance.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub balance_classes: Balance,
    /// A classifier's training loss. Evaluations always report cross-entropy for a classifier, and
    /// the network's own loss if it declares inputs or targets.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub loss: LossName,
    /// How strongly `"focal"` down-weights samples that are already classified correctly.
    /// Default: 2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 0.0, max = 10.0))]
    pub focal_gamma: Option<f64>,
    /// Exponent of `"generalized_cross_entropy"`, from 0.01 (nearly cross-entropy) to 1 (most
    /// robust to wrong labels, but slowest to learn). Default: 0.7.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 0.01, max = 1.0))]
    pub gce_q: Option<f64>,
    /// Adversarial training (FGSM): a first pass computes the gradient of the loss with respect to
    /// the images, and the step trains on images shifted by this amount along its sign. 1 spans
    /// black to white; 8/255 is 0.031. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 0.0001, max = 1.0))]
    pub adversarial_epsilon: Option<f64>,
    /// Threads per worker that read, decode and augment images, or a script's loader processes.
    /// Default: 1; on a GPU, the worker's CPUs minus one (1 to 16) if samples are loaded, decoded
    /// or augmented on the CPU.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = 256))]
    pub data_threads: Option<u32>,
    /// Size of each worker's cache of decoded images, in MB, unless they are streamed. The first
    /// images read stay cached, and the rest are decoded in every epoch. Results are unaffected.
    /// Default: 1,000, or a tenth of the worker's memory if that is less.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 0, max = 10_000_000))]
    pub image_cache_mb: Option<u32>,
    /// Recompute most activations in the backward pass instead of storing them. Uses less memory
    /// and more time. The result is the same, except with `reproducibility = "fast"` on GPUs. Not
    /// for scripts.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub recompute: bool,
    /// Split the network into this many stages, on GPUs of one node. A worker takes one slot per
    /// stage. This adds memory, not speed. Not for scripts. Default: 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = MAX_GPUS_PER_WORKER))]
    pub gpus_per_worker: Option<u32>,
}

pub(super) fn one() -> u32 {
    1
}

/// This default is enough for a few thousand images, yet eight workers still fit on a small node.
const DEFAULT_IMAGE_CACHE_MB: u32 = 1_000;

impl TrainingSpec {
    /// If `steps` is set, fills in `evaluate_every_steps` and computes `epochs`. An epoch is then
    /// the interval between two evaluations.
    pub(super) fn derive_epochs(&mut self) {
        let Some(steps) = self.steps else {
            return;
        };
        let default = steps.div_ceil(DEFAULT_EVALUATIONS).max(1);
        let interval = *self.evaluate_every_steps.get_or_insert(default);
        // Clamp the result, so that validation never reports an error for `epochs`, which the user
        // did not write.
        self.epochs = steps.div_ceil(interval.max(1)).clamp(1, MAX_EPOCHS);
    }

    /// Changes the number of epochs. A job that trains by steps keeps the length of its epochs.
    pub fn set_epochs(&mut self, epochs: u32) {
        self.epochs = epochs;
        let interval = self.evaluate_every_steps;
        self.steps = interval.map(|steps| steps.saturating_mul(epochs).min(MAX_STEPS));
        self.derive_epochs();
    }

    /// The key that sets how long the job trains.
    #[must_use]
    pub fn length_key(&self) -> &'static str {
        match self.steps {
            Some(_) => "training.steps",
            None => "training.epochs",
        }
    }

    /// The number of steps in the job: `steps` if set, or else `epochs * steps_per_epoch`.
    #[must_use]
    pub fn total_steps(&self, steps_per_epoch: u64) -> u64 {
        let whole_epochs = steps_per_epoch.saturating_mul(self.epochs.into());
        self.steps.map_or(whole_epochs, u64::from)
    }

    /// The number of steps per epoch: `evaluate_every_steps` if set, or else `total_steps /
    /// epochs`.
    #[must_use]
    pub fn steps_per_epoch(&self, total_steps: u64) -> u64 {
        let of_whole_epochs = total_steps / u64::from(self.epochs.max(1));
        self.evaluate_every_steps.map_or(of_whole_epochs, u64::from)
    }

    /// See [`TrainingSpec::image_cache_mb`]; `memory_bytes` is the worker's memory, if it is known.
    #[must_use]
    pub fn image_cache_bytes(&self, memory_bytes: Option<u64>) -> u64 {
        let bytes = |megabytes: u32| u64::from(megabytes) * 1_000_000;
        let tenth = memory_bytes.map_or(u64::MAX, |memory| memory / 10);
        self.image_cache_mb
            .map_or(bytes(DEFAULT_IMAGE_CACHE_MB).min(tenth), bytes)
    }

    /// The number of GPUs per worker, which is also the number of slots that a worker takes.
    #[must_use]
    pub fn gpus_per_worker(&self) -> u32 {
        self.gpus_per_worker.unwrap_or(1)
    }

    /// The exponent of `"focal"`.
    #[must_use]
    pub fn focal_gamma(&self) -> f64 {
        self.focal_gamma.unwrap_or(DEFAULT_FOCAL_GAMMA)
    }

    /// The exponent of `"generalized_cross_entropy"`.
    #[must_use]
    pub fn gce_q(&self) -> f64 {
        self.gce_q.unwrap_or(DEFAULT_GCE_Q)
    }
}

impl BestIs {
    /// The name used in a spec.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Highest => "highest",
            Self::Lowest => "lowest",
        }
    }
}

/// The training loss.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, strum::Display,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum LossName {
    /// `torch.nn.CrossEntropyLoss`.
    #[default]
    CrossEntropy,
    /// Lin et al., "Focal Loss for Dense Object Detection", 2017: for classes that are much rarer
    /// than others.
    Focal,
    /// Zhang and Sabuncu, "Generalized Cross Entropy Loss", 2018: for noisy labels.
    GeneralizedCrossEntropy,
}

/// Whether the highest or lowest value of a metric is best.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum BestIs {
    /// Higher is better, as for accuracy.
    #[default]
    Highest,
    /// Lower is better, as for an error rate.
    Lowest,
}

/// How to compensate for class imbalance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Balance {
    /// All samples have equal weight.
    #[default]
    None,
    /// Classes with few samples weigh more in the training loss.
    Weights,
    /// Each epoch draws equally many samples from every class: small classes are repeated, and
    /// large ones contribute a different subset each epoch. The epoch length is unchanged.
    Sampling,
}

/// Number format of the forward and backward passes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Precision {
    /// 32-bit floats, unless a script chooses otherwise.
    #[default]
    F32,
    /// As `"f32"`, but GPUs from Ampere on multiply in TensorFloat-32, with 10 bits of mantissa, as
    /// PyTorch's convolutions do by default. On other devices it is `"f32"`.
    Tf32,
    /// Convolutions and matrix products in bfloat16 by libtorch's autocast; weights, BatchNorm's
    /// statistics, the loss and the update stay in 32 bits.
    Bf16,
    /// Like `"bf16"` but in half precision, for GPUs without bfloat16. Loss scaling keeps gradients
    /// in range.
    F16,
    /// Only with `[python]`: Convoy sets nothing, so PyTorch's defaults and the script's own
    /// settings apply. By default GPUs then compute convolutions in TensorFloat-32.
    Pytorch,
}

/// Memory layout of image tensors. It affects only rounding; checkpoints and exported weights have
/// the same format either way.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MemoryFormat {
    /// Pixel by pixel, each with all its channels. Convolution kernels use this layout, so nothing
    /// is reordered.
    #[default]
    ChannelsLast,
    /// Channel by channel: PyTorch's default.
    Contiguous,
}

/// How exactly results can be reproduced. In both modes, each step's samples, micro-batches and
/// random draws are independent of the number of workers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Reproducibility {
    /// Gradients are summed as 32-bit floats: results depend on the number of workers in the last
    /// bits.
    Fast,
    /// Identical final weights for any number of workers and any failures, on CPUs of one kind with
    /// equal libraries, `data_shards` and `threads_per_worker`. Gradients are summed as 32-bit
    /// integers, with an adaptive scale per parameter.
    // This mode must reject any future key that makes a sample's gradient depend on other shards:
    // synchronized BatchNorm, mixing across shards, or a loss that is not a sum over samples.
    #[default]
    Bitwise,
}
