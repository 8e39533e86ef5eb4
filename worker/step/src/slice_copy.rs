//! Copies a rank's slice (its part of a checkpoint) out of the trainer. Training waits only for a
//! plain copy; reordering and hashing happen later, in the background.

use std::ops::Range;

use convoy_checkpoint::{Dtype, MODEL_PREFIX, Spool, TensorView, assign_to_ranks, weights_sha256};
use convoy_common::ids::Rank;

use crate::element_order::{ElementOrder, transpose};

/// A copy of the tensors that one rank writes, plus all model tensors, whose digest every rank
/// reports. The memory is reused between checkpoints, because allocating it costs more than the
/// copy.
#[derive(Debug, Default)]
pub struct SliceCopy {
    /// All float tensors concatenated. Each is in the trainer's layout until [`SliceCopy::content`]
    /// reorders it.
    values: Spool,
    /// The floats in `values` that are in use.
    filled: usize,
    tensors: Vec<CopiedTensor>,
}

/// What a [`SliceCopy`] holds.
#[derive(Clone, Debug)]
pub struct SliceContent<'c> {
    /// The tensors to write to the slice.
    pub tensors: Vec<TensorView<'c>>,
    /// The hash of the whole model's weights, not only of those in the slice.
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
    Other(Dtype, Vec<u8>),
}

/// A tensor of the state that a rank copies.
pub struct Selected<T> {
    pub name: String,
    pub item: T,
    /// If false, the tensor is copied only for the digest.
    pub in_slice: bool,
}

/// Selects the named `items` of the state that `rank` (of `world` ranks) copies: those of its
/// slice, and all model tensors.
///
/// # Panics
/// If `world` is 0.
pub fn select<T>(
    items: Vec<(String, T)>,
    bytes: impl Fn(&T) -> usize,
    rank: Rank,
    world: u32,
) -> Vec<Selected<T>> {
    let sizes = Vec::from_iter(items.iter().map(|(_, item)| bytes(item)));
    let owned = items.into_iter().zip(assign_to_ranks(&sizes, world));
    owned
        .map(|((name, item), owner)| Selected {
            name,
            item,
            in_slice: owner == rank,
        })
        .filter(|selected| selected.in_slice || selected.name.starts_with(MODEL_PREFIX))
        .collect()
}

/// The digest of the `model.` tensors among `tensors`, named as in an exported file.
pub fn model_sha256<'t>(tensors: impl Iterator<Item = TensorView<'t>>) -> [u8; 32] {
    weights_sha256(tensors.filter_map(|tensor| {
        let name = tensor.name.strip_prefix(MODEL_PREFIX)?;
        Some(TensorView { name, ..tensor })
    }))
}

impl SliceCopy {
    /// Empties the copy, and makes room for `values` floats.
    pub fn begin(&mut self, values: usize) {
        self.tensors.clear();
        self.filled = 0;
        self.reserve(values);
    }

    /// Adds a tensor. Only an f32 tensor may have an `order` other than row-major.
    ///
    /// # Panics
    /// If there are more floats than [`SliceCopy::begin`] made room for.
    pub fn push(&mut self, tensor: TensorView<'_>, order: ElementOrder, in_slice: bool) {
        let values = if tensor.dtype == Dtype::F32 {
            let range = self.filled..self.filled + tensor.bytes.len() / size_of::<f32>();
            self.filled = range.end;
            let start = range.start * size_of::<f32>();
            self.values
                .write(|all| all[start..][..tensor.bytes.len()].copy_from_slice(tensor.bytes));
            Values::Floats { range, order }
        } else {
            Values::Other(tensor.dtype, tensor.bytes.to_vec())
        };
        self.tensors.push(CopiedTensor {
            name: tensor.name.to_owned(),
            shape: tensor.shape.to_vec(),
            values,
            in_slice,
        });
    }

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
            weights_sha256: model_sha256(tensors.map(|tensor| self.view(tensor))),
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
            Values::Other(dtype, bytes) => (*dtype, bytes.as_slice()),
        };
        TensorView {
            name: &tensor.name,
            dtype,
            shape: &tensor.shape,
            bytes,
        }
    }
}
