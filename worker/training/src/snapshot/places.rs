//! The parts of the replicated state, by name, where they lie.

use convoy_checkpoint::{Dtype, MODEL_PREFIX, OwnedTensor};
use convoy_common::spec::MemoryFormat;
use convoy_torch::FlatBuffer;
use tch::Tensor;

use crate::gradients::GradientSums;
use crate::memory_format::{Interleaving, Order, strides, transpose};
use crate::model::NamedTensor;
use crate::trainer::Trainer;

pub(super) const UPDATES: &str = "state.updates";
/// See `LossScale::number`; there in half precision alone.
pub(super) const LOSS_SCALE: &str = "state.loss_scale";
/// See `FixedGradients::magnitudes`.
const MAGNITUDES: &str = "state.magnitudes";
pub(super) const EPOCH_SAMPLES: &str = "state.epoch_samples";
pub(super) const EPOCH_HASH_SUM: &str = "state.epoch_hash_sum";
/// Of the best evaluation; both only where the job may end early.
/// Its name is from when only right answers decided; checkpoints have it so.
pub(super) const BEST_SCORE: &str = "state.best_correct";
pub(super) const EVALUATIONS_SINCE: &str = "state.evaluations_since_best";

/// Where a named part of the state lives.
pub(super) enum Place<'t> {
    /// In flat memory.
    Floats(View<'t>),
    /// A count, with its present value.
    Count(u64),
    /// What nothing changes: it makes the model whole wherever it is taken.
    Constant(&'t OwnedTensor),
}

impl Place<'_> {
    pub(super) fn dtype(&self) -> Dtype {
        match self {
            Self::Floats(_) => Dtype::F32,
            Self::Count(_) => Dtype::I64,
            Self::Constant(stored) => stored.dtype,
        }
    }

    pub(super) fn shape(&self) -> &[usize] {
        match self {
            Self::Floats(view) => &view.shape,
            Self::Count(_) => &[],
            Self::Constant(stored) => &stored.shape,
        }
    }

    /// Bytes of its values.
    pub(super) fn bytes(&self) -> usize {
        self.shape().iter().product::<usize>() * self.dtype().bytes()
    }
}

/// A dense tensor within flat memory.
pub(super) struct View<'t> {
    memory: &'t FlatBuffer,
    offset: usize,
    shape: Vec<usize>,
    format: MemoryFormat,
}

impl View<'_> {
    /// A tensor that shares the memory.
    pub(super) fn tensor(&self) -> Tensor {
        let side = |side: &usize| i64::try_from(*side).unwrap_or(i64::MAX);
        let shape: Vec<i64> = self.shape.iter().map(side).collect();
        let strides = strides(self.format, &shape);
        self.memory.view(self.offset, &shape, &strides)
    }

    pub(super) fn shape(&self) -> &[usize] {
        &self.shape
    }

    pub(super) fn len(&self) -> usize {
        self.shape.iter().product()
    }

    pub(super) fn order(&self) -> Order {
        Order::of(self.format, &self.shape)
    }

    /// The values as they lie in memory.
    pub(super) fn read<R>(&self, visit: impl FnOnce(&[f32]) -> R) -> R {
        self.memory
            .read(self.offset..self.offset + self.len(), visit)
    }

    /// The values in row-major order, one piece after the other. `scratch` is memory to be used again.
    pub(super) fn read_row_major(&self, scratch: &mut Vec<f32>, mut visit: impl FnMut(&[f32])) {
        self.read(|values| match self.order() {
            Order::RowMajor => visit(values),
            Order::Interleaved(found) => {
                transposed(values, found.block(), found.channels, scratch, visit);
            }
        });
    }

    /// As [`View::read_row_major`], in the order of channels_last.
    pub(super) fn read_interleaved(&self, scratch: &mut Vec<f32>, visit: impl FnMut(&[f32])) {
        let order = self.order();
        self.read(|values| interleaved(values, order, &self.shape, scratch, visit));
    }
}

/// Visits the values of a tensor of `shape`, which lie in this order, in the order of channels_last.
pub(super) fn interleaved(
    values: &[f32],
    order: Order,
    shape: &[usize],
    scratch: &mut Vec<f32>,
    mut visit: impl FnMut(&[f32]),
) {
    match (order, Interleaving::of(shape)) {
        (Order::RowMajor, Some(wanted)) => {
            transposed(values, wanted.block(), wanted.pixels, scratch, visit);
        }
        (Order::Interleaved(_), _) | (Order::RowMajor, None) => visit(values),
    }
}

/// Visits each block of `values`, a matrix with so many columns, transposed.
fn transposed(
    values: &[f32],
    block: usize,
    columns: usize,
    scratch: &mut Vec<f32>,
    mut visit: impl FnMut(&[f32]),
) {
    scratch.resize(block, 0.0);
    for matrix in values.chunks_exact(block) {
        transpose(matrix, columns, scratch);
        visit(scratch);
    }
}

impl Trainer {
    /// Every part of the replicated state, in the order of snapshots.
    pub(super) fn places(&self) -> Vec<(String, Place<'_>)> {
        let registry = &self.model.registry;
        let mut places = Vec::new();
        let (parameters, buffers) = match &self.average {
            Some(average) => (&average.parameters, &average.buffers),
            None => (&self.parameters.values, &self.buffers.live),
        };
        places.extend(self.of_parameters("model", parameters));
        places.extend(self.of_buffers("model", buffers));
        let counters = registry.step_counters.iter();
        places.extend(
            counters.map(|name| (format!("{MODEL_PREFIX}{name}"), Place::Count(self.updates))),
        );
        let constants = registry.constants.iter().map(|one| &one.stored);
        places.extend(constants.map(|stored| {
            let name = format!("{MODEL_PREFIX}{}", stored.name);
            (name, Place::Constant(stored))
        }));
        if self.average.is_some() {
            places.extend(self.of_parameters("trained", &self.parameters.values));
            places.extend(self.of_buffers("trained", &self.buffers.live));
        }
        for (what, memory) in self.optimizer.states() {
            places.extend(self.of_parameters(&format!("optimizer.{what}"), memory));
        }
        if let GradientSums::Integers(fixed) = &self.gradients {
            let view = View {
                memory: &fixed.magnitudes,
                offset: 0,
                shape: vec![fixed.magnitudes.len()],
                format: MemoryFormat::Contiguous,
            };
            places.push((MAGNITUDES.to_owned(), Place::Floats(view)));
        }
        let counts = [
            (UPDATES, self.updates),
            (EPOCH_SAMPLES, self.accounting.samples),
            (EPOCH_HASH_SUM, self.accounting.hash_sum),
        ];
        places.extend(counts.map(|(name, value)| (name.to_owned(), Place::Count(value))));
        let best = self.best.into_iter().flat_map(|best| {
            let counts = [
                (BEST_SCORE, best.score),
                (EVALUATIONS_SINCE, best.evaluations_since),
            ];
            counts.map(|(name, value)| (name.to_owned(), Place::Count(value)))
        });
        places.extend(best);
        let loss_scale = self.loss_scale.number().map(Place::Count);
        places.extend(loss_scale.map(|place| (LOSS_SCALE.to_owned(), place)));
        places
    }

    /// Memory in the layout of the parameters, by parameter.
    fn of_parameters<'t>(&self, what: &str, memory: &'t FlatBuffer) -> Vec<(String, Place<'t>)> {
        let parameters = self.model.registry.parameters.iter();
        let offsets = &self.parameters.layout.offsets;
        let place = |(named, offset): (&NamedTensor, &usize)| {
            let view = View {
                memory,
                offset: *offset,
                shape: shape_of(&named.tensor),
                format: self.parameters.format,
            };
            (format!("{what}.{}", named.name), Place::Floats(view))
        };
        parameters.zip(offsets).map(place).collect()
    }

    /// Memory in the layout of the buffers, by buffer.
    fn of_buffers<'t>(&self, what: &str, memory: &'t FlatBuffer) -> Vec<(String, Place<'t>)> {
        let mut offset = 0;
        let place = |named: &NamedTensor| {
            let view = View {
                memory,
                offset,
                shape: shape_of(&named.tensor),
                format: MemoryFormat::Contiguous,
            };
            offset += view.len();
            (format!("{what}.{}", named.name), Place::Floats(view))
        };
        self.model.registry.buffers.iter().map(place).collect()
    }
}

fn shape_of(tensor: &Tensor) -> Vec<usize> {
    let side = |side: &i64| usize::try_from(*side).unwrap_or(0);
    tensor.size().iter().map(side).collect()
}
