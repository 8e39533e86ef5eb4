//! Networks of the user's own, from files of `convoy model export`: lists of calls that libtorch makes.

mod fuse;

use std::path::Path;
use std::sync::PoisonError;

use convoy_checkpoint::{Dtype, OwnedTensor};
use convoy_common::order::mix;
use convoy_common::spec::ModelSpec;
use convoy_data::ImageShape;
use convoy_network::{Computation, Description, Metrics, NetworkFile, Role, Split, poolings};
use convoy_torch::{Program, TorchError};
use tch::{Device, Kind, TchError, Tensor};

use self::fuse::fused;
use super::inference::watched;
use super::registry::Registry;
use super::{GENERATOR, ModelError, Network, OwnNetwork, Pass, signed, torch_failure};

/// The network, the name of its last layer if it has one, and more about it.
type Loaded = (Box<dyn Network>, Option<String>, Option<OwnNetwork>);

/// Reads the file, and makes its tensors those of `registry`.
pub(super) fn load(
    registry: &mut Registry,
    path: &Path,
    spec: &ModelSpec,
    shape: ImageShape,
) -> Result<Loaded, ModelError> {
    let (network, file) = read_network(registry, path, (spec, shape), Kernels::Fused)?;
    let has_head = network.training.split.is_some() && network.evaluation.split.is_some();
    let state = file.state();
    let metric_names = file.network.metric_names();
    let metrics = file
        .network
        .metrics
        .map_or(Vec::new(), |metrics| metrics.each);
    let head = file.network.head.filter(|_| has_head);
    let own = OwnNetwork {
        state,
        metrics,
        metric_names,
        task: file.network.task,
        json: file.json,
        has_loss: network.loss.is_some(),
    };
    Ok((Box::new(network), head, Some(own)))
}

/// Whose functions do the work in training.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kernels {
    /// Ours, where there are any.
    Fused,
    /// Libtorch's alone, so that all bits are PyTorch's.
    #[cfg_attr(not(test), expect(dead_code, reason = "tests compare with it"))]
    Plain,
}

/// The same as what it is.
pub(super) fn read_network(
    registry: &mut Registry,
    path: &Path,
    (spec, shape): (&ModelSpec, ImageShape),
    kernels: Kernels,
) -> Result<(Exported, NetworkFile), ModelError> {
    let mut file = NetworkFile::open(path)?;
    file.check_data([shape.channels, shape.height, shape.width], spec.outputs())?;
    for tensor in file.network.state.clone() {
        let name = tensor.name;
        match tensor.role {
            Role::Counter => registry.step_counter(name),
            Role::Parameter => {
                let tensor = tensor_of(&file.read(&name)?)?;
                let _shared = registry.parameter(name, tensor);
            }
            Role::Buffer => {
                let tensor = tensor_of(&file.read(&name)?)?;
                registry.buffer_of(name, tensor);
            }
            Role::Constant => {
                let stored = file.read(&name)?;
                registry.constant_of(tensor_of(&stored)?, stored);
            }
        }
    }
    let network = &file.network;
    let training = match kernels {
        Kernels::Fused => fused(&network.training, |name| registry.tensor(name)),
        Kernels::Plain => network.training.clone(),
    };
    let part = |computation| Part::new(registry, path, network, computation);
    let network = Exported {
        training: part(&training)?,
        evaluation: part(&network.evaluation)?,
        loss: network.loss.as_ref().map(part).transpose()?,
        prediction: network.prediction.as_ref().map(part).transpose()?,
        poolings: poolings(&network.evaluation),
        metrics: match &network.metrics {
            // Only a forward pass tells the shape of its outputs.
            Some(metrics) if network.task.is_some() => Some(part(&metrics.sums)?),
            Some(metrics) => Some(checked(part(&metrics.sums)?, network, metrics, path)?),
            None => None,
        },
    };
    Ok((network, file))
}

/// What an evaluation needs of them shows at once, and not after an epoch.
fn checked(
    sums: Part,
    network: &Description,
    metrics: &Metrics,
    path: &Path,
) -> Result<Part, ModelError> {
    let rows = signed(metrics.each.iter().map(|metric| metric.rows).sum());
    let scores = Tensor::f_zeros([2, i64::from(network.classes)], (Kind::Float, Device::Cpu))?;
    let found = sums.run(&scores, &[Tensor::f_from_slice(&[0_i64, 1])?]);
    let found = found.map_err(|source| ModelError::Operator {
        path: path.to_path_buf(),
        source,
    })?;
    let (shape, kind) = (found.size(), found.kind());
    match (shape.as_slice(), kind) {
        ([found, 2], Kind::Double) if *found == rows => Ok(sums),
        _ => Err(ModelError::Metrics {
            path: path.to_path_buf(),
            found: format!("{shape:?} in {kind:?}"),
            rows,
        }),
    }
}

/// A tensor of a file, in its own type.
pub(super) fn tensor_of(stored: &OwnedTensor) -> Result<Tensor, TchError> {
    let shape: Vec<i64> = stored.shape.iter().map(|side| signed(*side)).collect();
    let kind = match stored.dtype {
        Dtype::Bool => Kind::Bool,
        Dtype::U8 => Kind::Uint8,
        Dtype::I32 => Kind::Int,
        Dtype::I64 => Kind::Int64,
        Dtype::F16 => Kind::Half,
        Dtype::Bf16 => Kind::BFloat16,
        Dtype::F32 => Kind::Float,
        Dtype::F64 => Kind::Double,
    };
    Tensor::f_from_data_size(&stored.bytes, &shape, kind)
}

/// A network of the user's own.
pub(super) struct Exported {
    pub(super) training: Part,
    evaluation: Part,
    loss: Option<Part>,
    metrics: Option<Part>,
    prediction: Option<Part>,
    /// Where feature maps may end, the last first.
    poolings: Vec<Split>,
}

/// One of its computations.
pub(super) struct Part {
    program: Program,
    /// The places of what changes.
    given: Vec<usize>,
    calls: usize,
    output: usize,
    /// Without one, all of it is the last layer.
    split: Option<Split>,
}

impl Part {
    fn new(
        registry: &Registry,
        path: &Path,
        network: &Description,
        computation: &Computation,
    ) -> Result<Self, ModelError> {
        let refused = |source| ModelError::Operator {
            path: path.to_path_buf(),
            source,
        };
        let inputs = &computation.inputs;
        let mut program = Program::new(inputs.len()).map_err(refused)?;
        for (place, name) in inputs.iter().enumerate() {
            let tensor = name.as_ref().and_then(|name| registry.tensor(name));
            if let Some(tensor) = tensor {
                program.hold(place, tensor).map_err(refused)?;
            }
        }
        for (call, done) in computation.calls.iter().zip(computation.done()) {
            let added = program.call(&call.operator, &call.values, &done);
            added.map_err(refused)?;
        }
        Ok(Self {
            program,
            given: computation.given(),
            calls: computation.calls.len(),
            output: computation.output,
            split: Split::of(network, computation).filter(|_| computation.given().len() == 1),
        })
    }

    /// All calls at once, with draws from the generator as it is: as in Python.
    #[cfg(test)]
    pub(super) fn whole(&self, images: &Tensor) -> Result<Tensor, TorchError> {
        self.run(images, &[])
    }

    /// With what changes from run to run, of which a checked description has as many places.
    fn run(&self, first: &Tensor, others: &[Tensor]) -> Result<Tensor, TorchError> {
        let given = self
            .given
            .iter()
            .copied()
            .zip([first].into_iter().chain(others));
        self.program.run(0..self.calls, given, self.output)
    }

    fn features(&self, images: &Tensor, pass: Pass) -> Result<Tensor, TchError> {
        let Some(Split { first_call, place }) = self.split else {
            return Ok(images.shallow_clone());
        };
        let given = [(self.given[0], images)];
        self.drawing(pass, 0, || self.program.run(0..first_call, given, place))
    }

    fn scores(&self, features: &Tensor, pass: Pass) -> Result<Tensor, TchError> {
        let (first, place) = match self.split {
            Some(Split { first_call, place }) => (first_call, place),
            None => (0, self.given[0]),
        };
        self.drawing(pass, 1, || {
            let calls = first..self.calls;
            self.program.run(calls, [(place, features)], self.output)
        })
    }

    /// What it draws follows from the seed of the pass: nobody else may draw meanwhile.
    fn drawing(
        &self,
        pass: Pass,
        part: u64,
        run: impl FnOnce() -> Result<Tensor, TorchError>,
    ) -> Result<Tensor, TchError> {
        let _alone = match pass {
            Pass::Training { seed } if self.program.draws() => {
                let alone = GENERATOR.lock().unwrap_or_else(PoisonError::into_inner);
                tch::manual_seed(mix(seed ^ part).cast_signed());
                Some(alone)
            }
            Pass::Training { .. } | Pass::Evaluation => None,
        };
        run().map_err(torch_failure)
    }
}

impl Exported {
    fn part(&self, pass: Pass) -> &Part {
        match pass {
            Pass::Training { .. } => &self.training,
            Pass::Evaluation => &self.evaluation,
        }
    }
}

impl Network for Exported {
    fn features(&self, images: &Tensor, pass: Pass) -> Result<Tensor, TchError> {
        self.part(pass).features(images, pass)
    }

    fn scores(&self, features: Tensor, pass: Pass) -> Result<Tensor, TchError> {
        self.part(pass).scores(&features, pass)
    }

    fn maps(&self, images: &Tensor) -> Result<Option<(Tensor, Tensor)>, TchError> {
        let Part {
            program,
            given,
            calls,
            output,
            ..
        } = &self.evaluation;
        for &Split { first_call, place } in &self.poolings {
            let maps = watched(|| {
                program
                    .run(0..first_call, [(given[0], images)], place)
                    .map_err(torch_failure)
            })?;
            if matches!(maps.size()[..], [_, _, rows, columns] if rows * columns > 1) {
                // Calls may change in place what they are given.
                let copy = maps.f_mul_scalar(1.0)?;
                let scores = program.run(first_call..*calls, [(place, &copy)], *output);
                return Ok(Some((maps, scores.map_err(torch_failure)?)));
            }
        }
        Ok(None)
    }

    fn of_inputs(
        &self,
        images: &Tensor,
        inputs: &[Tensor],
        pass: Pass,
    ) -> Option<Result<Tensor, TchError>> {
        let part = self.part(pass);
        (!inputs.is_empty()).then(|| part.drawing(pass, 1, || part.run(images, inputs)))
    }

    fn predictions(&self, outputs: &Tensor) -> Option<Result<Tensor, TchError>> {
        Some(
            self.prediction
                .as_ref()?
                .run(outputs, &[])
                .map_err(torch_failure),
        )
    }

    fn loss(&self, scores: &Tensor, targets: &[Tensor]) -> Option<Result<Tensor, TchError>> {
        let loss = self.loss.as_ref()?;
        Some(loss.run(scores, targets).map_err(torch_failure))
    }

    fn metrics(&self, scores: &Tensor, targets: &[Tensor]) -> Option<Result<Tensor, TchError>> {
        let metrics = self.metrics.as_ref()?;
        Some(metrics.run(scores, targets).map_err(torch_failure))
    }
}
