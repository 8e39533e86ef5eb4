//! Copies for checkpoints: taken quickly where training waits for them, put in order where nobody does.

use std::ops::Range;

use convoy_checkpoint::{Dtype, MODEL_PREFIX, Spool, TensorView, assign_to_ranks, weights_sha256};
use convoy_common::ids::Rank;

use super::places::Place;
use crate::memory_format::{Order, transpose};
use crate::trainer::Trainer;

/// One rank's part of a checkpoint: a copy of the tensors that it writes, and of the model's, whose digest every rank reports. Its
/// memory is used again from one copy to the next, because fresh memory costs more than the copying.
#[derive(Debug, Default)]
pub struct SliceCopy {
    /// Of all tensors, one after the other, each as it lies in the trainer until [`SliceCopy::content`] put it in order.
    values: Spool,
    tensors: Vec<Copied>,
}

/// What a [`SliceCopy`] holds.
#[derive(Clone, Debug)]
pub struct SliceContent<'c> {
    /// What belongs into the slice.
    pub tensors: Vec<TensorView<'c>>,
    /// As `Snapshot::weights_sha256`, of the whole model.
    pub weights_sha256: [u8; 32],
}

#[derive(Debug)]
struct Copied {
    name: String,
    shape: Vec<usize>,
    values: Values,
    /// Whether it belongs into the slice; else it is there for the digest.
    in_slice: bool,
}

#[derive(Debug)]
enum Values {
    Floats { range: Range<usize>, order: Order },
    Count([u8; 8]),
    Constant(Dtype, Vec<u8>),
}

/// Which tensors a rank copies.
struct Share<'t> {
    name: String,
    place: Place<'t>,
    in_slice: bool,
}

impl Trainer {
    /// Copies what `rank` of `world` contributes to a checkpoint of the present state. Takes as long as the copying, if `copy` has
    /// the room ([`SliceCopy::make_room`]).
    ///
    /// # Panics
    /// If `world` is 0: an error of the caller.
    pub fn copy_slice(&self, rank: Rank, world: u32, copy: &mut SliceCopy) {
        copy.tensors.clear();
        copy.make_room(self.slice_values(rank, world));
        let mut begin = 0;
        for Share {
            name,
            place,
            in_slice,
        } in self.share(rank, world)
        {
            let values = match &place {
                Place::Floats(view) => {
                    let range = begin..begin + view.len();
                    begin = range.end;
                    copy.values.write(|all| {
                        let target = &mut bytemuck::cast_slice_mut(all)[range.clone()];
                        view.read(|values| target.copy_from_slice(values));
                    });
                    Values::Floats {
                        range,
                        order: view.order(),
                    }
                }
                Place::Count(value) => Values::Count(value.to_le_bytes()),
                Place::Constant(stored) => Values::Constant(stored.dtype, stored.bytes.clone()),
            };
            copy.tensors.push(Copied {
                name,
                shape: place.shape().to_vec(),
                values,
                in_slice,
            });
        }
    }

    /// How many values `rank` of `world` copies: what [`SliceCopy::make_room`] is to be told before the first copy is due.
    ///
    /// # Panics
    /// As [`Trainer::copy_slice`].
    #[must_use]
    pub fn slice_values(&self, rank: Rank, world: u32) -> usize {
        let share = self.share(rank, world).into_iter();
        let values = |share: Share<'_>| match share.place {
            Place::Floats(view) => view.len(),
            Place::Count(_) | Place::Constant(_) => 0,
        };
        share.map(values).sum()
    }

    fn share(&self, rank: Rank, world: u32) -> Vec<Share<'_>> {
        let places = self.places();
        let sizes: Vec<usize> = places.iter().map(|(_, place)| place.bytes()).collect();
        let owners = assign_to_ranks(&sizes, world);
        let mut share = Vec::with_capacity(places.len());
        for ((name, place), owner) in places.into_iter().zip(owners) {
            let in_slice = owner == rank;
            if in_slice || name.starts_with(MODEL_PREFIX) {
                share.push(Share {
                    name,
                    place,
                    in_slice,
                });
            }
        }
        share
    }
}

impl SliceCopy {
    /// Takes memory for so many values from the system and touches it.
    pub fn make_room(&mut self, values: usize) {
        if self.values.bytes().len() < values * size_of::<f32>() {
            // First, so that the two are never there together.
            self.values = Spool::default();
            self.values = Spool::new(values * size_of::<f32>());
            self.values.write(|bytes| bytes.fill(0));
        }
    }

    /// Puts what was copied in row-major order and computes the digest of the weights.
    #[must_use]
    pub fn content(&mut self) -> SliceContent<'_> {
        self.put_in_order();
        let tensors = self.tensors.iter();
        let in_slice = tensors.clone().filter(|tensor| tensor.in_slice);
        let model = tensors.filter_map(|tensor| {
            let name = tensor.name.strip_prefix(MODEL_PREFIX)?;
            Some(TensorView {
                name,
                ..self.view(tensor)
            })
        });
        SliceContent {
            tensors: in_slice.map(|tensor| self.view(tensor)).collect(),
            weights_sha256: weights_sha256(model),
        }
    }

    fn put_in_order(&mut self) {
        let mut transposed = Vec::new();
        for tensor in &mut self.tensors {
            let Values::Floats { range, order } = &mut tensor.values else {
                continue;
            };
            let Order::Interleaved(found) = *order else {
                continue;
            };
            transposed.resize(found.block(), 0.0);
            self.values.write(|all| {
                let values: &mut [f32] = &mut bytemuck::cast_slice_mut(all)[range.clone()];
                for block in values.chunks_exact_mut(found.block()) {
                    transpose(block, found.channels, &mut transposed);
                    block.copy_from_slice(&transposed);
                }
            });
            *order = Order::RowMajor;
        }
    }

    fn view<'c>(&'c self, tensor: &'c Copied) -> TensorView<'c> {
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
