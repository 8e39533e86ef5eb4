//! Parts of flat memory that are lent to the communication thread.
#![expect(
    unsafe_code,
    reason = "slices over tensor memory, shared with another thread under a lending protocol"
)]

use std::fmt;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use tch::{Device, Kind, Tensor};

/// Elements of flat memory, typed.
#[derive(Debug)]
pub enum Elements<'a> {
    /// Gradients, parameters, buffers.
    F32(&'a mut [f32]),
    /// Gradients as integers, magnitudes.
    I32(&'a mut [i32]),
    /// Counts and flags.
    I64(&'a mut [i64]),
}

/// The types of [`Elements`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Number {
    /// `Kind::Float`.
    F32,
    /// `Kind::Int`.
    I32,
    /// `Kind::Int64`.
    I64,
}

impl Number {
    pub(crate) fn of(kind: Kind) -> Option<Self> {
        let known = [
            (Kind::Float, Self::F32),
            (Kind::Int, Self::I32),
            (Kind::Int64, Self::I64),
        ];
        let found = known.into_iter().find(|(own, _)| *own == kind);
        found.map(|(_, number)| number)
    }

    pub(crate) fn bytes(self) -> usize {
        match self {
            Self::F32 | Self::I32 => 4,
            Self::I64 => 8,
        }
    }
}

mod sealed {
    /// Only the types of [`super::Number`] are values.
    pub trait Sealed {}
    impl Sealed for f32 {}
    impl Sealed for i32 {}
    impl Sealed for i64 {}
}

/// A type of [`Number`].
pub trait Value: sealed::Sealed {
    /// Which.
    const NUMBER: Number;
}

impl Value for f32 {
    const NUMBER: Number = Number::F32;
}

impl Value for i32 {
    const NUMBER: Number = Number::I32;
}

impl Value for i64 {
    const NUMBER: Number = Number::I64;
}

/// How many regions of a buffer are lent at present. Clones count the same.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lent(Arc<AtomicUsize>);

impl Lent {
    pub(crate) fn count(&self) -> usize {
        self.0.load(Ordering::Acquire)
    }

    /// # Panics
    /// If one is lent: an error of the caller.
    pub(crate) fn assert_none(&self) {
        let lent = self.count();
        assert!(lent == 0, "{lent} regions of a flat buffer are lent");
    }
}

/// A part of a [`FlatBuffer`](crate::FlatBuffer) that belongs to autograd at home and to the communication thread while it is lent.
///
/// The protocol: the training thread calls [`Region::lend`] after the last write of a step into this part, the borrower uses
/// [`Region::with_elements`], and the training thread calls [`Region::take_back`] once the borrower has said that it is done.
pub struct Region {
    pointer: *mut u8,
    elements: usize,
    number: Number,
    /// Of its GPU.
    ordinal: Option<usize>,
    /// Keeps the memory alive; never locked.
    _memory: Mutex<Tensor>,
    is_lent: AtomicBool,
    lent: Lent,
}

// SAFETY: the pointer is only followed in `with_elements`, which demands that the region is lent; see the protocol above.
unsafe impl Send for Region {}
// SAFETY: as for `Send`; the borrower is one thread, the one communication thread of the group.
unsafe impl Sync for Region {}

impl Region {
    /// Of values of `number` in `range`, which lies within the tensor and has the size of its values.
    pub(crate) fn new(tensor: &Tensor, range: Range<usize>, number: Number, lent: Lent) -> Self {
        let offset = range.start * number.bytes();
        Self {
            pointer: address::<u8>(tensor).wrapping_add(offset),
            elements: range.len(),
            number,
            ordinal: match tensor.device() {
                Device::Cuda(ordinal) => Some(ordinal),
                Device::Cpu | Device::Mps | Device::Vulkan => None,
            },
            _memory: Mutex::new(tensor.shallow_clone()),
            is_lent: AtomicBool::new(false),
            lent,
        }
    }

    /// The ordinal of its GPU, and where the first value lies there; none in memory of the host.
    #[must_use]
    pub fn gpu_address(&self) -> Option<(usize, u64)> {
        Some((self.ordinal?, self.pointer.expose_provenance() as u64))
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

    /// Their type.
    #[must_use]
    pub fn number(&self) -> Number {
        self.number
    }

    /// Hands the part to the borrower.
    ///
    /// # Panics
    /// If it is lent already: an error of the caller.
    pub fn lend(&self) {
        self.lent.0.fetch_add(1, Ordering::AcqRel);
        assert!(
            !self.is_lent.swap(true, Ordering::AcqRel),
            "a region was lent twice"
        );
    }

    /// Takes the part back, if it is lent.
    pub fn take_back(&self) {
        if self.is_lent.swap(false, Ordering::AcqRel) {
            self.lent.0.fetch_sub(1, Ordering::AcqRel);
        }
    }

    /// The values, for the borrower.
    ///
    /// # Panics
    /// If the part is not lent, or lies on a GPU: an error of the caller.
    pub fn with_elements<R>(&self, visit: impl FnOnce(Elements<'_>) -> R) -> R {
        assert!(
            self.is_lent.load(Ordering::Acquire),
            "a region was used that is not lent"
        );
        assert!(
            self.ordinal.is_none(),
            "a region of a GPU was used on the host"
        );
        // SAFETY: the memory lives as long as `self._memory`; while lent it belongs to the one borrower.
        visit(unsafe { typed(self.pointer, self.elements, self.number) })
    }
}

impl fmt::Debug for Region {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Region({} x {:?})", self.elements, self.number)
    }
}

/// Where the values of a tensor lie. Without any it has no memory, and slices want some address nevertheless.
pub(crate) fn address<T>(tensor: &Tensor) -> *mut T {
    let pointer = tensor.data_ptr();
    match pointer.is_null() {
        // As aligned as libtorch's memory.
        true => std::ptr::without_provenance_mut(64),
        false => pointer.cast(),
    }
}

/// # Safety
/// `pointer` must lead to `elements` values of `number`, used by nobody else during `'a`.
pub(crate) unsafe fn typed<'a>(pointer: *mut u8, elements: usize, number: Number) -> Elements<'a> {
    match number {
        Number::F32 => {
            // SAFETY: upheld by the caller; libtorch aligns its memory to 64 bytes.
            Elements::F32(unsafe { std::slice::from_raw_parts_mut(pointer.cast(), elements) })
        }
        Number::I32 => {
            // SAFETY: as above; every pattern of bits is an integer.
            Elements::I32(unsafe { std::slice::from_raw_parts_mut(pointer.cast(), elements) })
        }
        Number::I64 => {
            // SAFETY: as above.
            Elements::I64(unsafe { std::slice::from_raw_parts_mut(pointer.cast(), elements) })
        }
    }
}
