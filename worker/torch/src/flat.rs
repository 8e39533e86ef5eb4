//! Flat memory that autograd writes through views and that is lent to the communication thread piece by piece.
//!
//! On a GPU it is the same, but that the host has no part in it: who reads it there gets a copy, and what is written goes there by another.
#![expect(unsafe_code, reason = "slices over tensor memory")]

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use tch::{Kind, Tensor};

use crate::processor::{Processor, copy_ahead, host_memory};
use crate::region::{Elements, Lent, Number, Region, Value, address, typed};

/// One contiguous tensor of f32, i32 or i64. Parameters and gradients are views into it and stay where they are.
pub struct FlatBuffer {
    tensor: Tensor,
    number: Number,
    elements: usize,
    processor: Processor,
    lent: Lent,
}

impl FlatBuffer {
    /// Zeroed memory of the host for `elements` values of `kind`.
    ///
    /// # Panics
    /// If `kind` is none of `Float`, `Int` and `Int64`: an error of the caller.
    #[must_use]
    pub fn zeros(elements: usize, kind: Kind) -> Self {
        Self::zeros_on(Processor::Cpu, elements, kind)
    }

    /// The same where `processor` computes.
    ///
    /// # Panics
    /// As [`FlatBuffer::zeros`], and if a GPU has no room for it.
    #[must_use]
    pub fn zeros_on(processor: Processor, elements: usize, kind: Kind) -> Self {
        let Some(number) = Number::of(kind) else {
            panic!("flat memory of {kind:?} is not made");
        };
        let tensor = Tensor::zeros([signed(elements)], (kind, processor.device()));
        Self {
            tensor,
            number,
            elements,
            processor,
            lent: Lent::default(),
        }
    }

    /// Zeroed memory of the same length, type and place.
    #[must_use]
    pub fn zeros_like(&self) -> Self {
        Self {
            tensor: self.tensor.zeros_like(),
            number: self.number,
            elements: self.elements,
            processor: self.processor,
            lent: Lent::default(),
        }
    }

    /// A tensor of `shape` that shares the memory from `offset` on, its values in the order that `strides` say (in elements, one for
    /// each dimension).
    ///
    /// # Panics
    /// If the tensor would reach beyond the memory: an error of the caller.
    pub fn view(&self, offset: usize, shape: &[i64], strides: &[i64]) -> Tensor {
        self.tensor.as_strided(shape, strides, signed(offset))
    }

    /// The whole memory as one tensor.
    ///
    /// # Panics
    /// If a region is lent: an error of the caller.
    pub fn tensor(&self) -> &Tensor {
        self.lent.assert_none();
        &self.tensor
    }

    /// For who keeps views.
    pub(crate) fn lent(&self) -> Lent {
        self.lent.clone()
    }

    /// What computes with it.
    #[must_use]
    pub fn processor(&self) -> Processor {
        self.processor
    }

    /// How many values it holds.
    #[must_use]
    pub fn len(&self) -> usize {
        self.elements
    }

    /// Whether it holds nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.elements == 0
    }

    /// A part that can be lent to another thread. Regions that overlap must not be lent together.
    ///
    /// # Panics
    /// If `range` reaches beyond the buffer: an error of the caller.
    #[must_use]
    pub fn region(&self, range: Range<usize>) -> Arc<Region> {
        self.region_of(self.number, range)
    }

    /// As [`FlatBuffer::region`] of a buffer of f32, whose borrower finds the memory's bits as i32.
    ///
    /// # Panics
    /// As [`FlatBuffer::region`], and if the buffer is of another type.
    #[must_use]
    pub fn integer_region(&self, range: Range<usize>) -> Arc<Region> {
        assert_eq!(self.number, Number::F32, "the buffer's type");
        self.region_of(Number::I32, range)
    }

    /// Values of `number` have the size of the buffer's own.
    fn region_of(&self, number: Number, range: Range<usize>) -> Arc<Region> {
        assert!(
            range.start <= range.end && range.end <= self.elements,
            "{range:?} of {} elements",
            self.elements
        );
        Arc::new(Region::new(
            &self.tensor,
            range,
            number,
            self.processor,
            self.lent.clone(),
        ))
    }

    /// Makes all values 0.
    ///
    /// # Panics
    /// If a region is lent: an error of the caller.
    pub fn clear(&mut self) {
        if self.processor.is_gpu() {
            let _ = self.tensor().shallow_clone().zero_();
            return;
        }
        self.with_elements(|elements| match elements {
            Elements::F32(values) => values.fill(0.0),
            Elements::I32(values) => values.fill(0),
            Elements::I64(values) => values.fill(0),
        });
    }

    /// The values of a buffer of f32, for reading and writing by the owner.
    ///
    /// # Panics
    /// If the buffer is of another type, or a region is lent: an error of the caller.
    pub fn with_f32<R>(&mut self, visit: impl FnOnce(&mut [f32]) -> R) -> R {
        self.with_elements(|elements| match elements {
            Elements::F32(values) => visit(values),
            Elements::I32(_) | Elements::I64(_) => panic!("flat memory of f32 is made of integers"),
        })
    }

    /// The values in `range`, for reading by the owner. On a GPU it is waited for, and they are a copy.
    ///
    /// # Panics
    /// If the buffer is of another type, `range` reaches beyond it, or a region is lent: an error of the caller.
    pub fn read<T: Value, R>(&self, range: Range<usize>, visit: impl FnOnce(&[T]) -> R) -> R {
        self.check::<T>(&range);
        if self.processor.is_gpu() {
            return visit(slice(&mut self.copy_of(range)));
        }
        let pointer = address::<T>(self.tensor());
        // SAFETY: contiguous memory of `elements` values of `T`; no region is lent (asserted by `tensor`), and what else writes,
        // operations on views and the owner's own, is on this thread, which is in `visit`.
        let values = unsafe { std::slice::from_raw_parts(pointer, self.elements) };
        visit(&values[range])
    }

    /// Writes all values in `range`; `fill` finds any values there. Nobody waits for a GPU: they come to it in the order of its work.
    ///
    /// # Panics
    /// As [`FlatBuffer::read`], and if libtorch can't copy to the GPU.
    pub fn write<T: Value>(&mut self, range: Range<usize>, fill: impl FnOnce(&mut [T])) {
        self.check::<T>(&range);
        if self.processor.is_gpu() {
            let mut values = host_memory(&self.tensor, range.len(), self.processor);
            fill(slice(&mut values));
            copy_ahead(&self.part(&range), &values);
            return;
        }
        let pointer = address::<T>(self.tensor());
        // SAFETY: as in `with_elements`, of values of `T`.
        let values = unsafe { std::slice::from_raw_parts_mut(pointer, self.elements) };
        fill(&mut values[range]);
    }

    /// Exchanges all values with those of `other`, which is of the same type, length and place.
    ///
    /// # Panics
    /// If it is not, or a region of either is lent: an error of the caller.
    pub fn exchange(&self, other: &Self) {
        let (own, theirs) = (self.tensor(), other.tensor());
        assert_eq!(
            (self.number, self.elements),
            (other.number, other.elements),
            "flat memory"
        );
        if self.processor.is_gpu() {
            let kept = own.copy();
            own.shallow_clone().copy_(theirs);
            theirs.shallow_clone().copy_(&kept);
            return;
        }
        let bytes = self.elements * self.number.bytes();
        if bytes > 0 && !std::ptr::eq(own.data_ptr(), theirs.data_ptr()) {
            // SAFETY: two memories of so many bytes, each contiguous; no region of them is lent, and what else uses them is on this thread.
            unsafe {
                let (own, theirs) = (own.data_ptr().cast::<u8>(), theirs.data_ptr().cast::<u8>());
                std::ptr::swap_nonoverlapping(own, theirs, bytes);
            }
        }
    }

    /// The values of a buffer of i32, for reading and writing by the owner.
    ///
    /// # Panics
    /// As [`FlatBuffer::with_f32`].
    pub fn with_i32<R>(&mut self, visit: impl FnOnce(&mut [i32]) -> R) -> R {
        self.with_elements(|elements| match elements {
            Elements::I32(values) => visit(values),
            Elements::F32(_) | Elements::I64(_) => panic!("flat memory of i32 is of another type"),
        })
    }

    /// The values of a buffer of i64, for reading and writing by the owner.
    ///
    /// # Panics
    /// As [`FlatBuffer::with_f32`].
    pub fn with_i64<R>(&mut self, visit: impl FnOnce(&mut [i64]) -> R) -> R {
        self.with_elements(|elements| match elements {
            Elements::I64(values) => visit(values),
            Elements::F32(_) | Elements::I32(_) => panic!("flat memory of i64 is of another type"),
        })
    }

    /// The values, for reading and writing by the owner. On a GPU it is waited for, and all of them are copied there and back: not for
    /// what happens at every step.
    ///
    /// # Panics
    /// If a region is lent: an error of the caller.
    pub fn with_elements<R>(&mut self, visit: impl FnOnce(Elements<'_>) -> R) -> R {
        if self.processor.is_gpu() {
            let copy = self.copy_of(0..self.elements);
            // SAFETY: `copy` is contiguous memory of as many values, which nobody else knows of.
            let made = visit(unsafe { typed(address(&copy), self.elements, self.number) });
            copy_ahead(self.tensor(), &copy);
            return made;
        }
        let pointer = address::<u8>(self.tensor());
        // SAFETY: contiguous memory of `elements` values of `number`; no region is lent (asserted by `tensor`), `self` is
        // borrowed exclusively, and views are only written by operations on this thread.
        visit(unsafe { typed(pointer, self.elements, self.number) })
    }

    fn check<T: Value>(&self, range: &Range<usize>) {
        assert_eq!(self.number, T::NUMBER, "the buffer's type");
        assert!(
            range.start <= range.end && range.end <= self.elements,
            "{range:?} of {} elements",
            self.elements
        );
    }

    fn part(&self, range: &Range<usize>) -> Tensor {
        self.tensor()
            .narrow(0, signed(range.start), signed(range.len()))
    }

    /// A copy on the host, once the GPU is through with what it was told before.
    fn copy_of(&self, range: Range<usize>) -> Tensor {
        let mut copy = host_memory(&self.tensor, range.len(), self.processor);
        copy.copy_(&self.part(&range));
        copy
    }
}

/// The values of a tensor of the host that nobody else knows of.
fn slice<T: Value>(values: &mut Tensor) -> &mut [T] {
    // SAFETY: made by `host_memory` for values of `T`: contiguous, and borrowed exclusively.
    unsafe { std::slice::from_raw_parts_mut(address(values), values.numel()) }
}

impl fmt::Debug for FlatBuffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FlatBuffer({} x {:?})", self.elements, self.number)
    }
}

fn signed(elements: usize) -> i64 {
    i64::try_from(elements).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use convoy_gpu_stand_in::rerun_with_gpu;

    use super::*;

    #[test]
    fn memory_is_read_written_and_exchanged_alike_wherever_it_lies() {
        if rerun_with_gpu() {
            return;
        }
        for processor in [Processor::Cpu, Processor::Gpu] {
            let mut one = FlatBuffer::zeros_on(processor, 6, Kind::Float);
            one.write(1..4, |values: &mut [f32]| {
                values.copy_from_slice(&[1.0, 2.0, 3.0])
            });
            one.with_f32(|values| values[5] = 7.0);
            let other = FlatBuffer::zeros_on(processor, 6, Kind::Float);
            one.exchange(&other);
            other.read(0..6, |values: &[f32]| {
                assert_eq!(values, [0.0, 1.0, 2.0, 3.0, 0.0, 7.0])
            });
            one.read(2..4, |values: &[f32]| assert_eq!(values, [0.0; 2]));
            let mut counts = FlatBuffer::zeros_on(processor, 2, Kind::Int64);
            counts.write(0..2, |values: &mut [i64]| values.fill(i64::MIN));
            counts.clear();
            counts.read(0..2, |values: &[i64]| assert_eq!(values, [0; 2]));
        }
    }

    #[test]
    fn memory_without_values_is_read_and_written_as_empty() {
        if rerun_with_gpu() {
            return;
        }
        for processor in [Processor::Cpu, Processor::Gpu] {
            let mut none = FlatBuffer::zeros_on(processor, 0, Kind::Float);
            none.with_f32(|values| assert!(values.is_empty()));
            none.read(0..0, |values: &[f32]| assert!(values.is_empty()));
            none.write(0..0, |values: &mut [f32]| assert!(values.is_empty()));
            let region = none.region(0..0);
            region.lend();
            assert!(region.is_empty());
            if processor == Processor::Cpu {
                region.with_elements(|elements| assert!(matches!(elements, Elements::F32([]))));
            }
            region.take_back();
        }
    }

    #[test]
    fn views_and_regions_share_the_memory() {
        let buffer = FlatBuffer::zeros(10, Kind::Float);
        let mut view = buffer.view(4, &[2, 2], &[2, 1]);
        let region = buffer.region(4..8);
        region.lend();
        region.with_elements(|elements| match elements {
            Elements::F32(values) => values.copy_from_slice(&[1.0, 2.0, 3.0, 4.0]),
            Elements::I32(_) | Elements::I64(_) => panic!("made as f32"),
        });
        region.take_back();
        let _ = view.f_mul_scalar_(2.0).unwrap();
        assert_eq!(
            Vec::<f32>::try_from(buffer.tensor()).unwrap(),
            [0.0, 0.0, 0.0, 0.0, 2.0, 4.0, 6.0, 8.0, 0.0, 0.0]
        );
    }

    #[test]
    fn borrower_of_an_integer_region_finds_the_bits_of_floats() {
        let mut buffer = FlatBuffer::zeros(4, Kind::Float);
        buffer.with_f32(|values| values.copy_from_slice(&[1.0, 2.0, 3.0, 4.0]));
        let region = buffer.integer_region(1..3);
        region.lend();
        region.with_elements(|elements| match elements {
            Elements::I32(values) => {
                assert_eq!(values, [0x4000_0000, 0x4040_0000]);
                values[0] = 0x3f80_0000;
            }
            Elements::F32(_) | Elements::I64(_) => panic!("lent as i32"),
        });
        region.take_back();
        buffer.with_f32(|values| assert_eq!(values, [1.0, 1.0, 3.0, 4.0]));
    }

    #[test]
    #[should_panic(expected = "1 regions of a flat buffer are lent")]
    fn the_owner_keeps_off_while_a_region_is_lent() {
        let buffer = FlatBuffer::zeros(4, Kind::Int64);
        buffer.region(0..2).lend();
        let _ = buffer.tensor();
    }

    #[test]
    #[should_panic(expected = "not lent")]
    fn a_region_at_home_is_not_the_borrowers() {
        FlatBuffer::zeros(4, Kind::Int64)
            .region(0..2)
            .with_elements(|_| ());
    }

    #[test]
    fn memory_outlives_its_buffer_while_a_region_is_held() {
        let region = FlatBuffer::zeros(1 << 20, Kind::Float).region(0..1 << 20);
        region.lend();
        let sum = region.with_elements(|elements| match elements {
            Elements::F32(values) => {
                values.fill(1.0);
                values.iter().sum::<f32>()
            }
            Elements::I32(_) | Elements::I64(_) => panic!("made as f32"),
        });
        assert!((sum - 1_048_576.0).abs() < 1.0);
    }
}
