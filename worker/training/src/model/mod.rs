//! A network with its tensors. Built-in and exported networks are both graphs of ATen calls
//! ([`convoy_network::Description`]), which one interpreter runs.

mod dropout;
mod fuse;
mod graph;
mod inference;
mod load;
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
use tch::{TchError, Tensor};

use dropout::Dropout;
use graph::Graph;

pub(crate) use dropout::seed as dropout_seed;
pub use inference::Inference;
pub use load::build;
pub(crate) use load::build_for_classes;
pub use registry::{NamedTensor, Registry, StateEntry};
pub use starting_weights::{StartError, StartingWeights};
pub(crate) use trace::{Trace, TracedPass};

/// libtorch draws from one generator per process; whoever seeds it must not be disturbed before it has drawn.
static GENERATOR: Mutex<()> = Mutex::new(());

/// What a forward pass is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pass {
    /// A micro-batch to learn from: BatchNorm uses the batch's own statistics and updates its running ones, dropout leaves out what
    /// the draws from this seed say.
    Training {
        /// Different for every micro-batch of a job.
        seed: u64,
    },
    /// Scores that depend on each image alone.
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
    /// What it takes and learns.
    pub task: Task,
    training: Graph,
    evaluation: Graph,
    /// Whether more columns follow a classifier's scores in training.
    has_auxiliary_outputs: bool,
    /// Unless [`convoy_network::Description::writes_through_reshape`].
    allows_channels_last: bool,
    /// See [`Model::prefer_channels_last`].
    predicts_channels_last: bool,
    /// From outputs and targets to the sum of its own loss over the samples.
    loss: Option<Graph>,
    /// From outputs to rows of [`Task::predictions`]; without it the outputs are those rows.
    prediction: Option<Graph>,
    /// From outputs and targets to the rows of `metrics`: a sum and its divisor, in f64.
    metric_sums: Option<Graph>,
    /// Its custom metrics.
    pub(crate) metrics: Vec<Metric>,
    /// See [`convoy_network::Description::metric_names`].
    pub(crate) metric_names: Vec<String>,
    /// Where feature maps may end in `evaluation`, the last first.
    poolings: Vec<BackboneSplit>,
    /// `model.dropout`, before the last layer.
    dropout: Dropout,
    /// Whether only its last layer is trained now.
    pub(crate) is_frozen: bool,
    /// Its parameters and buffers by name.
    pub registry: Registry,
    /// What `model.init` gave it.
    pub start: Option<StartingWeights>,
    /// The description of an exported network, which checkpoints carry.
    pub(crate) json: Option<String>,
}

impl Model {
    /// The outputs for `images` of shape `[n, channels, height, width]` and the task's named inputs.
    ///
    /// # Errors
    /// If libtorch refuses the shapes.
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
        // Networks are traced on several samples, and some can't take a single one.
        let twice = |tensor| Tensor::f_cat(&[tensor, tensor], 0);
        let inputs = inputs.iter().map(twice).collect::<Result<Vec<_>, _>>()?;
        run(&twice(images)?, &inputs)?.f_narrow(0, 0, 1)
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

    /// The input of the last layer. A frozen backbone computes it as in evaluation.
    pub(crate) fn backbone(&self, images: &Tensor, pass: Pass) -> Result<Tensor, TchError> {
        let _no_grad = self.is_frozen.then(tch::no_grad_guard);
        let pass = match self.is_frozen {
            true => Pass::Evaluation,
            false => pass,
        };
        let graph = self.graph(pass);
        match graph.split {
            Some(split) => graph.seeded(pass, 0, || graph.before(split, images)),
            None => Ok(images.shallow_clone()),
        }
    }

    /// The outputs for what [`Model::backbone`] returned.
    pub(crate) fn head(
        &self,
        features: Tensor,
        inputs: &[Tensor],
        pass: Pass,
    ) -> Result<Tensor, TchError> {
        let (graph, features) = (self.graph(pass), self.dropout.forward(features, pass)?);
        graph.seeded(pass, 1, || match graph.split {
            Some(split) => graph.after(split, &features),
            None => graph.run(&features, inputs),
        })
    }

    pub(crate) fn has_loss(&self) -> bool {
        self.loss.is_some()
    }

    /// The sum of the network's own loss over the samples, if it has one.
    pub(crate) fn loss(
        &self,
        outputs: &Tensor,
        targets: &[Tensor],
    ) -> Option<Result<Tensor, TchError>> {
        Some(self.loss.as_ref()?.run(outputs, targets))
    }

    /// A row for each row of the custom metrics, if it has any: a sum and its divisor, in f64.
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

/// A model that can't be built.
#[derive(Debug, thiserror::Error)]
pub enum ModelError {
    /// The images don't fit the network.
    #[error(transparent)]
    ImagesTooSmall(#[from] ImagesTooSmall),
    /// The file of `model.file` can't be used.
    #[error("model.file: {0}")]
    Network(#[from] NetworkError),
    /// An operator in it is not what libtorch has.
    #[error("model.file: {} can't be run here: {reason}", path.display())]
    Operator {
        /// The file.
        path: PathBuf,
        /// libtorch's words.
        reason: String,
    },
    /// Its metrics are not what evaluations add up.
    #[error(
        "model.file: metrics of {} give {found} instead of [{rows}, 2] in Double; write it again with `convoy model export`",
        path.display()
    )]
    Metrics {
        /// The file.
        path: PathBuf,
        /// Shape and type of what they give.
        found: String,
        /// How many rows they should have.
        rows: i64,
    },
    /// Its last layer is to be treated otherwise, and is not known.
    #[error(
        "model.file: {} has no single last layer, or takes named inputs: leave model.freeze and optimizer.head_learning_rate out, or end the network with one torch.nn.Linear",
        path.display()
    )]
    NoLastLayer {
        /// The file.
        path: PathBuf,
    },
    /// The weights of `model.init` can't be started from.
    #[error(transparent)]
    Start(#[from] StartError),
    /// libtorch refused.
    #[error("libtorch could not build the model: {0}")]
    Torch(#[from] TchError),
}

fn signed(n: usize) -> i64 {
    i64::try_from(n).unwrap_or(i64::MAX)
}
