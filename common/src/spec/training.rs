//! `[training]`: duration, portions and number formats.

use garde::Validate;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::is_usual;
use crate::limits::{MAX_DATA_SHARDS, MAX_GPUS_PER_WORKER, MAX_METRIC_NAME_BYTES};

/// The authors' choice, both.
const FOCAL_GAMMA: f64 = 2.0;
const GCE_Q: f64 = 0.7;

/// Duration and portions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields)]
pub struct TrainingSpec {
    /// Passes over the training split.
    #[garde(range(min = 1, max = 1_000_000))]
    pub epochs: u32,
    /// Ends the job early, after so many epochs in a row that were no better than the best before them. The best state is kept. Default: all epochs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = 1_000_000))]
    pub patience: Option<u32>,
    /// What makes an epoch the best one, for `patience`, `checkpoints.keep_best` and `convoy fetch --best`: `"accuracy"`, `"loss"` (the lowest), or another
    /// metric by its name, such as `"f1"`. It is taken from the validation split, or the test split if there is no other. Default: `"accuracy"`; `"loss"`
    /// for a network that declares inputs or targets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(length(min = 1, max = MAX_METRIC_NAME_BYTES))]
    pub best_by: Option<String>,
    /// Which values of a metric of the network are the best.
    #[serde(default, skip_serializing_if = "is_usual")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub best_is: BestIs,
    /// Samples of one optimizer update, over all workers. An epoch is cut into equal steps of at most this size; if that leaves a data
    /// shard fewer than two samples, into one step fewer.
    #[garde(range(min = 2, max = 1_048_576))]
    pub global_batch: u32,
    /// Logical streams of samples: each step takes one micro-batch from each. BatchNorm sees one shard at a time, and a job can't have more
    /// workers than shards. Default: `elastic.max_workers`.
    #[serde(default)]
    #[garde(range(min = 1, max = MAX_DATA_SHARDS))]
    pub data_shards: Option<u32>,
    /// Determines initial weights, sample order, augmentation and dropout.
    #[serde(default)]
    #[garde(skip)]
    pub seed: u64,
    /// Number format of forward and backward.
    #[serde(default)]
    #[garde(skip)]
    pub precision: Precision,
    /// Order of an image's values in memory.
    #[serde(default)]
    #[garde(skip)]
    pub memory_format: MemoryFormat,
    /// Threads that libtorch uses inside one worker.
    #[serde(default = "one")]
    #[garde(range(min = 1, max = 1024))]
    pub threads_per_worker: u32,
    /// What stays the same from run to run.
    #[serde(default)]
    #[garde(skip)]
    pub reproducibility: Reproducibility,
    /// Share of the target probability spread over all classes.
    #[serde(default)]
    #[garde(range(min = 0.0, max = 0.9))]
    pub label_smoothing: f64,
    /// Weight of each class in the training loss, one number per class; see `torch.nn.CrossEntropyLoss`. The weighted sum is
    /// divided by the samples of the step, where PyTorch's mean divides by the sum of the samples' weights. Default: all 1.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[garde(length(max = 100_000), inner(range(min = 1e-6, max = 1e6)))]
    pub class_weights: Vec<f32>,
    /// What is done so that all classes count alike, however many samples each has.
    #[serde(default, skip_serializing_if = "is_usual")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub balance_classes: Balance,
    /// What training minimises. Evaluations of a classifier always report cross-entropy; those of a
    /// network with its own inputs or targets report its own loss.
    #[serde(default, skip_serializing_if = "is_usual")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub loss: LossName,
    /// How much less `"focal"` counts samples that the network already classifies correctly. Default: 2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 0.0, max = 10.0))]
    pub focal_gamma: Option<f64>,
    /// From 0.01, where `"generalized_cross_entropy"` is nearly cross-entropy, to 1, where a wrong label does least harm and learning is slowest. Default: 0.7.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 0.01, max = 1.0))]
    pub gce_q: Option<f64>,
    /// Adversarial training (FGSM): a first pass finds the gradient of the loss with respect to the images, and the step learns from images that are
    /// moved by so much along its sign, where 1 is from black to white. 8/255 is 0.031. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 0.0001, max = 1.0))]
    pub adversarial_epsilon: Option<f64>,
    /// Threads of each worker that read, decode and change images. Default: 1; on a GPU the
    /// worker's CPUs minus one (1 to 16), if images are decoded or need augmentations that run on
    /// the CPU.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = 256))]
    pub data_threads: Option<u32>,
    /// Memory of each worker for decoded images, in MB. The first that are read stay there, and the others are decoded in every epoch. It changes no
    /// result. Default: 1,000, or a tenth of the worker's memory if that is less.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 0, max = 10_000_000))]
    pub image_cache_mb: Option<u32>,
    /// Keeps few activations, and computes the others again in the backward pass. A step takes less memory and more time, and has the same result.
    #[serde(default, skip_serializing_if = "is_usual")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub recompute: bool,
    /// Cuts the network into so many stages, on GPUs of one node. A worker then takes as many slots. It adds memory, not speed. Default: 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = MAX_GPUS_PER_WORKER))]
    pub gpus_per_worker: Option<u32>,
}

pub(super) fn one() -> u32 {
    1
}

/// Holds a few thousand photographs, and leaves room for eight workers on a small node.
const IMAGE_CACHE_MB: u32 = 1_000;

impl TrainingSpec {
    /// See [`TrainingSpec::image_cache_mb`]; `memory_bytes` is the worker's memory, if it is known.
    #[must_use]
    pub fn image_cache_bytes(&self, memory_bytes: Option<u64>) -> u64 {
        let bytes = |megabytes: u32| u64::from(megabytes) * 1_000_000;
        let tenth = memory_bytes.map_or(u64::MAX, |memory| memory / 10);
        self.image_cache_mb
            .map_or(bytes(IMAGE_CACHE_MB).min(tenth), bytes)
    }

    /// Also the slots that a worker takes.
    #[must_use]
    pub fn gpus_per_worker(&self) -> u32 {
        self.gpus_per_worker.unwrap_or(1)
    }

    /// The exponent of `"focal"`.
    #[must_use]
    pub fn focal_gamma(&self) -> f64 {
        self.focal_gamma.unwrap_or(FOCAL_GAMMA)
    }

    /// The exponent of `"generalized_cross_entropy"`.
    #[must_use]
    pub fn gce_q(&self) -> f64 {
        self.gce_q.unwrap_or(GCE_Q)
    }
}

impl BestIs {
    /// As a spec names it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Highest => "highest",
            Self::Lowest => "lowest",
        }
    }
}

impl LossName {
    /// As a spec names it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::CrossEntropy => "cross_entropy",
            Self::Focal => "focal",
            Self::GeneralizedCrossEntropy => "generalized_cross_entropy",
        }
    }
}

/// What training minimises.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LossName {
    /// `torch.nn.CrossEntropyLoss`.
    #[default]
    CrossEntropy,
    /// Lin et al., "Focal Loss for Dense Object Detection", 2017: for classes that are much rarer than others.
    Focal,
    /// Zhang and Sabuncu, "Generalized Cross Entropy Loss", 2018: for labels of which some are wrong.
    GeneralizedCrossEntropy,
}

/// Which values of a metric are the best.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum BestIs {
    /// As for an accuracy.
    #[default]
    Highest,
    /// As for an error rate.
    Lowest,
}

/// What is done so that all classes count alike.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Balance {
    /// Nothing: samples count alike.
    #[default]
    None,
    /// Classes with few samples weigh more in the training loss.
    Weights,
    /// Each epoch takes the same number of samples from every class: all of a small class several times, and a part of a large one, another in each
    /// epoch. An epoch is as long as without it.
    Sampling,
}

/// Number format of forward and backward.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Precision {
    /// 32-bit floats throughout.
    #[default]
    F32,
    /// As `"f32"`, but GPUs from Ampere on multiply in TensorFloat-32, with 10 bits of mantissa, as PyTorch's convolutions do by
    /// default. On other devices it is `"f32"`.
    Tf32,
    /// Convolutions and matrix products in bfloat16 by libtorch's autocast; weights, BatchNorm's statistics, the loss and the
    /// update stay in 32 bits.
    Bf16,
    /// The same in half precision, for GPUs without bfloat16: the loss is scaled so that gradients fit into it.
    F16,
}

/// Order of an image's values in memory. It changes the last bits of results, never their meaning: checkpoints and exported weights
/// are the same for both.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MemoryFormat {
    /// Pixel by pixel, each with all its channels: what convolution kernels work in, so that nothing is reordered.
    #[default]
    ChannelsLast,
    /// Channel by channel: PyTorch's default.
    Contiguous,
}

/// What stays the same from run to run. In both, the samples of every step, its micro-batches and all random draws are the same for
/// any number of workers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Reproducibility {
    /// Gradients are summed as 32-bit floats: results depend on the number of workers in the last bits.
    Fast,
    /// The same final bytes for any number of workers and any failures, on CPUs of one kind with equal
    /// `threads_per_worker`: gradients are summed as 32-bit integers, each parameter's with a scale that follows its gradients.
    // A key for what makes a sample's gradient depend on more than its own shard is to be refused with it: BatchNorm over all
    // workers, mixing samples across shards, losses that are no sum over samples. There is none yet.
    #[default]
    Bitwise,
}
