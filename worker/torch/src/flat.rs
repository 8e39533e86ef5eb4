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

/// Of [`FlatBuffer::chunks`]: 16 MiB of f32, enough for a bus's full speed.
const CHUNK_ELEMENTS: usize = 1 << 22;

/// Values of f32, i32 or i64, in one contiguous tensor on each device. Parameters and gradients are views into it and stay where they are.
pub struct FlatBuffer {
    /// At least one; each with the values that it holds, in their order.
    pieces: Vec<(Range<usize>, Tensor)>,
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
        Self::zeros_across(processor, &[(0, elements)], kind)
    }

    /// The same in pieces, each given as the ordinal of its device and its number of values.
    ///
    /// # Panics
    /// As [`FlatBuffer::zeros_on`], and without pieces or with several on a CPU.
    #[must_use]
    pub fn zeros_across(processor: Processor, pieces: &[(usize, usize)], kind: Kind) -> Self {
        let Some(number) = Number::of(kind) else {
            panic!("flat memory of {kind:?} is not made");
        };
        assert!(
            pieces.len() == 1 || processor.is_gpu() && !pieces.is_empty(),
            "flat memory in {} pieces",
            pieces.len()
        );
        let mut elements = 0;
        let pieces = Vec::from_iter(pieces.iter().map(|&(ordinal, length)| {
            elements += length;
            let tensor = Tensor::zeros([signed(length)], (kind, processor.device_at(ordinal)));
            (elements - length..elements, tensor)
        }));
        Self {
            pieces,
            number,
            elements,
            processor,
            lent: Lent::default(),
        }
    }

    /// Zeroed memory of the same length, type and place.
    #[must_use]
    pub fn zeros_like(&self) -> Self {
        let pieces = self.pieces.iter();
        let pieces = pieces.map(|(range, tensor)| (range.clone(), tensor.zeros_like()));
        Self {
            pieces: pieces.collect(),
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
    /// If the tensor would reach beyond its device's piece: an error of the caller.
    pub fn view(&self, offset: usize, shape: &[i64], strides: &[i64]) -> Tensor {
        let (range, tensor) = self.piece_at(offset);
        tensor.as_strided(shape, strides, signed(offset - range.start))
    }

    /// The whole memory as one tensor.
    ///
    /// # Panics
    /// If a region is lent, or it lies on several devices: an error of the caller.
    pub fn tensor(&self) -> &Tensor {
        self.lent.assert_none();
        assert_eq!(self.pieces.len(), 1, "pieces of flat memory");
        &self.pieces[0].1
    }

    /// The piece of each device.
    ///
    /// # Panics
    /// If a region is lent: an error of the caller.
    pub fn tensors(&self) -> impl Iterator<Item = &Tensor> {
        self.lent.assert_none();
        self.pieces.iter().map(|(_, tensor)| tensor)
    }

    /// Which values they hold.
    pub fn ranges(&self) -> impl Iterator<Item = Range<usize>> {
        self.pieces.iter().map(|(range, _)| range.clone())
    }

    /// All values in small parts that each lie on one device, to be copied one after the other.
    pub fn chunks(&self) -> impl Iterator<Item = Range<usize>> {
        self.ranges().flat_map(|range| {
            let end = range.end;
            let starts = range.step_by(CHUNK_ELEMENTS);
            starts.map(move |start| start..end.min(start + CHUNK_ELEMENTS))
        })
    }

    pub(crate) fn number(&self) -> Number {
        self.number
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
    /// If `range` reaches beyond its device's piece: an error of the caller.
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
        let (piece, tensor) = self.piece_at(range.start);
        assert!(
            range.start <= range.end && range.end <= piece.end,
            "{range:?} of the elements {piece:?}"
        );
        Arc::new(Region::new(
            tensor,
            range.start - piece.start..range.end - piece.start,
            number,
            self.lent.clone(),
        ))
    }

    /// Makes all values 0.
    ///
    /// # Panics
    /// If a region is lent: an error of the caller.
    pub fn clear(&mut self) {
        if self.processor.is_gpu() {
            for tensor in self.tensors() {
                let _ = tensor.shallow_clone().zero_();
            }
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
            let mut values = host_memory(&self.pieces[0].1, range.len(), self.processor);
            fill(slice(&mut values));
            self.upload(&range, &values);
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
        assert!(
            self.number == other.number && self.ranges().eq(other.ranges()),
            "{self:?} beside {other:?}"
        );
        if self.processor.is_gpu() {
            for chunk in self.chunks() {
                for ((_, mut own), (_, mut theirs)) in self.parts(&chunk).zip(other.parts(&chunk)) {
                    let kept = own.copy();
                    own.copy_(&theirs);
                    theirs.copy_(&kept);
                }
            }
            return;
        }
        let (own, theirs) = (self.tensor(), other.tensor());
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
            self.upload(&(0..self.elements), &copy);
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

    /// The last one for the end.
    fn piece_at(&self, offset: usize) -> &(Range<usize>, Tensor) {
        let before = self
            .pieces
            .partition_point(|(range, _)| range.end <= offset);
        &self.pieces[before.min(self.pieces.len() - 1)]
    }

    /// What each device has of `range`, and where that begins within the range.
    fn parts(&self, range: &Range<usize>) -> impl Iterator<Item = (i64, Tensor)> {
        self.lent.assert_none();
        let Range {
            start: first,
            end: last,
        } = range.clone();
        self.pieces.iter().filter_map(move |(piece, tensor)| {
            let (start, end) = (piece.start.max(first), piece.end.min(last));
            let part = || tensor.narrow(0, signed(start - piece.start), signed(end - start));
            (start < end).then(|| (signed(start - first), part()))
        })
    }

    fn upload(&self, range: &Range<usize>, values: &Tensor) {
        for (offset, part) in self.parts(range) {
            copy_ahead(&part, &values.narrow(0, offset, signed(part.numel())));
        }
    }

    /// A copy on the host, once the GPU is through with what it was told before.
    fn copy_of(&self, range: Range<usize>) -> Tensor {
        let copy = host_memory(&self.pieces[0].1, range.len(), self.processor);
        for (offset, part) in self.parts(&range) {
            copy.narrow(0, offset, signed(part.numel())).copy_(&part);
        }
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
mod tests;
