//! A flat buffer that backs many tensors. Autograd writes to it through views, and its regions are
//! lent to the communication thread for all-reduce (see [`Region`]).
//!
//! The host can't access a buffer on a GPU directly, so there reads and writes go through copies.
#![expect(unsafe_code, reason = "slices over tensor memory")]

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use tch::{Kind, Tensor};

use crate::device::{DeviceType, copy_async, host_memory};
use crate::region::{
    ElementType, Elements, FlatElement, LentCount, Region, address, typed_elements,
};
use crate::to_i64;

/// The size of [`FlatBuffer::chunks`]: 16 MiB of f32, enough to saturate the bus.
const CHUNK_ELEMENTS: usize = 1 << 22;

/// An array of f32, i32 or i64, stored as one contiguous tensor (a *piece*) per device. Parameters
/// and gradients are views into it and never move.
pub struct FlatBuffer {
    /// Each piece with the element range that it holds, in order. Never empty.
    pieces: Vec<(Range<usize>, Tensor)>,
    dtype: ElementType,
    elements: usize,
    device_type: DeviceType,
    lent: LentCount,
}

impl FlatBuffer {
    /// Allocates a zeroed host buffer of `elements` values.
    ///
    /// # Panics
    /// If `kind` is not `Float`, `Int` or `Int64`.
    #[must_use]
    pub fn zeros(elements: usize, kind: Kind) -> Self {
        Self::zeros_on(DeviceType::Cpu, elements, kind)
    }

    /// Allocates a zeroed buffer on the first device of `device_type`.
    ///
    /// # Panics
    /// As [`FlatBuffer::zeros`], and if the GPU is out of memory.
    #[must_use]
    pub fn zeros_on(device_type: DeviceType, elements: usize, kind: Kind) -> Self {
        Self::zeros_across(device_type, &[(0, elements)], kind)
    }

    /// Allocates a zeroed buffer across devices. Each piece is `(device ordinal, length)`.
    ///
    /// # Panics
    /// As [`FlatBuffer::zeros_on`], and if there are no pieces, or several on a CPU.
    #[must_use]
    pub fn zeros_across(device_type: DeviceType, pieces: &[(usize, usize)], kind: Kind) -> Self {
        let Some(dtype) = ElementType::from_kind(kind) else {
            panic!("flat buffers don't support {kind:?}");
        };
        assert!(
            pieces.len() == 1 || device_type.is_gpu() && !pieces.is_empty(),
            "flat memory in {} pieces",
            pieces.len()
        );
        let mut elements = 0;
        let pieces = Vec::from_iter(pieces.iter().map(|&(ordinal, length)| {
            elements += length;
            let tensor = Tensor::zeros([to_i64(length)], (kind, device_type.device_at(ordinal)));
            (elements - length..elements, tensor)
        }));
        Self {
            pieces,
            dtype,
            elements,
            device_type,
            lent: LentCount::default(),
        }
    }

    /// Allocates a zeroed buffer with the same length, type and devices.
    #[must_use]
    pub fn zeros_like(&self) -> Self {
        let pieces = self.pieces.iter();
        let pieces = pieces.map(|(range, tensor)| (range.clone(), tensor.zeros_like()));
        Self {
            pieces: pieces.collect(),
            dtype: self.dtype,
            elements: self.elements,
            device_type: self.device_type,
            lent: LentCount::default(),
        }
    }

    /// Returns a tensor that shares the buffer's memory. `offset` and `strides` are in elements.
    ///
    /// # Panics
    /// If the view would extend beyond the piece that contains `offset`.
    pub fn view(&self, offset: usize, shape: &[i64], strides: &[i64]) -> Tensor {
        let (range, tensor) = self.piece_at(offset);
        tensor.as_strided(shape, strides, to_i64(offset - range.start))
    }

    /// A 1-D [`FlatBuffer::view`] of `range`.
    pub fn slice(&self, range: Range<usize>) -> Tensor {
        self.view(range.start, &[to_i64(range.len())], &[1])
    }

    /// The whole buffer as one tensor.
    ///
    /// # Panics
    /// If a region is lent, or the buffer spans several devices.
    pub fn tensor(&self) -> &Tensor {
        self.lent.assert_none();
        assert_eq!(self.pieces.len(), 1, "pieces of flat memory");
        &self.pieces[0].1
    }

    /// The tensor of each piece.
    ///
    /// # Panics
    /// If a region is lent.
    pub fn tensors(&self) -> impl Iterator<Item = &Tensor> {
        self.lent.assert_none();
        self.pieces.iter().map(|(_, tensor)| tensor)
    }

    /// The element range of each piece.
    pub fn ranges(&self) -> impl Iterator<Item = Range<usize>> {
        self.pieces.iter().map(|(range, _)| range.clone())
    }

    /// Splits the buffer into small ranges, each on one device, for copying one at a time.
    pub fn chunks(&self) -> impl Iterator<Item = Range<usize>> {
        self.ranges().flat_map(|range| {
            let end = range.end;
            let starts = range.step_by(CHUNK_ELEMENTS);
            starts.map(move |start| start..end.min(start + CHUNK_ELEMENTS))
        })
    }

    pub(crate) fn dtype(&self) -> ElementType {
        self.dtype
    }

    /// The shared count of lent regions, for types that keep views of this buffer.
    pub(crate) fn lent(&self) -> LentCount {
        self.lent.clone()
    }

    #[must_use]
    pub fn device_type(&self) -> DeviceType {
        self.device_type
    }

    /// The number of elements.
    #[must_use]
    pub fn len(&self) -> usize {
        self.elements
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.elements == 0
    }

    /// A part that can be lent to another thread. Regions that overlap must not be lent together.
    ///
    /// # Panics
    /// If `range` extends beyond the piece in which it starts.
    #[must_use]
    pub fn region(&self, range: Range<usize>) -> Arc<Region> {
        self.typed_region(self.dtype, range)
    }

    /// Like [`FlatBuffer::region`], but the borrower sees the bits of this f32 buffer as i32.
    ///
    /// # Panics
    /// As [`FlatBuffer::region`], and if the buffer is not f32.
    #[must_use]
    pub fn integer_region(&self, range: Range<usize>) -> Arc<Region> {
        assert_eq!(self.dtype, ElementType::F32, "the buffer's type");
        self.typed_region(ElementType::I32, range)
    }

    /// `dtype` must have the same size as the buffer's element type.
    fn typed_region(&self, dtype: ElementType, range: Range<usize>) -> Arc<Region> {
        let (piece, tensor) = self.piece_at(range.start);
        assert!(
            range.start <= range.end && range.end <= piece.end,
            "{range:?} is not within the piece {piece:?}"
        );
        Arc::new(Region::new(
            tensor,
            range.start - piece.start..range.end - piece.start,
            dtype,
            self.lent.clone(),
        ))
    }

    /// Sets all elements to 0.
    ///
    /// # Panics
    /// If a region is lent.
    pub fn clear(&mut self) {
        if self.device_type.is_gpu() {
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

    /// [`FlatBuffer::with_elements`] for an f32 buffer.
    ///
    /// # Panics
    /// If the buffer has another type, or a region is lent.
    pub fn with_f32<R>(&mut self, visit: impl FnOnce(&mut [f32]) -> R) -> R {
        self.with_elements(|elements| match elements {
            Elements::F32(values) => visit(values),
            Elements::I32(_) | Elements::I64(_) => panic!("the buffer is not f32"),
        })
    }

    /// Calls `visit` with the values in `range`. On a GPU this synchronizes and passes a copy.
    ///
    /// # Panics
    /// If the buffer has another type, `range` is out of bounds, or a region is lent.
    pub fn read<T: FlatElement, R>(&self, range: Range<usize>, visit: impl FnOnce(&[T]) -> R) -> R {
        self.check_access::<T>(&range);
        if self.device_type.is_gpu() {
            return visit(as_mut_slice(&mut self.download(range)));
        }
        let pointer = address::<T>(self.tensor());
        // SAFETY: the memory holds `elements` contiguous values of `T`, and no region is lent
        // (asserted by `tensor`). All other writes, through views or by the owner, happen on this
        // thread, which is busy in `visit`.
        let values = unsafe { std::slice::from_raw_parts(pointer, self.elements) };
        visit(&values[range])
    }

    /// Lets `fill` overwrite all of `range`; the slice's initial content is unspecified. On a GPU
    /// the upload is queued and does not block.
    ///
    /// # Panics
    /// As [`FlatBuffer::read`], and if libtorch can't copy to the GPU.
    pub fn write<T: FlatElement>(&mut self, range: Range<usize>, fill: impl FnOnce(&mut [T])) {
        self.check_access::<T>(&range);
        if self.device_type.is_gpu() {
            let mut values = host_memory(&self.pieces[0].1, range.len(), self.device_type);
            fill(as_mut_slice(&mut values));
            self.upload(&range, &values);
            return;
        }
        let pointer = address::<T>(self.tensor());
        // SAFETY: as in `with_elements`; the element type is `T`.
        let values = unsafe { std::slice::from_raw_parts_mut(pointer, self.elements) };
        fill(&mut values[range]);
    }

    /// Swaps contents with `other`, which must have the same type, length and devices.
    ///
    /// # Panics
    /// If the buffers don't match, or a region of either is lent.
    pub fn swap(&self, other: &Self) {
        assert!(
            self.dtype == other.dtype && self.ranges().eq(other.ranges()),
            "{self:?} does not match {other:?}"
        );
        if self.device_type.is_gpu() {
            for chunk in self.chunks() {
                for ((_, mut left), (_, mut right)) in self.parts(&chunk).zip(other.parts(&chunk)) {
                    let saved = left.copy();
                    left.copy_(&right);
                    right.copy_(&saved);
                }
            }
            return;
        }
        let (left, right) = (self.tensor(), other.tensor());
        let bytes = self.elements * self.dtype.bytes();
        if bytes > 0 && !std::ptr::eq(left.data_ptr(), right.data_ptr()) {
            // SAFETY: these are two distinct contiguous allocations of `bytes` bytes. No region of
            // either is lent, and all other uses are on this thread.
            unsafe {
                let (left, right) = (left.data_ptr().cast::<u8>(), right.data_ptr().cast::<u8>());
                std::ptr::swap_nonoverlapping(left, right, bytes);
            }
        }
    }

    /// [`FlatBuffer::with_elements`] for an i32 buffer.
    ///
    /// # Panics
    /// As [`FlatBuffer::with_f32`].
    pub fn with_i32<R>(&mut self, visit: impl FnOnce(&mut [i32]) -> R) -> R {
        self.with_elements(|elements| match elements {
            Elements::I32(values) => visit(values),
            Elements::F32(_) | Elements::I64(_) => panic!("the buffer is not i32"),
        })
    }

    /// [`FlatBuffer::with_elements`] for an i64 buffer.
    ///
    /// # Panics
    /// As [`FlatBuffer::with_f32`].
    pub fn with_i64<R>(&mut self, visit: impl FnOnce(&mut [i64]) -> R) -> R {
        self.with_elements(|elements| match elements {
            Elements::I64(values) => visit(values),
            Elements::F32(_) | Elements::I32(_) => panic!("the buffer is not i64"),
        })
    }

    /// Gives `visit` mutable access to all values. On a GPU this synchronizes and copies the whole
    /// buffer both ways, so don't call it in every step.
    ///
    /// # Panics
    /// If a region is lent.
    pub fn with_elements<R>(&mut self, visit: impl FnOnce(Elements<'_>) -> R) -> R {
        if self.device_type.is_gpu() {
            let copy = self.download(0..self.elements);
            // SAFETY: `copy` holds `elements` contiguous values and is not aliased.
            let result =
                visit(unsafe { typed_elements(address(&copy), self.elements, self.dtype) });
            self.upload(&(0..self.elements), &copy);
            return result;
        }
        let pointer = address::<u8>(self.tensor());
        // SAFETY: the memory holds `elements` contiguous values of `dtype`; no region is lent
        // (asserted by `tensor`), `self` is borrowed exclusively, and views are only written on
        // this thread.
        visit(unsafe { typed_elements(pointer, self.elements, self.dtype) })
    }

    fn check_access<T: FlatElement>(&self, range: &Range<usize>) {
        assert_eq!(self.dtype, T::DTYPE, "the buffer's type");
        assert!(
            range.start <= range.end && range.end <= self.elements,
            "{range:?} of {} elements",
            self.elements
        );
    }

    /// The piece that contains `offset`, or the last piece if `offset` is at the end.
    fn piece_at(&self, offset: usize) -> &(Range<usize>, Tensor) {
        let before = self
            .pieces
            .partition_point(|(range, _)| range.end <= offset);
        &self.pieces[before.min(self.pieces.len() - 1)]
    }

    /// Each device's part of `range`, as `(offset within the range, view)`.
    fn parts(&self, range: &Range<usize>) -> impl Iterator<Item = (i64, Tensor)> {
        self.lent.assert_none();
        let (from, to) = (range.start, range.end);
        self.pieces.iter().filter_map(move |(piece, tensor)| {
            let (start, end) = (piece.start.max(from), piece.end.min(to));
            let part = || tensor.narrow(0, to_i64(start - piece.start), to_i64(end - start));
            (start < end).then(|| (to_i64(start - from), part()))
        })
    }

    fn upload(&self, range: &Range<usize>, values: &Tensor) {
        for (offset, part) in self.parts(range) {
            copy_async(&part, &values.narrow(0, offset, to_i64(part.numel())));
        }
    }

    /// Copies `range` to the host, after waiting for the GPU's queued work.
    fn download(&self, range: Range<usize>) -> Tensor {
        let copy = host_memory(&self.pieces[0].1, range.len(), self.device_type);
        for (offset, part) in self.parts(&range) {
            copy.narrow(0, offset, to_i64(part.numel())).copy_(&part);
        }
        copy
    }
}

/// `values` must be a host tensor that is not aliased.
fn as_mut_slice<T: FlatElement>(values: &mut Tensor) -> &mut [T] {
    // SAFETY: `host_memory` allocated the tensor for contiguous values of `T`, and it is borrowed
    // exclusively.
    unsafe { std::slice::from_raw_parts_mut(address(values), values.numel()) }
}

impl fmt::Debug for FlatBuffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FlatBuffer({} x {:?})", self.elements, self.dtype)
    }
}

#[cfg(test)]
mod tests;
