//! Aligned copies of a model's buffers (such as BatchNorm statistics), for its layers on a GPU.
//!
//! The training state *packs* its buffers without padding, so the buffer after a 3-channel
//! BatchNorm is misaligned. cuDNN loads 16 bytes at once and may fault on that. The layers of such
//! a network use an aligned copy, so that the state's layout need not change. A network that is
//! split into *stages*, one per GPU, also uses a copy, because all packed buffers are on the first
//! GPU.

use convoy_torch::{DeviceType, FlatBuffer, upload};
use tch::{Kind, TchError, Tensor};

/// 16 bytes of f32.
const ALIGNMENT: usize = 4;

/// The aligned copy, and its mapping to the packed buffers.
pub(super) struct AlignedBuffers {
    pub(super) memory: FlatBuffer,
    /// The offset of each buffer in `memory`.
    pub(super) offsets: Vec<usize>,
    /// For each value of the copy, its index in the packed buffers; 0 for padding.
    packed_indexes: Tensor,
    /// For each packed value, its index in the copy.
    aligned_indexes: Tensor,
}

impl AlignedBuffers {
    /// Takes each buffer's length and stage. Returns `None` if the packed buffers can be used
    /// directly.
    pub(super) fn new(
        lengths: &[usize],
        stages: &[usize],
        device_type: DeviceType,
    ) -> Option<Self> {
        // The packed layout is usable if it is on one GPU and every buffer starts at an aligned
        // offset. The last buffer's length affects no offset.
        let (_, before_last) = lengths.split_last()?;
        let last_stage = *stages.iter().max()?;
        if last_stage == 0 && before_last.iter().all(|len| len.is_multiple_of(ALIGNMENT)) {
            return None;
        }
        let (mut offsets, mut pieces) = (vec![0; lengths.len()], Vec::new());
        let (mut packed_indexes, mut aligned_indexes) = (Vec::new(), vec![0; lengths.iter().sum()]);
        // Lay out the copy stage by stage, since each stage is on its own GPU.
        for stage in 0..=last_stage {
            // `start` is an offset in the copy, `end` one in the packed buffers.
            let (start, mut end) = (packed_indexes.len(), 0);
            for (index, length) in lengths.iter().enumerate() {
                end += length;
                if stages[index] != stage {
                    continue;
                }
                offsets[index] = packed_indexes.len();
                // Append this buffer's values to the copy, and record the mapping in both
                // directions.
                for (packed, aligned) in
                    (end - length..).zip(&mut aligned_indexes[end - length..end])
                {
                    *aligned = packed_indexes.len() as i64;
                    packed_indexes.push(packed as i64);
                }
                packed_indexes.resize(packed_indexes.len().next_multiple_of(ALIGNMENT), 0);
            }
            pieces.push((stage, packed_indexes.len() - start));
        }
        Some(Self {
            memory: FlatBuffer::zeros_across(device_type, &pieces, Kind::Float),
            offsets,
            packed_indexes: upload(device_type, &packed_indexes),
            aligned_indexes: upload(device_type, &aligned_indexes),
        })
    }

    /// Copies `packed` into the aligned copy.
    pub(super) fn load(&self, packed: &FlatBuffer) -> Result<(), TchError> {
        let packed = packed.tensor();
        for (range, piece) in self.memory.ranges().zip(self.memory.tensors()) {
            let indexes =
                self.packed_indexes
                    .f_narrow(0, range.start as i64, range.len() as i64)?;
            if piece.device() == packed.device() {
                // The `_out` functions write to their first argument, here `piece`.
                let _ = packed.f_index_select_out(piece, 0, &indexes)?;
            } else {
                piece
                    .shallow_clone()
                    .f_copy_(&packed.f_index_select(0, &indexes)?)?;
            }
        }
        Ok(())
    }

    /// Copies the aligned copy back into `packed`.
    pub(super) fn store(&self, packed: &FlatBuffer) -> Result<(), TchError> {
        let packed = packed.tensor();
        let pieces = self
            .memory
            .tensors()
            .map(|piece| piece.f_to_device(packed.device()));
        let all = match pieces.collect::<Result<Vec<_>, _>>()?.as_slice() {
            [only] => only.shallow_clone(),
            several => Tensor::f_cat(several, 0)?,
        };
        // Gather the values from `all` into `packed`, which drops the padding.
        all.f_index_select_out(packed, 0, &self.aligned_indexes)
            .map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misaligned_buffers_are_aligned_and_copied_both_ways() {
        assert!(AlignedBuffers::new(&[8, 4, 3], &[0; 3], DeviceType::Cpu).is_none());
        let mut aligned = AlignedBuffers::new(&[3, 1, 4], &[0; 3], DeviceType::Cpu).unwrap();
        assert_eq!(aligned.offsets, [0, 4, 8]);
        let mut packed = FlatBuffer::zeros(8, Kind::Float);
        packed.with_f32(|values| values.copy_from_slice(&[1., 2., 3., 4., 5., 6., 7., 8.]));
        aligned.load(&packed).unwrap();
        aligned.memory.with_f32(|values| {
            assert_eq!(values[8..], [5., 6., 7., 8.]);
            values[4] *= 10.0;
        });
        aligned.store(&packed).unwrap();
        packed.with_f32(|values| assert_eq!(values, [1., 2., 3., 40., 5., 6., 7., 8.]));
    }
}
