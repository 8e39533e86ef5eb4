//! Copies a rank's slice (its part of a checkpoint) out of the trainer.

use convoy_checkpoint::{Dtype, TensorView};
use convoy_common::ids::Rank;
use convoy_step::element_order::ElementOrder;
use convoy_step::slice_copy::{SliceCopy, select};

use super::items::StateItem;
use crate::trainer::Trainer;

impl Trainer {
    /// Copies the contribution of `rank` (of `world` ranks) to a checkpoint of the current state.
    /// Call [`SliceCopy::reserve`] in advance to avoid a slow allocation here.
    ///
    /// # Panics
    /// If `world` is 0.
    pub fn copy_slice(&self, rank: Rank, world: u32, copy: &mut SliceCopy) {
        copy.begin(self.slice_len(rank, world));
        for selected in select(self.state_items(), StateItem::bytes, rank, world) {
            let item = &selected.item;
            let mut push = |bytes: &[u8], order| {
                let tensor = TensorView {
                    name: &selected.name,
                    dtype: item.dtype(),
                    shape: item.shape(),
                    bytes,
                };
                copy.push(tensor, order, selected.in_slice);
            };
            match item {
                StateItem::Floats(view) => {
                    view.read(|values| push(bytemuck::cast_slice(values), view.order()))
                }
                StateItem::Count(value) => push(&value.to_le_bytes(), ElementOrder::RowMajor),
                StateItem::Constant(stored) => push(&stored.bytes, ElementOrder::RowMajor),
            }
        }
    }

    /// How many floats `rank` copies. Pass this to [`SliceCopy::reserve`] before the first
    /// checkpoint.
    ///
    /// # Panics
    /// As [`Trainer::copy_slice`].
    #[must_use]
    pub fn slice_len(&self, rank: Rank, world: u32) -> usize {
        let selected = select(self.state_items(), StateItem::bytes, rank, world).into_iter();
        let floats = selected.filter(|selected| selected.item.dtype() == Dtype::F32);
        floats
            .map(|selected| selected.item.bytes() / size_of::<f32>())
            .sum()
    }
}
