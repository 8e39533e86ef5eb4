//! Regions of a flat buffer (one allocation that backs many tensors). The training thread lends
//! them to the communication thread, which all-reduces them in place.
#![expect(
    unsafe_code,
    reason = "slices over tensor memory, shared with another thread under a lending protocol"
)]

use std::fmt;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use tch::{Device, Kind, Tensor};

/// A typed slice of a flat buffer.
#[derive(Debug)]
pub enum Elements<'a> {
    /// Gradients, parameters, buffers.
    F32(&'a mut [f32]),
    /// Gradients as integers, magnitudes.
    I32(&'a mut [i32]),
    /// Counts and flags.
    I64(&'a mut [i64]),
}

/// The element type of a flat buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ElementType {
    F32,
    I32,
    I64,
}

impl ElementType {
    pub(crate) fn from_kind(kind: Kind) -> Option<Self> {
        let supported = [
            (Kind::Float, Self::F32),
            (Kind::Int, Self::I32),
            (Kind::Int64, Self::I64),
        ];
        let entry = supported
            .into_iter()
            .find(|(candidate, _)| *candidate == kind);
        entry.map(|(_, dtype)| dtype)
    }

    pub(crate) fn bytes(self) -> usize {
        match self {
            Self::F32 | Self::I32 => 4,
            Self::I64 => 8,
        }
    }
}

mod sealed {
    /// Restricts [`super::FlatElement`] to the types of [`super::ElementType`].
    pub trait Sealed {}
    impl Sealed for f32 {}
    impl Sealed for i32 {}
    impl Sealed for i64 {}
}

/// A Rust type that a flat buffer can hold.
pub trait FlatElement: sealed::Sealed {
    const DTYPE: ElementType;
}

impl FlatElement for f32 {
    const DTYPE: ElementType = ElementType::F32;
}

impl FlatElement for i32 {
    const DTYPE: ElementType = ElementType::I32;
}

impl FlatElement for i64 {
    const DTYPE: ElementType = ElementType::I64;
}

/// How many regions of a buffer are currently lent. Clones share the count.
#[derive(Clone, Debug, Default)]
pub(crate) struct LentCount(Arc<AtomicUsize>);

impl LentCount {
    pub(crate) fn count(&self) -> usize {
        self.0.load(Ordering::Acquire)
    }

    /// # Panics
    /// If any region is lent.
    pub(crate) fn assert_none(&self) {
        let lent = self.count();
        assert!(lent == 0, "{lent} regions of a flat buffer are lent");
    }
}

/// A part of a [`FlatBuffer`](crate::FlatBuffer). It belongs to the communication thread while
/// lent, and to autograd otherwise.
///
/// The protocol: the training thread calls [`Region::lend`] after the step's last write to the
/// region, the borrower uses [`Region::with_elements`], and the training thread calls
/// [`Region::take_back`] once the borrower has reported completion.
pub struct Region {
    pointer: *mut u8,
    elements: usize,
    dtype: ElementType,
    /// The GPU ordinal; `None` for host memory.
    ordinal: Option<usize>,
    /// Keeps the memory alive; never locked.
    _memory: Mutex<Tensor>,
    is_lent: AtomicBool,
    lent: LentCount,
}

// SAFETY: the pointer is only dereferenced in `with_elements`, which asserts that the region is
// lent; see the protocol above.
unsafe impl Send for Region {}
// SAFETY: as for `Send`; the only borrower is the group's single communication thread.
unsafe impl Sync for Region {}

impl Region {
    /// `range` must be within `tensor`, and `dtype` must have the size of the tensor's elements.
    pub(crate) fn new(
        tensor: &Tensor,
        range: Range<usize>,
        dtype: ElementType,
        lent: LentCount,
    ) -> Self {
        let offset = range.start * dtype.bytes();
        Self {
            pointer: address::<u8>(tensor).wrapping_add(offset),
            elements: range.len(),
            dtype,
            ordinal: match tensor.device() {
                Device::Cuda(ordinal) => Some(ordinal),
                Device::Cpu | Device::Mps | Device::Vulkan => None,
            },
            _memory: Mutex::new(tensor.shallow_clone()),
            is_lent: AtomicBool::new(false),
            lent,
        }
    }

    /// The GPU ordinal and the device address of the first element; `None` for host memory.
    #[must_use]
    pub fn gpu_address(&self) -> Option<(usize, u64)> {
        Some((self.ordinal?, self.pointer.expose_provenance() as u64))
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

    #[must_use]
    pub fn dtype(&self) -> ElementType {
        self.dtype
    }

    /// Hands the region to the borrower.
    ///
    /// # Panics
    /// If it is already lent.
    pub fn lend(&self) {
        self.lent.0.fetch_add(1, Ordering::AcqRel);
        assert!(
            !self.is_lent.swap(true, Ordering::AcqRel),
            "a region was lent twice"
        );
    }

    /// Returns the region to its owner; does nothing if it is not lent.
    pub fn take_back(&self) {
        if self.is_lent.swap(false, Ordering::AcqRel) {
            self.lent.0.fetch_sub(1, Ordering::AcqRel);
        }
    }

    /// Gives the borrower access to the values.
    ///
    /// # Panics
    /// If the region is not lent, or is on a GPU.
    pub fn with_elements<R>(&self, visit: impl FnOnce(Elements<'_>) -> R) -> R {
        assert!(
            self.is_lent.load(Ordering::Acquire),
            "a region was used that is not lent"
        );
        assert!(
            self.ordinal.is_none(),
            "a GPU region was accessed on the host"
        );
        // SAFETY: `self._memory` keeps the memory alive, and the borrower has exclusive access
        // while it is lent.
        visit(unsafe { typed_elements(self.pointer, self.elements, self.dtype) })
    }
}

impl fmt::Debug for Region {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Region({} x {:?})", self.elements, self.dtype)
    }
}

/// The tensor's data pointer. An empty tensor has a null one, which a slice must not have, so a
/// dangling pointer is returned instead.
pub(crate) fn address<T>(tensor: &Tensor) -> *mut T {
    let pointer = tensor.data_ptr();
    match pointer.is_null() {
        // Aligned to 64 bytes, like libtorch's memory.
        true => std::ptr::without_provenance_mut(64),
        false => pointer.cast(),
    }
}

/// # Safety
/// `pointer` must point to `elements` values of `dtype` that nothing else accesses during `'a`.
pub(crate) unsafe fn typed_elements<'a>(
    pointer: *mut u8,
    elements: usize,
    dtype: ElementType,
) -> Elements<'a> {
    match dtype {
        ElementType::F32 => {
            // SAFETY: upheld by the caller; libtorch aligns its memory to 64 bytes.
            Elements::F32(unsafe { std::slice::from_raw_parts_mut(pointer.cast(), elements) })
        }
        ElementType::I32 => {
            // SAFETY: as above; every pattern of bits is an integer.
            Elements::I32(unsafe { std::slice::from_raw_parts_mut(pointer.cast(), elements) })
        }
        ElementType::I64 => {
            // SAFETY: as above.
            Elements::I64(unsafe { std::slice::from_raw_parts_mut(pointer.cast(), elements) })
        }
    }
}
