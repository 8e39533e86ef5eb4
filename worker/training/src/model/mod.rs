//! Networks, with PyTorch's names and initialisation.
//!
//! Networks of the user's own come from files (`exported.rs`). To add a built-in one: a file beside `small_cnn.rs`, a variant of `ModelName` in the job spec, its layers in [`convoy_common::network`], and a line in [`draw`].
//!
//! Layers are made in the order in which PyTorch registers them, so that names and order are those of `state_dict()`. Tests compare them, and the scores, with torchvision's.
//!
//! On processors, BatchNorm is one function with what follows it (ReLU, sum and ReLU, or max-pool and ReLU). Convolutions of 3x3 with stride 1 are
//! Winograd's F(2x2, 3x3) where there is AVX-512, channels come in multiples of 32 and there are 384 tiles: 4 multiplications a value instead of 9, with a
//! rounding error of the same size. It is chosen by shape alone, never by the number of threads, so that bits stay the same.

mod dropout;
mod exported;
mod inference;
mod layers;
mod registry;
mod resnet;
mod small_cnn;
mod starting_weights;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use convoy_common::network;
use convoy_common::spec::{Freeze, ImagesTooSmall, ModelName, ModelSpec, NetworkSource};
use convoy_common::task::Task;
use convoy_data::ImageShape;
use convoy_network::{Metric, NetworkError};
use convoy_torch::TorchError;
use tch::{TchError, Tensor};

use resnet::ResNet;
use small_cnn::SmallCnn;

pub(crate) use dropout::seed as dropout_seed;
pub use registry::{NamedTensor, Registry, StateEntry};
pub use starting_weights::{StartError, StartingWeights};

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

/// A function from images to class scores, with parameters: a backbone, and a last linear layer for the classes at hand.
pub trait Network: Send {
    /// `images` of shape `[n, channels, height, width]` to features of shape `[n, ...]`. In training, BatchNorm uses the batch's own
    /// statistics.
    ///
    /// # Errors
    /// If libtorch refuses the shapes.
    fn features(&self, images: &Tensor, pass: Pass) -> Result<Tensor, TchError>;

    /// Features to scores of shape `[n, classes]`, by dropout and the last linear layer.
    ///
    /// # Errors
    /// If libtorch refuses the shapes.
    fn scores(&self, features: Tensor, pass: Pass) -> Result<Tensor, TchError>;

    /// Its last feature maps, `[n, channels, rows, columns]`, and the scores as a function of them for autograd; none without such maps.
    ///
    /// # Errors
    /// If libtorch refuses the shapes.
    fn maps(&self, images: &Tensor) -> Result<Option<(Tensor, Tensor)>, TchError>;

    /// Its outputs, if it takes named inputs.
    fn of_inputs(
        &self,
        _images: &Tensor,
        _inputs: &[Tensor],
        _pass: Pass,
    ) -> Option<Result<Tensor, TchError>> {
        None
    }

    /// A row of [`Task::predictions`] for each sample, if it has any.
    fn predictions(&self, _outputs: &Tensor) -> Option<Result<Tensor, TchError>> {
        None
    }

    /// The sum of a loss of its own over samples, if it has one.
    fn loss(&self, _scores: &Tensor, _targets: &[Tensor]) -> Option<Result<Tensor, TchError>> {
        None
    }

    /// The sums of the metrics of its own, if it has any: rows of a sum and the number that it is divided by, in f64.
    fn metrics(&self, _scores: &Tensor, _targets: &[Tensor]) -> Option<Result<Tensor, TchError>> {
        None
    }
}

/// A network and the tensors it consists of.
pub struct Model {
    /// The computation.
    network: Box<dyn Network>,
    /// Whether only its last layer is trained now.
    pub(crate) is_frozen: bool,
    /// Its parameters and buffers by name.
    pub registry: Registry,
    /// Where its weights come from, if not from the seed.
    pub start: Option<StartingWeights>,
    /// Set for a network of the user's own.
    pub own: Option<OwnNetwork>,
}

/// What there is to know of a network of the user's own.
pub struct OwnNetwork {
    /// Its description, as files with its weights have it.
    pub json: String,
    /// Whether it says itself what is minimised.
    pub has_loss: bool,
    /// The metrics that it has of its own.
    pub metrics: Vec<Metric>,
    /// See [`convoy_network::Description::metric_names`].
    pub metric_names: Vec<String>,
    task: Option<Task>,
    /// What a file of other weights for it should have.
    state: Vec<network::StateEntry>,
}

impl Model {
    /// `images` of shape `[n, channels, height, width]` to scores of shape `[n, classes]`.
    ///
    /// # Errors
    /// If libtorch refuses the shapes.
    pub fn forward(&self, images: &Tensor, pass: Pass) -> Result<Tensor, TchError> {
        self.scores(self.features(images, pass)?, pass)
    }

    /// The same with named inputs.
    pub(crate) fn outputs(
        &self,
        images: &Tensor,
        inputs: &[Tensor],
        pass: Pass,
    ) -> Result<Tensor, TchError> {
        self.network
            .of_inputs(images, inputs, pass)
            .unwrap_or_else(|| self.forward(images, pass))
    }

    /// Its named inputs and targets; none for a classifier of images.
    #[must_use]
    pub fn task(&self) -> Option<&Task> {
        self.own.as_ref()?.task.as_ref()
    }

    /// What the backbone makes of images; the same in training if it is frozen.
    pub(crate) fn features(&self, images: &Tensor, pass: Pass) -> Result<Tensor, TchError> {
        match self.is_frozen {
            false => self.network.features(images, pass),
            true => tch::no_grad(|| self.network.features(images, Pass::Evaluation)),
        }
    }

    /// The network's own loss, if it has one.
    pub(crate) fn loss(
        &self,
        scores: &Tensor,
        targets: &[Tensor],
    ) -> Option<Result<Tensor, TchError>> {
        self.network.loss(scores, targets)
    }

    /// See [`Network::metrics`].
    pub(crate) fn metrics(
        &self,
        scores: &Tensor,
        targets: &[Tensor],
    ) -> Option<Result<Tensor, TchError>> {
        self.network.metrics(scores, targets)
    }

    /// What the rest makes of them.
    pub(crate) fn scores(&self, features: Tensor, pass: Pass) -> Result<Tensor, TchError> {
        self.network.scores(features, pass)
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
    #[error("model.file: {} can't be run here: {source}", path.display())]
    Operator {
        /// The file.
        path: PathBuf,
        /// libtorch's words.
        source: TorchError,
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

/// Builds the network for images of `shape`, initialised from `seed`, and then from `spec.init` if that is said: equal on every
/// worker of one numerics class that reads the same file.
///
/// # Errors
/// If the images are too small for the network, or the file does not fit it.
pub fn build(spec: &ModelSpec, shape: ImageShape, seed: u64) -> Result<Model, ModelError> {
    let mut registry = Registry::default();
    let (network, head, own) = match spec.network() {
        NetworkSource::BuiltIn(name) => {
            spec.check_images(shape.height, shape.width)?;
            let network = draw(&mut registry, (name, spec), shape, seed)?;
            (network, Some(name.head().to_owned()), None)
        }
        NetworkSource::File(path) => exported::load(&mut registry, path, spec, shape)?,
    };
    let head = head.as_deref();
    let start = match &spec.init {
        Some(source) => {
            let images = [shape.channels, shape.height, shape.width];
            let state = own.as_ref().map_or(&[][..], |own| own.state.as_slice());
            Some(starting_weights::load(
                &registry,
                (spec, images),
                (state, head),
                source,
            )?)
        }
        None => None,
    };
    if let Some(head) = head {
        registry.mark_head(head);
    }
    Ok(Model {
        network,
        is_frozen: spec.freeze == Freeze::Backbone,
        registry,
        start,
        own,
    })
}

fn draw(
    registry: &mut Registry,
    (name, spec): (ModelName, &ModelSpec),
    shape: ImageShape,
    seed: u64,
) -> Result<Box<dyn Network>, ModelError> {
    let _alone = GENERATOR.lock().unwrap_or_else(PoisonError::into_inner);
    // The generator takes a signed number; every pattern of bits is a seed.
    tch::manual_seed(seed.cast_signed());
    let images = [shape.channels, shape.height, shape.width];
    Ok(match network::Network::new(name, spec, images) {
        network::Network::SmallCnn(layers) => {
            Box::new(SmallCnn::new(registry, &layers, spec.dropout)?)
        }
        network::Network::ResNet(layers) => Box::new(ResNet::new(registry, &layers, spec.dropout)?),
    })
}

fn torch_failure(error: TorchError) -> TchError {
    TchError::Torch(error.to_string())
}

fn signed(n: usize) -> i64 {
    i64::try_from(n).unwrap_or(i64::MAX)
}
