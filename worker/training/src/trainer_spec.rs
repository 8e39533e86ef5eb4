//! What a replica is made from.

use convoy_common::schedule::Schedule;
use convoy_common::spec::{
    AugmentSpec, Freeze, MemoryFormat, ModelSpec, OptimizerSpec, Precision, Reproducibility,
};
use convoy_data::ImageShape;
use convoy_torch::DeviceType;

use crate::error::TrainingError;
use crate::loss::LossFunction;
use crate::memory::{MemorySpec, arrange};
use crate::model::{self, Model, ModelError};

/// What a replica is made from.
#[derive(Clone, Debug)]
pub struct TrainerSpec {
    /// What computes.
    pub processor: DeviceType,
    /// The network.
    pub model: ModelSpec,
    /// The dataset's images.
    pub shape: ImageShape,
    /// Determines the initial weights, and what dropout leaves out.
    pub seed: u64,
    /// Number format of forward and backward.
    pub precision: Precision,
    /// Whether gradients are summed as integers, so that their sum is the same for any members.
    pub reproducibility: Reproducibility,
    /// Shards of a step over all members; a step may have fewer, never more.
    pub data_shards: u32,
    /// Random changes to training images, of which crops and flips are the pipeline's.
    pub augment: AugmentSpec,
    /// Order of images and convolution weights in memory.
    pub memory_format: MemoryFormat,
    /// What is minimised.
    pub loss: LossFunction,
    /// Weight of each class in the training loss; none weigh all alike.
    pub class_weights: Vec<f32>,
    /// Of the data, if they name their classes; the last layer of `model.init` is matched to them.
    pub class_names: Vec<String>,
    /// How gradients become updates.
    pub optimizer: OptimizerSpec,
    /// The learning rate of each step.
    pub schedule: Schedule,
    /// What makes room for a large network.
    pub memory: MemorySpec,
}

impl TrainerSpec {
    /// The model with its stages and cuts. What no step changes lies where it computes.
    pub(crate) fn arranged_model(&self) -> Result<Model, TrainingError> {
        let mut model = self.build_model()?;
        arrange(&mut model, self)?;
        let device = |stage| self.processor.device_at(stage);
        model
            .registry
            .move_constants(device)
            .map_err(ModelError::from)?;
        Ok(model)
    }

    /// The model, if all that is said of its last layer and its loss can be done. It lies on the CPU.
    pub(crate) fn build_model(&self) -> Result<Model, ModelError> {
        let names = Some(self.class_names.as_slice());
        let model = model::build_for_classes(&self.model, self.shape, self.seed, names)?;
        let asks_for_last =
            self.model.freeze == Freeze::Backbone || self.optimizer.head_learning_rate.is_some();
        let has_last = model.registry.parameters.iter().any(|one| one.is_head);
        if let Some(path) = self
            .model
            .file
            .as_ref()
            .filter(|_| asks_for_last && !has_last)
        {
            return Err(ModelError::NoLastLayer { path: path.clone() });
        }
        let usual = LossFunction::CrossEntropy {
            label_smoothing: 0.0,
        };
        let says_loss = self.loss != usual || !self.class_weights.is_empty();
        let has_loss = model.has_loss();
        if let Some(path) = self.model.file.as_ref().filter(|_| says_loss && has_loss) {
            return Err(convoy_network::conflicting_loss_error(path).into());
        }
        Ok(model)
    }
}
