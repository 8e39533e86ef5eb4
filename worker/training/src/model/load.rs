//! From `[model]` of a job spec to a [`Model`]. Built-in and exported networks differ only in where
//! their description and their first weights come from.

use std::path::Path;
use std::sync::PoisonError;

use convoy_common::spec::{Freeze, ModelSpec, NetworkSource};
use convoy_data::ImageShape;
use convoy_network::{
    BuiltInNetwork, Computation, Init, NetworkDescription, NetworkFile, TensorRole, pooling_splits,
};
use tch::{Device, Kind, TchError, Tensor};

use super::dropout::Dropout;
use super::fuse::{Kernels, fused};
use super::graph::Graph;
use super::registry::{Registry, tensor_of};
use super::{GENERATOR, Model, ModelError, signed, starting_weights};

/// Builds the network for images of `shape`, initialised from `seed` or its file, and then from
/// `spec.init`: equal on every worker of one kind that reads the same files.
///
/// # Errors
/// If the network does not fit the images, or the weights don't fit the network.
pub fn build(spec: &ModelSpec, shape: ImageShape, seed: u64) -> Result<Model, ModelError> {
    build_for_classes(spec, shape, seed, None)
}

/// With `class_names`, the last layer of `spec.init` is matched to them.
pub(crate) fn build_for_classes(
    spec: &ModelSpec,
    shape: ImageShape,
    seed: u64,
    class_names: Option<&[String]>,
) -> Result<Model, ModelError> {
    let images = [shape.channels, shape.height, shape.width];
    let mut model = match spec.network() {
        NetworkSource::BuiltIn(name) => {
            spec.check_images(shape.height, shape.width)?;
            let built_in = BuiltInNetwork::new(name, spec, images);
            let registry = initialise(&built_in, seed)?;
            Model::new(spec, &built_in.network, registry, Kernels::Convoy)?
        }
        NetworkSource::File(path) => from_file(spec, path, images, Kernels::Convoy)?,
    };
    model.start = starting_weights::load(&model.registry, spec, images, class_names)?;
    Ok(model)
}

pub(super) fn from_file(
    spec: &ModelSpec,
    path: &Path,
    images: [usize; 3],
    kernels: Kernels,
) -> Result<Model, ModelError> {
    let mut file = NetworkFile::open(path)?;
    file.check_data(images, spec.outputs())?;
    let mut registry = Registry::default();
    for tensor in file.network.state.clone() {
        let name = tensor.name;
        match tensor.role {
            TensorRole::Counter => registry.step_counter(name),
            TensorRole::Parameter => registry.parameter(&name, tensor_of(&file.read(&name)?)?),
            TensorRole::Buffer => registry.buffer(&name, tensor_of(&file.read(&name)?)?),
            TensorRole::Constant => registry.constant(file.read(&name)?)?,
        }
    }
    let mut model = Model::new(spec, &file.network, registry, kernels)?;
    model.check_metrics(path)?;
    model.json = Some(file.json);
    Ok(model)
}

fn initialise(built_in: &BuiltInNetwork, seed: u64) -> Result<Registry, TchError> {
    let _generator = GENERATOR.lock().unwrap_or_else(PoisonError::into_inner);
    // The generator takes a signed number; every pattern of bits is a seed.
    tch::manual_seed(seed.cast_signed());
    let mut registry = Registry::default();
    for new in &built_in.tensors {
        let shape: Vec<i64> = new.shape.iter().copied().map(signed).collect();
        let mut tensor = Tensor::f_empty(shape, (Kind::Float, Device::Cpu))?;
        let _ = match new.init {
            Init::Constant(value) => tensor.f_fill_(value),
            Init::Uniform(bound) => tensor.f_uniform_(-bound, bound),
            Init::Normal(deviation) => tensor.f_normal_(0.0, deviation),
        }?;
        match new.role {
            TensorRole::Counter => registry.step_counter(new.name.clone()),
            TensorRole::Parameter => registry.parameter(&new.name, tensor),
            TensorRole::Buffer | TensorRole::Constant => registry.buffer(&new.name, tensor),
        }
    }
    Ok(registry)
}

impl Model {
    fn new(
        spec: &ModelSpec,
        network: &NetworkDescription,
        mut registry: Registry,
        kernels: Kernels,
    ) -> Result<Self, ModelError> {
        let graph = |computation: &Computation| {
            Graph::new(&registry, network, computation).map_err(|source| ModelError::Operator {
                path: spec.file.clone().unwrap_or_default(),
                reason: source.to_string(),
            })
        };
        let frozen = spec
            .freeze_batch_norm
            .then(|| network.training.with_frozen_batch_norm());
        let training = graph(&fused(
            frozen.as_ref().unwrap_or(&network.training),
            kernels,
        ))?;
        let evaluation = graph(&fused(&network.evaluation, kernels))?;
        let custom = network.metrics.as_ref();
        let loss = network.loss.as_ref().map(graph).transpose()?;
        let prediction = network.prediction.as_ref().map(graph).transpose()?;
        let metric_sums = custom.map(|custom| graph(&custom.sums)).transpose()?;
        // The head of a detector or U-Net takes several feature maps, so no graph splits before it.
        let has_head = spec.task.is_dense() || training.split.and(evaluation.split).is_some();
        if let Some(head) = network.head.as_ref().filter(|_| has_head) {
            registry.mark_head(head);
        }
        Ok(Self {
            task: network.task(),
            training,
            evaluation,
            has_auxiliary_outputs: network.training.has_auxiliary_outputs(),
            allows_channels_last: !network.writes_through_reshape(),
            predicts_channels_last: false,
            loss,
            prediction,
            metric_sums,
            metrics: custom.map_or(Vec::new(), |custom| custom.definitions.clone()),
            metric_names: network.metric_names(),
            poolings: pooling_splits(&network.evaluation),
            dropout: Dropout::new(spec.dropout),
            is_frozen: spec.freeze == Freeze::Backbone,
            registry,
            start: None,
            json: None,
        })
    }

    /// Finds broken custom metrics now instead of after an epoch. Only a classifier's outputs have
    /// a shape that is known without a forward pass.
    fn check_metrics(&self, path: &Path) -> Result<(), ModelError> {
        let Some(sums) = self
            .metric_sums
            .as_ref()
            .filter(|_| self.task.is_classifier)
        else {
            return Ok(());
        };
        let rows = signed(self.metrics.iter().map(|metric| metric.rows).sum());
        let shape = [2, i64::from(self.task.classes)];
        let scores = Tensor::f_zeros(shape, (Kind::Float, Device::Cpu))?;
        let found = sums.run(&scores, &[Tensor::f_from_slice(&[0_i64, 1])?]);
        let found = found.map_err(|error| ModelError::Operator {
            path: path.to_path_buf(),
            reason: error.to_string(),
        })?;
        match (found.size(), found.kind()) {
            (shape, Kind::Double) if shape == [rows, 2] => Ok(()),
            (shape, kind) => Err(ModelError::Metrics {
                path: path.to_path_buf(),
                found: format!("{shape:?} in {kind:?}"),
                rows,
            }),
        }
    }
}
