//! Aligned copies of buffers, for the layers of a network on a GPU.
//!
//! The state packs its buffers, so after a BatchNorm of 3 channels the next one begins at an odd
//! address. cuDNN loads 16 bytes at once, and may fault on that. The layers of such a network use
//! a copy instead, and the layout of the state stays what it is.

use convoy_torch::{FlatBuffer, Processor, upload};
use tch::{Kind, TchError, Tensor};

/// 16 bytes of f32.
const ALIGNMENT: usize = 4;

/// The copy, and how it maps to the packed buffers.
pub(super) struct Aligned {
    pub(super) memory: FlatBuffer,
    /// Where each buffer begins in it.
    pub(super) offsets: Vec<usize>,
    /// The packed index of each value of the copy; 0 for padding.
    from_packed: Tensor,
    /// The index in the copy of each packed value.
    from_aligned: Tensor,
}

impl Aligned {
    /// For buffers of these lengths; none if they are aligned when packed.
    pub(super) fn new(lengths: &[usize], processor: Processor) -> Option<Self> {
        let (_, before_last) = lengths.split_last()?;
        if before_last.iter().all(|one| one.is_multiple_of(ALIGNMENT)) {
            return None;
        }
        let (mut offsets, mut from_packed, mut from_aligned) = (Vec::new(), Vec::new(), Vec::new());
        for length in lengths {
            offsets.push(from_packed.len());
            for _ in 0..*length {
                let (packed, aligned) = (from_aligned.len(), from_packed.len());
                from_packed.push(packed as i64);
                from_aligned.push(aligned as i64);
            }
            from_packed.resize(from_packed.len().next_multiple_of(ALIGNMENT), 0);
        }
        Some(Self {
            memory: FlatBuffer::zeros_on(processor, from_packed.len(), Kind::Float),
            offsets,
            from_packed: upload(processor, &from_packed),
            from_aligned: upload(processor, &from_aligned),
        })
    }

    pub(super) fn load(&self, packed: &FlatBuffer) -> Result<(), TchError> {
        gather(packed, &self.from_packed, &self.memory)
    }

    pub(super) fn store(&self, packed: &FlatBuffer) -> Result<(), TchError> {
        gather(&self.memory, &self.from_aligned, packed)
    }
}

fn gather(from: &FlatBuffer, indexes: &Tensor, to: &FlatBuffer) -> Result<(), TchError> {
    let _ = from.tensor().f_index_select_out(to.tensor(), 0, indexes)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_after_an_odd_one_are_aligned_and_copied_both_ways() {
        assert!(Aligned::new(&[8, 4, 3], Processor::Cpu).is_none());
        let mut aligned = Aligned::new(&[3, 1, 4], Processor::Cpu).unwrap();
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
