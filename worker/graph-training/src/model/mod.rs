//! A network with its tensors. Built-in and exported networks are both graphs of ATen calls
//! ([`convoy_network::NetworkDescription`]), which one interpreter runs.

mod dropout;
mod fuse;
mod graph;
mod inference;
mod load;
mod observation;
mod registry;
mod starting_weights;
#[cfg(test)]
mod tests;
mod trace;

use std::path::PathBuf;
use std::sync::Mutex;

use convoy_common::spec::ImagesTooSmall;
use convoy_common::task::Task;
use convoy_network::{BackboneSplit, Metric, NetworkError};
use convoy_torch::to_i64;
use tch::{TchError, Tensor};

use dropout::Dropout;
use graph::Graph;

pub(crate) use dropout::seed as dropout_seed;
pub use inference::Inference;
pub use load::build;
pub(crate) use load::build_for_classes;
pub use registry::{NamedTensor, Registry};
pub use starting_weights::{StartingWeights, StartingWeightsError};
pub(crate) use trace::{Trace, TracedPass};

/// Guards libtorch's process-wide random generator. Hold it from seeding until the last draw.
static GENERATOR: Mutex<()> = Mutex::new(());

/// Mixed into a pass's seed, so that the backbone and the head draw different random numbers.
const BACKBONE_STREAM: u64 = 0;
const HEAD_STREAM: u64 = 1;

/// What a forward pass is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pass {
    /// BatchNorm uses batch statistics and updates its running ones; dropout is seeded with `seed`.
    Training {
        /// Different for every micro-batch of a job.
        seed: u64,
    },
    /// Each image's outputs are independent of the rest of the batch.
    Evaluation,
}

impl Pass {
    pub(crate) fn is_training(self) -> bool {
        match self {
            Self::Training { .. } => true,
            Self::Evaluation => false,
        }
    }
}

/// A network and the tensors it consists of.
pub struct Model {
    /// The network's inputs and targets.
    pub task: Task,
    training: Graph,
    evaluation: Graph,
    /// Whether, in training, auxiliary columns follow a classifier's logits.
    has_auxiliary_outputs: bool,
    /// False if [`convoy_network::NetworkDescription::writes_through_reshape`].
    allows_channels_last: bool,
    /// See [`Model::prefer_channels_last`].
    predicts_channels_last: bool,
    /// The custom loss: maps outputs and targets to the loss summed over the samples.
    loss: Option<Graph>,
    /// Maps outputs to rows of [`Task::predictions`]. If `None`, the outputs are the rows.
    prediction: Option<Graph>,
    /// Maps outputs and targets to the rows of `metrics`, each a numerator and a denominator in
    /// f64.
    metric_sums: Option<Graph>,
    /// The network's custom metrics.
    pub(crate) metrics: Vec<Metric>,
    /// See [`convoy_network::NetworkDescription::metric_names`].
    pub(crate) metric_names: Vec<String>,
    /// The points in `evaluation` where feature maps may end, last first.
    poolings: Vec<BackboneSplit>,
    /// `model.dropout`, before the last layer.
    dropout: Dropout,
    /// Whether the backbone is currently frozen, so that only the last layer is trained.
    pub(crate) is_frozen: bool,
    /// The parameters and buffers by name.
    pub registry: Registry,
    /// The weights loaded from `model.init`, if any.
    pub starting_weights: Option<StartingWeights>,
    /// The description of an exported network, which checkpoints carry.
    pub(crate) description_json: Option<String>,
}

impl Model {
    /// The outputs for `images` of shape `[n, channels, height, width]` and the task's named
    /// inputs.
    ///
    /// # Errors
    /// If libtorch rejects the shapes.
    pub fn forward(
        &self,
        images: &Tensor,
        inputs: &[Tensor],
        pass: Pass,
    ) -> Result<Tensor, TchError> {
        let run = |images, inputs| self.head(self.backbone(images, pass)?, inputs, pass);
        let outputs = run(images, inputs);
        let is_single = |tensor: &Tensor| tensor.dim() > 0 && tensor.size()[0] == 1;
        if pass.is_training() || !is_single(images) || outputs.as_ref().is_ok_and(is_single) {
            return outputs;
        }
        // A single image failed, or its output lost the batch dimension. Exported networks are
        // traced on several samples and may not handle one, so retry with the image duplicated.
        let duplicate = |tensor| Tensor::f_cat(&[tensor, tensor], 0);
        let inputs = inputs
            .iter()
            .map(duplicate)
            .collect::<Result<Vec<_>, _>>()?;
        run(&duplicate(images)?, &inputs)?.f_narrow(0, 0, 1)
    }

    /// `outputs` without the columns that only the loss takes.
    pub(crate) fn without_auxiliary(&self, outputs: Tensor) -> Result<Tensor, TchError> {
        match self.has_auxiliary_outputs {
            true => outputs
                .f_narrow(1, 0, self.task.classes.into())?
                .f_contiguous(),
            false => Ok(outputs),
        }
    }

    /// Computes the input of the last layer. A frozen backbone runs in evaluation mode.
    pub(crate) fn backbone(&self, images: &Tensor, pass: Pass) -> Result<Tensor, TchError> {
        let _no_grad = self.is_frozen.then(tch::no_grad_guard);
        let pass = match self.is_frozen {
            true => Pass::Evaluation,
            false => pass,
        };
        let graph = self.graph(pass);
        match graph.split {
            Some(split) => {
                graph.with_seed(pass, BACKBONE_STREAM, || graph.run_before(split, images))
            }
            None => Ok(images.shallow_clone()),
        }
    }

    /// Computes the outputs from the result of [`Model::backbone`].
    pub(crate) fn head(
        &self,
        features: Tensor,
        inputs: &[Tensor],
        pass: Pass,
    ) -> Result<Tensor, TchError> {
        let (graph, features) = (self.graph(pass), self.dropout.forward(features, pass)?);
        graph.with_seed(pass, HEAD_STREAM, || match graph.split {
            Some(split) => graph.run_after(split, &features),
            None => graph.run(&features, inputs),
        })
    }

    pub(crate) fn has_loss(&self) -> bool {
        self.loss.is_some()
    }

    /// The network's custom loss summed over the samples, if it has one.
    pub(crate) fn loss(
        &self,
        outputs: &Tensor,
        targets: &[Tensor],
    ) -> Option<Result<Tensor, TchError>> {
        Some(self.loss.as_ref()?.run(outputs, targets))
    }

    /// What the latest [`Model::loss`] marked as the loss of each sample, if anything.
    pub(crate) fn take_sample_losses(&self) -> Result<Option<Tensor>, TchError> {
        self.loss
            .as_ref()
            .map_or(Ok(None), Graph::take_sample_losses)
    }

    /// The rows of the custom metrics, if any: each a numerator and a denominator in f64.
    pub(crate) fn metric_sums(
        &self,
        outputs: &Tensor,
        targets: &[Tensor],
    ) -> Option<Result<Tensor, TchError>> {
        Some(self.metric_sums.as_ref()?.run(outputs, targets))
    }

    fn graph(&self, pass: Pass) -> &Graph {
        match pass {
            Pass::Training { .. } => &self.training,
            Pass::Evaluation => &self.evaluation,
        }
    }
}

/// Why a model can't be built.
#[derive(Debug, thiserror::Error)]
pub enum ModelError {
    /// The images don't fit the network.
    #[error(transparent)]
    ImagesTooSmall(#[from] ImagesTooSmall),
    /// The file of `model.file` can't be used.
    #[error("model.file: {0}")]
    Network(#[from] NetworkError),
    /// libtorch can't run an operator in the network file.
    #[error("model.file: {} can't be run here: {reason}", path.display())]
    Operator {
        path: PathBuf,
        /// libtorch's error message.
        reason: String,
    },
    /// The network's custom metrics return the wrong shape or type.
    #[error(
        "model.file: the metrics of {} must return a float64 tensor of shape [{rows}, 2], but \
         returned {found}; export the model again with `convoy model export`",
        path.display()
    )]
    Metrics {
        path: PathBuf,
        /// The actual shape and type.
        found: String,
        /// The expected number of rows.
        rows: i64,
    },
    /// The spec treats the last layer specially, but that layer can't be identified.
    #[error(
        "model.file: cannot identify the model's head, because {} has no single last layer or takes named inputs. Remove model.freeze and optimizer.head_learning_rate, or end the model with one torch.nn.Linear",
        path.display()
    )]
    NoLastLayer { path: PathBuf },
    /// The weights of `model.init` can't be loaded.
    #[error(transparent)]
    StartingWeights(#[from] StartingWeightsError),
    /// A libtorch operation failed.
    #[error("libtorch could not build the model: {0}")]
    Torch(#[from] TchError),
}
