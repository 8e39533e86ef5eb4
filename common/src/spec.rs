//! The job spec: what a user writes in TOML to say what to train.
//!
//! **Invariant:** these structs are the only description of a spec. [`crate::document`] checks a file against them; what no
//! single field can say is in `spec/rules.rs`.

mod augment;
mod benchmark;
mod checks;
mod data;
mod fork;
mod images;
mod json;
mod layout;
mod logging;
mod message;
mod model;
mod optimizer;
mod parse;
mod pixels;
mod rules;
mod schedule;
#[cfg(test)]
mod tests;
mod training;
mod weights;
mod workers;

use std::collections::BTreeMap;
use std::path::PathBuf;

use garde::Validate;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::document::{self, file_path};
use crate::inputs::{InputKind, Pins};
use crate::limits::{MAX_DATA_SHARDS, MAX_KEPT_CHECKPOINTS};

pub use crate::document::{DocumentErrors as SpecErrors, Place, Problem};
pub use augment::{AugmentPreset, AugmentSpec};
pub use benchmark::{AllreduceBenchmark, AllreduceReport, MAX_ALLREDUCE_BYTES};
pub use checks::ChecksSpec;
pub use data::{DataFiles, DataFormat, DataSpec, IdxPaths};
pub use fork::{ForkMisfit, ForkSpec};
pub use images::{
    HeldOut, ImagesSpec, Interpolation, MAX_IMAGE_SIZE_PX, MAX_RESIZE_PX, OnBroken, SplitFolders,
    is_remote,
};
pub use layout::{BoxFormat, DataLayout, DecimalMark, LabelsSpec, RunOrder};
pub use logging::LoggingSpec;
pub use message::{SpecTooLong, check_message};
pub use model::{
    Freeze, ImagesTooSmall, MAX_BOXES, MIN_INPUT_SIDE_PX, ModelName, ModelSpec, NetworkSource,
    Stem, TaskName, is_sha256,
};
pub use optimizer::{OptimizerName, OptimizerSpec};
pub use pixels::{Colour, MAX_CHANNELS, MasksSpec, PixelsSpec};
pub use schedule::{ScheduleName, ScheduleSpec};
pub use training::{
    Balance, BestIs, LossName, MemoryFormat, Precision, Reproducibility, TrainingSpec,
};
pub use weights::{HubAddress, HubFile, WeightsSource};
pub use workers::{WorkerBounds, WorkersRefused};

/// A job: model, data and how to train.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields)]
pub struct JobSpec {
    /// Name of the job; its id is made from it. Letters, digits, '-', '_', '.'.
    #[schemars(
        length(min = 1, max = 64),
        regex(pattern = r"^[A-Za-z0-9][A-Za-z0-9._-]*$")
    )]
    #[garde(custom(rules::job_name))]
    pub name: String,
    /// What to train.
    #[garde(dive)]
    pub model: ModelSpec,
    /// What to train on.
    #[garde(dive)]
    pub data: DataSpec,
    /// How long and in which portions.
    #[garde(dive)]
    pub training: TrainingSpec,
    /// How gradients become updates.
    #[garde(dive)]
    pub optimizer: OptimizerSpec,
    /// How the learning rate changes.
    #[serde(default)]
    #[garde(dive)]
    pub schedule: ScheduleSpec,
    /// Limits on the number of workers, and on how long one may stall.
    #[serde(default)]
    #[garde(dive)]
    pub elastic: ElasticSpec,
    /// Where and when state is saved.
    #[garde(dive)]
    pub checkpoints: CheckpointSpec,
    /// How often workers prove that they hold and compute the same.
    #[serde(default)]
    #[garde(dive)]
    pub checks: ChecksSpec,
    /// Where metrics are written.
    // Left out where nothing is said, so that agents and workers of older builds take the spec.
    #[serde(default, skip_serializing_if = "LoggingSpec::is_default")]
    #[garde(dive)]
    pub logging: LoggingSpec,
    /// Written by `convoy fork`: the job begins after a step of another job, and `model.init` is that job's whole state there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(dive)]
    pub fork: Option<ForkSpec>,
    /// Environment variables of the workers.
    #[serde(default)]
    #[garde(skip)]
    pub env: BTreeMap<String, String>,
    /// What `convoy submit` has put into the stores of nodes; not a key of the TOML file. Agents of
    /// older builds refuse a spec with it, and so never train on other files of the same names.
    #[serde(default, skip_serializing_if = "Pins::is_empty")]
    #[schemars(skip)]
    #[garde(skip)]
    pub inputs: Pins,
    /// Set by `convoy bench allreduce --nodes`, whose job has no TOML file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    #[garde(dive)]
    pub benchmark: Option<AllreduceBenchmark>,
}

/// There is no weight for each class.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "training.class_weights has {weights} values, but the data have {classes} classes: give one for each, or remove the key to weigh all alike"
)]
pub struct ClassWeightsDiffer {
    /// How many there are.
    pub weights: usize,
    /// Classes of the data.
    pub classes: u32,
}

/// With how many workers the job may run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields, default)]
pub struct ElasticSpec {
    /// With fewer workers left, the job waits.
    #[garde(range(min = 1, max = MAX_DATA_SHARDS))]
    pub min_workers: u32,
    /// The largest `--workers` that is accepted. A job never grows beyond its `--workers`. The
    /// default is lowered to `training.data_shards`, or without that to half of `training.global_batch`.
    #[garde(range(min = 1, max = MAX_DATA_SHARDS))]
    pub max_workers: u32,
    /// A worker that makes no progress for this many seconds while others wait for it is ended, and
    /// the job continues without it. Every data shard and evaluation batch counts as progress, so
    /// the timeout only has to exceed the time of one of them.
    #[garde(range(min = 1, max = 86_400))]
    pub step_timeout_s: u32,
    /// Never continue on hardware or a release that computes other bits than those the job began on: wait for a node of the
    /// same kind instead. `convoy run` fails then, and can be resumed on such a machine.
    #[serde(skip_serializing_if = "is_usual")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub same_hardware: bool,
}

impl Default for ElasticSpec {
    fn default() -> Self {
        Self {
            min_workers: 1,
            max_workers: 8,
            step_timeout_s: 300,
            same_hardware: false,
        }
    }
}

/// Where and when state is saved, and what of it is kept. One checkpoint is always written at the job's end, and kept.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields)]
pub struct CheckpointSpec {
    /// Folder for the checkpoints of all runs; each job makes its own below it.
    #[schemars(length(min = 1))]
    #[garde(custom(file_path))]
    pub folder: PathBuf,
    /// Epochs between two checkpoints.
    #[serde(default = "training::one")]
    #[garde(range(min = 1, max = 1_000_000))]
    pub every_epochs: u32,
    /// Steps between two checkpoints, counted from the job's beginning, beside those at the ends of epochs. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = 1_000_000_000))]
    pub every_steps: Option<u32>,
    /// So many of the newest are kept: should one turn out to be damaged, the job goes on from the one before.
    #[serde(default = "keep_last")]
    #[garde(range(min = 1, max = MAX_KEPT_CHECKPOINTS))]
    pub keep_last: u32,
    /// One in so many epochs is kept besides, a multiple of `every_epochs`. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = 1_000_000))]
    pub keep_every: Option<u32>,
    /// So many of the best are kept besides (`training.best_by`). Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = MAX_KEPT_CHECKPOINTS))]
    pub keep_best: Option<u32>,
}

/// Two to fall back to.
fn keep_last() -> u32 {
    3
}

/// The JSON schema (draft 2020-12) of a job spec.
#[must_use]
pub fn json_schema() -> serde_json::Value {
    document::json_schema::<JobSpec>()
}

impl JobSpec {
    /// The number of data shards: as said, or the largest number of workers.
    #[must_use]
    pub fn data_shards(&self) -> u32 {
        self.training
            .data_shards
            .unwrap_or(self.elastic.max_workers)
    }

    /// The inputs that it has, in staging order.
    #[must_use]
    pub fn input_kinds(&self) -> Vec<InputKind> {
        let has = |kind: &InputKind| match kind {
            InputKind::Network => self.model.file.is_some(),
            InputKind::Weights => self.model.init.is_some(),
            InputKind::Data => true,
        };
        InputKind::ALL.into_iter().filter(has).collect()
    }

    /// The network for data of so many classes.
    ///
    /// # Errors
    /// If `training.class_weights` is for another number of them.
    pub fn model_for(&self, classes: u32) -> Result<ModelSpec, ClassWeightsDiffer> {
        let weights = self.training.class_weights.len();
        if weights > 0 && weights != classes as usize {
            return Err(ClassWeightsDiffer { weights, classes });
        }
        Ok(ModelSpec {
            classes: Some(classes),
            ..self.model.clone()
        })
    }

    /// Whether it says what is minimised, beyond plain cross-entropy.
    #[must_use]
    pub fn says_loss(&self) -> bool {
        let training = &self.training;
        training.loss != LossName::CrossEntropy
            || training.label_smoothing > 0.0
            || !training.class_weights.is_empty()
            || training.balance_classes == Balance::Weights
    }

    /// The highest learning rate: as said, or scaled to the batch.
    #[must_use]
    pub fn peak_learning_rate(&self) -> f64 {
        self.optimizer
            .scaled_learning_rate(self.training.global_batch)
    }
}

/// For keys that are left out where nothing is said, so that agents and workers of older builds take the spec.
pub(crate) fn is_usual<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
