//! The configuration of a trainer, and the construction of its model.

use convoy_common::schedule::Schedule;
use convoy_common::spec::{
    AugmentSpec, Freeze, MemoryFormat, ModelSpec, OptimizerSpec, Precision, Reproducibility,
};
use convoy_data::ImageShape;
use convoy_torch::DeviceType;

use crate::error::TrainingError;
use crate::loss::LossFunction;
use crate::memory::{MemorySpec, apply_memory_plan};
use crate::model::{self, Model, ModelError};

/// Everything needed to create a [`Trainer`](crate::Trainer).
#[derive(Clone, Debug)]
pub struct TrainerSpec {
    pub device_type: DeviceType,
    pub model: ModelSpec,
    /// The shape of the dataset's images.
    pub shape: ImageShape,
    /// Seeds the initial weights and dropout.
    pub seed: u64,
    /// Number format of forward and backward.
    pub precision: Precision,
    /// Whether gradients are summed as integers, which makes the sum independent of the members.
    pub reproducibility: Reproducibility,
    /// Shards of a step over all members; a step may have fewer, never more.
    pub data_shards: u32,
    /// Augmentation of training images. The data pipeline handles the crops and flips.
    pub augment: AugmentSpec,
    /// Order of images and convolution weights in memory.
    pub memory_format: MemoryFormat,
    pub loss: LossFunction,
    /// The weight of each class in the training loss; empty for equal weights.
    pub class_weights: Vec<f32>,
    /// The dataset's class names, if any. The last layer of `model.init` is matched to them.
    pub class_names: Vec<String>,
    pub optimizer: OptimizerSpec,
    /// The learning rate of each step.
    pub schedule: Schedule,
    /// The settings that fit a large network into memory.
    pub memory: MemorySpec,
}

impl TrainerSpec {
    /// Builds the model, plans its stages and recomputed segments, and moves its constants to their
    /// devices.
    pub(crate) fn build_staged_model(&self) -> Result<Model, TrainingError> {
        let mut model = self.build_model()?;
        apply_memory_plan(&mut model, self)?;
        let device = |stage| self.device_type.device_at(stage);
        model
            .registry
            .move_constants(device)
            .map_err(ModelError::from)?;
        Ok(model)
    }

    /// Builds the model on the CPU, and checks that it supports the spec's last-layer and loss
    /// settings.
    pub(crate) fn build_model(&self) -> Result<Model, ModelError> {
        let names = Some(self.class_names.as_slice());
        let model = model::build_for_classes(&self.model, self.shape, self.seed, names)?;
        let needs_head =
            self.model.freeze == Freeze::Backbone || self.optimizer.head_learning_rate.is_some();
        let has_head = model
            .registry
            .parameters
            .iter()
            .any(|parameter| parameter.is_head);
        if needs_head
            && !has_head
            && let Some(path) = &self.model.file
        {
            return Err(ModelError::NoLastLayer { path: path.clone() });
        }
        let default_loss = LossFunction::CrossEntropy {
            label_smoothing: 0.0,
        };
        let spec_sets_loss = self.loss != default_loss || !self.class_weights.is_empty();
        if spec_sets_loss
            && model.has_loss()
            && let Some(path) = &self.model.file
        {
            return Err(convoy_network::conflicting_loss_error(path).into());
        }
        Ok(model)
    }
}
