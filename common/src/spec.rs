//! The job spec: the TOML file in which a user describes what to train and how.
//!
//! **Invariant:** these structs are the only definition of the format. [`crate::document`]
//! validates files against them, and cross-field rules are in `spec/rules.rs`.

mod augment;
mod batch_change;
mod batching;
mod benchmark;
mod checkpoints;
mod checks;
mod command;
mod data;
mod fork;
mod images;
mod json;
mod layout;
mod logging;
mod message;
mod model;
mod optimizer;
mod packages;
mod parse;
mod pixels;
mod python;
mod raw;
mod ring;
mod rules;
mod schedule;
mod splits;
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

use crate::diagnostic::{Code, Diagnostic};
use crate::document;
use crate::inputs::{InputKind, Pins};
use crate::job_kind::JobKind;
use crate::limits::{MAX_DATA_SHARDS, MAX_SPARES};

pub use crate::document::DocumentErrors as SpecErrors;
pub use augment::{AugmentPreset, AugmentSpec};
pub use batch_change::BatchChange;
pub use benchmark::{AllreduceBenchmark, AllreduceReport, MAX_ALLREDUCE_BYTES};
pub use checkpoints::CheckpointSpec;
pub use checks::ChecksSpec;
pub use command::{CommandSpec, PORTING_HINT};
pub use data::{DataFiles, DataFormat, DataSpec, IdxPaths};
pub use fork::{EarlierCode, ForkMismatch, ForkSpec, MAX_EARLIER_CODE};
pub use images::{
    HeldOutSplit, ImagesSpec, Interpolation, MAX_IMAGE_SIZE_PX, MAX_RESIZE_PX, OnBroken,
    SplitFolders, StreamSpec, is_remote,
};
pub use layout::{BoxFormat, DataLayout, DecimalMark, LabelsSpec, RunOrder};
pub use logging::LoggingSpec;
pub use message::{SpecTooLong, check_message_size};
pub use model::{
    Freeze, ImagesTooSmall, MAX_BOXES, MIN_INPUT_SIDE_PX, ModelName, ModelSpec, NetworkSource,
    Stem, TaskName, is_sha256,
};
pub use optimizer::{OptimizerName, OptimizerSpec};
pub use packages::{PackagesSpec, is_python_version};
pub use pixels::{Colour, MAX_CHANNELS, MasksSpec, PixelsSpec};
pub use python::{PythonSpec, ScriptForm};
pub use raw::{RawSpec, SourceSpec};
pub use ring::RingSpec;
pub use schedule::{ScheduleName, ScheduleSpec};
pub use training::{
    Balance, BestIs, LossName, MemoryFormat, Precision, Reproducibility, TrainingSpec,
};
pub use weights::{HubAddress, HubFile, WeightsSource};
pub use workers::{WorkerBounds, WorkerCountError};

/// A job: model, data and how to train.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields)]
#[schemars(extend(
    "if" = {"required": ["command"]},
    "else" = {
        "required": ["training", "checkpoints"],
        "if": {"required": ["python"]},
        "else": {"required": ["model", "data", "optimizer"]},
    },
))]
pub struct JobSpec {
    /// Name of the job, from which its id is derived. Letters, digits, '-', '_', '.'.
    #[schemars(
        length(min = 1, max = 64),
        regex(pattern = r"^[A-Za-z0-9][A-Za-z0-9._-]*$")
    )]
    #[garde(custom(rules::job_name))]
    pub name: String,
    /// [Your own PyTorch code](python.md), which replaces the network, `[optimizer]` and
    /// `[schedule]`, and makes `[data]` optional.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(dive)]
    pub python: Option<PythonSpec>,
    /// [Any program](../how-to/run-any-command.md). Its spec has only `name`, this table, and
    /// optionally `[packages]`, `[env]` and `checkpoints.folder`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(dive)]
    pub command: Option<CommandSpec>,
    /// [The Python packages](../how-to/bring-your-packages.md) of a script or command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(dive)]
    pub packages: Option<PackagesSpec>,
    /// The network to train.
    #[serde(default, skip_serializing_if = "is_default")]
    #[garde(dive)]
    pub model: ModelSpec,
    /// The dataset to train on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "DataSpec")]
    #[garde(dive)]
    pub data: Option<DataSpec>,
    /// Epochs, batch size and other training settings.
    #[serde(default = "command::unused_training")]
    #[schemars(!default)]
    #[garde(dive)]
    pub training: TrainingSpec,
    /// The optimizer and its hyperparameters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "OptimizerSpec")]
    #[garde(dive)]
    pub optimizer: Option<OptimizerSpec>,
    /// The learning-rate schedule.
    #[serde(default)]
    #[garde(dive)]
    pub schedule: ScheduleSpec,
    /// Limits on the number of workers, and on how long one may stall.
    #[serde(default)]
    #[garde(dive)]
    pub elastic: ElasticSpec,
    /// Where and when state is saved.
    #[serde(default = "command::default_checkpoints")]
    #[schemars(!default)]
    #[garde(dive)]
    pub checkpoints: CheckpointSpec,
    /// How often workers verify that their states and results match.
    #[serde(default)]
    #[garde(dive)]
    pub checks: ChecksSpec,
    /// Where metrics are written.
    #[serde(default, skip_serializing_if = "LoggingSpec::is_default")]
    #[garde(dive)]
    pub logging: LoggingSpec,
    /// The connections between workers.
    #[serde(default, skip_serializing_if = "is_default")]
    #[garde(dive)]
    pub ring: RingSpec,
    /// Written by `convoy fork`: the job starts at a step of another job, and `model.init` holds
    /// that job's full state at that step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(dive)]
    pub fork: Option<ForkSpec>,
    /// Environment variables of the workers.
    #[serde(default)]
    #[garde(skip)]
    pub env: BTreeMap<String, String>,
    /// Inputs that `convoy submit` uploaded to nodes; not a TOML key.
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

/// The number of class weights differs from the number of classes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.diagnostic())]
pub struct ClassWeightsMismatch {
    pub weights: usize,
    pub classes: u32,
}

impl ClassWeightsMismatch {
    #[must_use]
    pub fn diagnostic(&self) -> Diagnostic {
        let Self { weights, classes } = self;
        let headline = format!(
            "training.class_weights has {weights} values, but the data has {classes} classes"
        );
        Diagnostic::error(Code::INVALID_VALUE, headline)
            .hint("give one weight per class, or remove the key to weight all classes equally")
    }
}

/// Limits on the number of workers, and how the job handles their failures.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields, default)]
pub struct ElasticSpec {
    /// With fewer workers left, the job waits.
    #[garde(range(min = 1, max = MAX_DATA_SHARDS))]
    pub min_workers: u32,
    /// The largest accepted `--workers`. A job never grows beyond its `--workers`. The default is
    /// capped at `training.data_shards` or, if that is unset, at half of `training.global_batch`.
    #[garde(range(min = 1, max = MAX_DATA_SHARDS))]
    pub max_workers: u32,
    /// Workers beyond `--workers` that hold the current state, and take over the data shards of a
    /// lost or slow worker at once. They run only on slots that no job needs.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    #[garde(range(min = 0, max = MAX_SPARES))]
    pub spares: u32,
    /// Workers that make no progress for this many seconds are replaced, and a hang that repeats
    /// fails the job. Every data shard and evaluation batch counts as progress, so the timeout only
    /// has to exceed the longest single call, such as a compilation or a script's `summarize`.
    #[garde(range(min = 1, max = 86_400))]
    pub step_timeout_s: u32,
    /// Replace a hung worker [sooner](failures.md#learned-timeouts), after a timeout that follows
    /// from the job's own steps. `step_timeout_s` is then the upper limit. `convoy new` writes this
    /// key.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub learn_timeouts: bool,
    /// Never continue on hardware or a release whose results differ bitwise from the original's;
    /// wait for a node of the same kind instead. `convoy run` fails in that case and can be resumed
    /// on a matching machine.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub same_hardware: bool,
}

impl Default for ElasticSpec {
    fn default() -> Self {
        Self {
            min_workers: 1,
            max_workers: 8,
            spares: 0,
            step_timeout_s: 300,
            learn_timeouts: false,
            same_hardware: false,
        }
    }
}

/// The JSON schema (draft 2020-12) of a job spec.
#[must_use]
pub fn json_schema() -> serde_json::Value {
    document::json_schema::<JobSpec>()
}

impl JobSpec {
    /// `training.data_shards`, which defaults to `elastic.max_workers`. Only for a training job;
    /// [`Self::worker_bounds`] applies to every kind.
    #[must_use]
    pub fn data_shards(&self) -> u32 {
        self.training
            .data_shards
            .unwrap_or(self.elastic.max_workers)
    }

    /// Whether the job is a script whose data shards are `torch.distributed` ranks; see
    /// [`PythonSpec::has_ranks`].
    #[must_use]
    pub fn has_ranks(&self) -> bool {
        self.python.as_ref().is_some_and(PythonSpec::has_ranks)
    }

    /// Whether the checkpoint of the best evaluation is retained, as it is with early stopping.
    #[must_use]
    pub fn keeps_best_checkpoint(&self) -> bool {
        match self.kind() {
            JobKind::Training => {
                self.checkpoints.keep_best.is_some() || self.training.patience.is_some()
            }
            JobKind::Command(_) => false,
        }
    }

    /// Whether the job's script chooses the samples of each epoch with its own sampler.
    #[must_use]
    pub fn has_sampler(&self) -> bool {
        self.python.as_ref().is_some_and(|python| python.sampler)
    }

    /// Whether the job's script decodes the raw samples of `[data]` itself.
    #[must_use]
    pub fn has_decode(&self) -> bool {
        self.python.as_ref().is_some_and(|python| python.decode)
    }

    /// Whether each rank runs the loop of the script's own Trainer, which may validate inside a
    /// step and may stop the job after any step.
    #[must_use]
    pub fn runs_trainer_loop(&self) -> bool {
        let python = self.python.as_ref();
        python.is_some_and(|python| python.main)
    }

    /// The files of `[data]`; `None` if a script loads its own data.
    #[must_use]
    pub fn data_files(&self) -> Option<&DataFiles> {
        self.data.as_ref().map(|data| &data.files)
    }

    /// All paths and URLs in `[data]`.
    #[must_use]
    pub fn data_locations(&self) -> Vec<PathBuf> {
        self.data_files()
            .map_or_else(Vec::new, DataFiles::locations)
    }

    /// The streaming settings, or `None` if the job's data is not streamed.
    #[must_use]
    pub fn streaming(&self) -> Option<StreamSpec> {
        match self.data_files()? {
            DataFiles::Images(images) => images.streaming(),
            DataFiles::Raw(raw) => raw.streaming(),
            DataFiles::Idx(_) | DataFiles::Cifar10 { .. } | DataFiles::Cifar100 { .. } => None,
        }
    }

    /// The keys of `[data]`, if its format is `"raw"`.
    #[must_use]
    pub fn raw_data(&self) -> Option<&RawSpec> {
        let DataFiles::Raw(raw) = self.data_files()? else {
            return None;
        };
        Some(raw)
    }

    /// `data.sources`; empty if the job does not mix several.
    #[must_use]
    pub fn mixed_sources(&self) -> &[SourceSpec] {
        self.raw_data().map_or(&[], |raw| &raw.sources)
    }

    /// The kinds of input that the job needs, in the order in which nodes fetch them.
    #[must_use]
    pub fn input_kinds(&self) -> Vec<InputKind> {
        let is_used = |kind: &InputKind| match kind {
            InputKind::Network => self.model.file.is_some() || self.has_code(),
            InputKind::Weights => self.model.init.is_some(),
            InputKind::Data => self.data.is_some(),
        };
        InputKind::ALL.into_iter().filter(is_used).collect()
    }

    /// The model spec with the dataset's number of classes filled in.
    ///
    /// # Errors
    /// If `training.class_weights` has a different length.
    pub fn model_for(&self, classes: u32) -> Result<ModelSpec, ClassWeightsMismatch> {
        let weights = self.training.class_weights.len();
        if weights > 0 && weights != classes as usize {
            return Err(ClassWeightsMismatch { weights, classes });
        }
        Ok(ModelSpec {
            classes: Some(classes),
            ..self.model.clone()
        })
    }

    /// Whether the loss differs from plain cross-entropy.
    #[must_use]
    pub fn customizes_loss(&self) -> bool {
        let training = &self.training;
        training.loss != LossName::CrossEntropy
            || training.label_smoothing > 0.0
            || !training.class_weights.is_empty()
            || training.balance_classes == Balance::Weights
    }

    /// The peak learning rate, scaled to the batch size if `optimizer.base_batch` is set. 0 for a
    /// script, which has its own optimizer.
    #[must_use]
    pub fn peak_learning_rate(&self) -> f64 {
        self.optimizer.as_ref().map_or(0.0, |optimizer| {
            optimizer.scaled_learning_rate(self.training.global_batch)
        })
    }
}

/// Skips serializing default values, so that a new key leaves the JSON of stored specs unchanged.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
