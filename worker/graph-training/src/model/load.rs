//! Builds a [`Model`] from `[model]` in a job spec. Built-in and exported networks differ only in
//! where their description and initial weights come from.

use std::path::Path;
use std::sync::PoisonError;

use convoy_common::spec::{Freeze, ModelSpec, NetworkSource};
use convoy_data::ImageShape;
use convoy_network::{
    BuiltInNetwork, Computation, Init, NetworkDescription, NetworkFile, TensorRole, pooling_splits,
};
use tch::{Device, Kind, TchError, Tensor};

use super::dropout::Dropout;
use super::fuse::{Kernels, fuse};
use super::graph::Graph;
use super::registry::{Registry, to_tensor};
use super::{GENERATOR, Model, ModelError, starting_weights, to_i64};

/// Builds the network for images of `shape`. Weights come from `seed` or the network's file, and
/// are then overridden by `spec.init`. Workers on the same kind of hardware that read the same
/// files get identical weights.
///
/// # Errors
/// If the network does not fit the images, or the weights don't fit the network.
pub fn build(spec: &ModelSpec, shape: ImageShape, seed: u64) -> Result<Model, ModelError> {
    build_for_classes(spec, shape, seed, None)
}

/// Like [`build`], but matches the last layer of `spec.init` to `class_names`, if given.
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
    model.starting_weights = starting_weights::load(&model.registry, spec, images, class_names)?;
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
            TensorRole::Counter => registry.step_counters.push(name),
            TensorRole::Parameter => registry.add_parameter(&name, to_tensor(&file.read(&name)?)?),
            TensorRole::Buffer => registry.add_buffer(&name, to_tensor(&file.read(&name)?)?),
            TensorRole::Constant => registry.add_constant(file.read(&name)?)?,
        }
    }
    let mut model = Model::new(spec, &file.network, registry, kernels)?;
    model.check_metrics(path)?;
    model.description_json = Some(file.json);
    Ok(model)
}

fn initialise(built_in: &BuiltInNetwork, seed: u64) -> Result<Registry, TchError> {
    let _generator = GENERATOR.lock().unwrap_or_else(PoisonError::into_inner);
    // `manual_seed` takes a signed number, and accepts any bit pattern.
    tch::manual_seed(seed.cast_signed());
    let mut registry = Registry::default();
    for declared in &built_in.tensors {
        let shape: Vec<i64> = declared.shape.iter().copied().map(to_i64).collect();
        let mut tensor = Tensor::f_empty(shape, (Kind::Float, Device::Cpu))?;
        let _ = match declared.init {
            Init::Constant(value) => tensor.f_fill_(value),
            Init::Uniform(bound) => tensor.f_uniform_(-bound, bound),
            Init::Normal(deviation) => tensor.f_normal_(0.0, deviation),
        }?;
        match declared.role {
            TensorRole::Counter => registry.step_counters.push(declared.name.clone()),
            TensorRole::Parameter => registry.add_parameter(&declared.name, tensor),
            TensorRole::Buffer | TensorRole::Constant => {
                registry.add_buffer(&declared.name, tensor)
            }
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
        let training = graph(&fuse(frozen.as_ref().unwrap_or(&network.training), kernels))?;
        let evaluation = graph(&fuse(&network.evaluation, kernels))?;
        let custom = network.metrics.as_ref();
        let loss = network.loss.as_ref().map(graph).transpose()?;
        let prediction = network.prediction.as_ref().map(graph).transpose()?;
        let metric_sums = custom.map(|custom| graph(&custom.sums)).transpose()?;
        // The head (last layer) is normally recognized only if both graphs can be split just before
        // it. The head of a detector or U-Net (a dense task) takes several feature maps, so it has
        // no such split but is still recognized.
        let has_head =
            spec.task.is_dense() || (training.split.is_some() && evaluation.split.is_some());
        if has_head && let Some(head) = &network.head {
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
            starting_weights: None,
            description_json: None,
        })
    }

    /// Runs a classifier's custom metrics once, so that errors show now instead of after an epoch.
    /// Other networks are skipped, since their output shape is unknown without a forward pass.
    fn check_metrics(&self, path: &Path) -> Result<(), ModelError> {
        if !self.task.is_classifier {
            return Ok(());
        }
        let Some(sums) = &self.metric_sums else {
            return Ok(());
        };
        let rows = to_i64(self.metrics.iter().map(|metric| metric.rows).sum());
        // Run the metrics on two dummy samples. Each row must be a numerator and a denominator.
        let shape = [2, i64::from(self.task.classes)];
        let logits = Tensor::f_zeros(shape, (Kind::Float, Device::Cpu))?;
        let result = sums.run(&logits, &[Tensor::f_from_slice(&[0_i64, 1])?]);
        let result = result.map_err(|error| ModelError::Operator {
            path: path.to_path_buf(),
            reason: error.to_string(),
        })?;
        match (result.size(), result.kind()) {
            (shape, Kind::Double) if shape == [rows, 2] => Ok(()),
            (shape, kind) => Err(ModelError::Metrics {
                path: path.to_path_buf(),
                found: format!("{shape:?} in {kind:?}"),
                rows,
            }),
        }
    }
}
