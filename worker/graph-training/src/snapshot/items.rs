//! Lists every named item of the replicated training state, borrowed from the trainer's live
//! buffers. Snapshots, digests and checkpoints are all built from this list.

use convoy_checkpoint::{Dtype, MODEL_PREFIX, OwnedTensor};
use convoy_common::spec::MemoryFormat;
use convoy_step::element_order::{ElementOrder, Interleaving, transpose};
use convoy_torch::FlatBuffer;
use tch::Tensor;

use crate::gradients::GradientSums;
use crate::memory_format::strides;
use crate::model::NamedTensor;
use crate::trainer::Trainer;

pub(super) const UPDATES: &str = "state.updates";
/// See `LossScale::encode`. Present only in f16 training.
pub(super) const LOSS_SCALE: &str = "state.loss_scale";
/// See `FixedGradients::magnitudes`.
const MAGNITUDES: &str = "state.magnitudes";
pub(super) const EPOCH_SAMPLES: &str = "state.epoch_samples";
pub(super) const EPOCH_HASH_SUM: &str = "state.epoch_hash_sum";
/// The best evaluation's score. This key and the next exist only with early stopping. The stored
/// name dates from when only accuracy was ranked.
pub(super) const BEST_SCORE: &str = "state.best_correct";
pub(super) const EVALUATIONS_SINCE: &str = "state.evaluations_since_best";

/// One named item of the state.
pub(super) enum StateItem<'t> {
    /// A tensor in a flat buffer.
    Floats(FlatView<'t>),
    /// A counter's current value.
    Count(u64),
    /// An immutable tensor, included so that a saved model is self-contained.
    Constant(&'t OwnedTensor),
}

impl StateItem<'_> {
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

    /// The size in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.shape().iter().product::<usize>() * self.dtype().bytes()
    }
}

/// A dense tensor within a flat buffer.
pub(super) struct FlatView<'t> {
    memory: &'t FlatBuffer,
    offset: usize,
    shape: Vec<usize>,
    format: MemoryFormat,
}

impl FlatView<'_> {
    /// A tensor that shares the memory.
    pub(super) fn tensor(&self) -> Tensor {
        let shape: Vec<i64> = self
            .shape
            .iter()
            .copied()
            .map(convoy_torch::to_i64)
            .collect();
        let strides = strides(self.format, &shape);
        self.memory.view(self.offset, &shape, &strides)
    }

    pub(super) fn shape(&self) -> &[usize] {
        &self.shape
    }

    pub(super) fn len(&self) -> usize {
        self.shape.iter().product()
    }

    pub(super) fn order(&self) -> ElementOrder {
        ElementOrder::new(self.format, &self.shape)
    }

    /// Visits the values in memory order.
    pub(super) fn read<R>(&self, visit: impl FnOnce(&[f32]) -> R) -> R {
        self.memory
            .read(self.offset..self.offset + self.len(), visit)
    }

    /// Visits the values in row-major order, in chunks. `scratch` is reusable working memory.
    pub(super) fn read_row_major(&self, scratch: &mut Vec<f32>, mut visit: impl FnMut(&[f32])) {
        self.read(|values| match self.order() {
            ElementOrder::RowMajor => visit(values),
            ElementOrder::Interleaved(interleaving) => {
                visit_transposed(
                    values,
                    interleaving.block_len(),
                    interleaving.channels,
                    scratch,
                    visit,
                );
            }
        });
    }

    /// Like [`FlatView::read_row_major`], but in channels-last order.
    pub(super) fn read_interleaved(&self, scratch: &mut Vec<f32>, visit: impl FnMut(&[f32])) {
        let order = self.order();
        self.read(|values| visit_interleaved(values, order, &self.shape, scratch, visit));
    }
}

/// Visits `values`, a tensor of `shape` stored in `order`, in channels-last order.
pub(super) fn visit_interleaved(
    values: &[f32],
    order: ElementOrder,
    shape: &[usize],
    scratch: &mut Vec<f32>,
    mut visit: impl FnMut(&[f32]),
) {
    match (order, Interleaving::from_shape(shape)) {
        (ElementOrder::RowMajor, Some(interleaving)) => {
            visit_transposed(
                values,
                interleaving.block_len(),
                interleaving.pixels,
                scratch,
                visit,
            );
        }
        (ElementOrder::Interleaved(_), _) | (ElementOrder::RowMajor, None) => visit(values),
    }
}

/// Splits `values` into matrices of `block` elements, and visits the transpose of each.
fn visit_transposed(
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
    /// Every item of the replicated state, in snapshot order.
    pub(super) fn state_items(&self) -> Vec<(String, StateItem<'_>)> {
        let registry = &self.model.registry;
        let mut items = Vec::new();
        let (parameters, buffers) = match &self.average {
            Some(average) => (&average.parameters, &average.buffers),
            None => (&self.parameters.values, &self.buffers.live),
        };
        items.extend(self.parameter_items("model", parameters));
        items.extend(self.buffer_items("model", buffers));
        let counters = registry.step_counters.iter();
        items.extend(counters.map(|name| {
            (
                format!("{MODEL_PREFIX}{name}"),
                StateItem::Count(self.updates),
            )
        }));
        let constants = registry.constants.iter().map(|constant| &constant.stored);
        items.extend(constants.map(|stored| {
            let name = format!("{MODEL_PREFIX}{}", stored.name);
            (name, StateItem::Constant(stored))
        }));
        if self.average.is_some() {
            items.extend(self.parameter_items("trained", &self.parameters.values));
            items.extend(self.buffer_items("trained", &self.buffers.live));
        }
        for (state_name, memory) in self.optimizer.states() {
            items.extend(self.parameter_items(&format!("optimizer.{state_name}"), memory));
        }
        if let GradientSums::Integers(fixed) = &self.gradients {
            let view = FlatView {
                memory: &fixed.magnitudes,
                offset: 0,
                shape: vec![fixed.magnitudes.len()],
                format: MemoryFormat::Contiguous,
            };
            items.push((MAGNITUDES.to_owned(), StateItem::Floats(view)));
        }
        let counts = [
            (UPDATES, Some(self.updates)),
            (EPOCH_SAMPLES, Some(self.accounting.samples)),
            (EPOCH_HASH_SUM, Some(self.accounting.hash_sum)),
            (BEST_SCORE, self.best.map(|best| best.score)),
            (
                EVALUATIONS_SINCE,
                self.best.map(|best| best.evaluations_since),
            ),
            (LOSS_SCALE, self.loss_scale.encode()),
        ];
        for (name, value) in counts {
            items.extend(value.map(|value| (name.to_owned(), StateItem::Count(value))));
        }
        items
    }

    /// One item per parameter, for a buffer with the parameters' layout.
    fn parameter_items<'t>(
        &self,
        prefix: &str,
        memory: &'t FlatBuffer,
    ) -> Vec<(String, StateItem<'t>)> {
        let parameters = self.model.registry.parameters.iter();
        let offsets = &self.parameters.layout.offsets;
        let item = |(named, offset): (_, &usize)| {
            flat_item(prefix, named, memory, *offset, self.parameters.format)
        };
        parameters.zip(offsets).map(item).collect()
    }

    /// One item per model buffer, for memory with the buffers' layout.
    fn buffer_items<'t>(
        &self,
        prefix: &str,
        memory: &'t FlatBuffer,
    ) -> Vec<(String, StateItem<'t>)> {
        let (mut items, mut offset) = (Vec::new(), 0);
        for named in &self.model.registry.buffers {
            items.push(flat_item(
                prefix,
                named,
                memory,
                offset,
                MemoryFormat::Contiguous,
            ));
            offset += named.tensor.numel();
        }
        items
    }
}

/// The item `prefix.name`, for a tensor shaped like `named` at `offset` in `memory`.
fn flat_item<'t>(
    prefix: &str,
    named: &NamedTensor,
    memory: &'t FlatBuffer,
    offset: usize,
    format: MemoryFormat,
) -> (String, StateItem<'t>) {
    let dim = |dim: &i64| usize::try_from(*dim).unwrap_or(0);
    let shape = named.tensor.size().iter().map(dim).collect();
    let view = FlatView {
        memory,
        offset,
        shape,
        format,
    };
    (format!("{prefix}.{}", named.name), StateItem::Floats(view))
}
