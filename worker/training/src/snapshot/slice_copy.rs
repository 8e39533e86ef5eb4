//! Copies a rank's slice (its part of a checkpoint) out of the trainer. Training waits only for a
//! plain copy; reordering and hashing happen later, in the background.

use std::ops::Range;

use convoy_checkpoint::{Dtype, MODEL_PREFIX, Spool, TensorView, assign_to_ranks};
use convoy_common::ids::Rank;

use super::items::StateItem;
use crate::memory_format::{ElementOrder, transpose};
use crate::trainer::Trainer;

/// A copy of the tensors that one rank writes, plus all model tensors, whose digest every rank
/// reports. The memory is reused between checkpoints, because allocating it costs more than the
/// copy.
#[derive(Debug, Default)]
pub struct SliceCopy {
    /// All float tensors concatenated. Each is in the trainer's layout until [`SliceCopy::content`]
    /// reorders it.
    values: Spool,
    tensors: Vec<CopiedTensor>,
}

/// What a [`SliceCopy`] holds.
#[derive(Clone, Debug)]
pub struct SliceContent<'c> {
    /// The tensors to write to the slice.
    pub tensors: Vec<TensorView<'c>>,
    /// The same as `Snapshot::weights_sha256`; covers the whole model.
    pub weights_sha256: [u8; 32],
}

#[derive(Debug)]
struct CopiedTensor {
    name: String,
    shape: Vec<usize>,
    values: Values,
    /// If false, the tensor was copied only for the digest.
    in_slice: bool,
}

#[derive(Debug)]
enum Values {
    Floats {
        range: Range<usize>,
        order: ElementOrder,
    },
    Count([u8; 8]),
    Constant(Dtype, Vec<u8>),
}

/// A state item that a rank copies.
struct SelectedItem<'t> {
    name: String,
    item: StateItem<'t>,
    in_slice: bool,
}

impl Trainer {
    /// Copies the contribution of `rank` (of `world` ranks) to a checkpoint of the current state.
    /// Call [`SliceCopy::reserve`] in advance to avoid a slow allocation here.
    ///
    /// # Panics
    /// If `world` is 0.
    pub fn copy_slice(&self, rank: Rank, world: u32, copy: &mut SliceCopy) {
        copy.tensors.clear();
        copy.reserve(self.slice_len(rank, world));
        let mut offset = 0;
        for SelectedItem {
            name,
            item,
            in_slice,
        } in self.select_items(rank, world)
        {
            let values = match &item {
                StateItem::Floats(view) => {
                    let range = offset..offset + view.len();
                    offset = range.end;
                    copy.values.write(|all| {
                        let target = &mut bytemuck::cast_slice_mut(all)[range.clone()];
                        view.read(|values| target.copy_from_slice(values));
                    });
                    Values::Floats {
                        range,
                        order: view.order(),
                    }
                }
                StateItem::Count(value) => Values::Count(value.to_le_bytes()),
                StateItem::Constant(stored) => Values::Constant(stored.dtype, stored.bytes.clone()),
            };
            copy.tensors.push(CopiedTensor {
                name,
                shape: item.shape().to_vec(),
                values,
                in_slice,
            });
        }
    }

    /// How many floats `rank` copies. Pass this to [`SliceCopy::reserve`] before the first
    /// checkpoint.
    ///
    /// # Panics
    /// As [`Trainer::copy_slice`].
    #[must_use]
    pub fn slice_len(&self, rank: Rank, world: u32) -> usize {
        let selected = self.select_items(rank, world).into_iter();
        let values = |selected: SelectedItem<'_>| match selected.item {
            StateItem::Floats(view) => view.len(),
            StateItem::Count(_) | StateItem::Constant(_) => 0,
        };
        selected.map(values).sum()
    }

    fn select_items(&self, rank: Rank, world: u32) -> Vec<SelectedItem<'_>> {
        let items = self.state_items();
        let sizes: Vec<usize> = items.iter().map(|(_, item)| item.bytes()).collect();
        let owners = assign_to_ranks(&sizes, world);
        let mut selected = Vec::with_capacity(items.len());
        for ((name, item), owner) in items.into_iter().zip(owners) {
            let in_slice = owner == rank;
            if in_slice || name.starts_with(MODEL_PREFIX) {
                selected.push(SelectedItem {
                    name,
                    item,
                    in_slice,
                });
            }
        }
        selected
    }
}

impl SliceCopy {
    /// Allocates memory for `values` floats and faults in its pages.
    pub fn reserve(&mut self, values: usize) {
        if self.values.bytes().len() < values * size_of::<f32>() {
            // Free the old memory first, so that both are never allocated at once.
            self.values = Spool::default();
            self.values = Spool::new(values * size_of::<f32>());
            self.values.write(|bytes| bytes.fill(0));
        }
    }

    /// Reorders the copied tensors to row-major and computes the digest of the weights.
    #[must_use]
    pub fn content(&mut self) -> SliceContent<'_> {
        self.reorder_to_row_major();
        let tensors = self.tensors.iter();
        let in_slice = tensors.clone().filter(|tensor| tensor.in_slice);

        SliceContent {
            tensors: in_slice.map(|tensor| self.view(tensor)).collect(),
            weights_sha256: super::model_sha256(tensors.map(|tensor| self.view(tensor))),
        }
    }

    fn reorder_to_row_major(&mut self) {
        let mut transposed = Vec::new();
        for tensor in &mut self.tensors {
            let Values::Floats { range, order } = &mut tensor.values else {
                continue;
            };
            let ElementOrder::Interleaved(interleaving) = *order else {
                continue;
            };
            transposed.resize(interleaving.block_len(), 0.0);
            self.values.write(|all| {
                let values: &mut [f32] = &mut bytemuck::cast_slice_mut(all)[range.clone()];
                for block in values.chunks_exact_mut(interleaving.block_len()) {
                    transpose(block, interleaving.channels, &mut transposed);
                    block.copy_from_slice(&transposed);
                }
            });
            *order = ElementOrder::RowMajor;
        }
    }

    fn view<'c>(&'c self, tensor: &'c CopiedTensor) -> TensorView<'c> {
        let (dtype, bytes) = match &tensor.values {
            Values::Floats { range, .. } => {
                let values: &[f32] = bytemuck::cast_slice(self.values.bytes());
                (Dtype::F32, bytemuck::cast_slice(&values[range.clone()]))
            }
            Values::Count(bytes) => (Dtype::I64, bytes.as_slice()),
            Values::Constant(dtype, bytes) => (*dtype, bytes.as_slice()),
        };
        TensorView {
            name: &tensor.name,
            dtype,
            shape: &tensor.shape,
            bytes,
        }
    }
}
