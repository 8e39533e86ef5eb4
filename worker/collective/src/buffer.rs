//! The buffers, in host or GPU memory, that collective operations reduce in place.

use std::sync::{Mutex, MutexGuard};

use crate::element::{Dtype, Element, Elements};
use crate::sync::locked;

/// Where a buffer's elements are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemoryLocation {
    /// In main memory.
    Host,
    /// On a GPU of this process.
    Device {
        /// The GPU's index within this process.
        ordinal: usize,
        /// The CUDA device address of the first element.
        address: u64,
    },
}

/// A buffer that the collective borrows from [`submit`](crate::Collective::submit) until
/// [`wait`](crate::Collective::wait) returns.
pub trait SharedBuffer: Send + Sync {
    /// The type of its elements.
    fn dtype(&self) -> Dtype;

    /// How many elements it has; the same for all ranks.
    fn len(&self) -> usize;

    /// Where the elements are stored. This must not change while the buffer is submitted.
    fn location(&self) -> MemoryLocation {
        MemoryLocation::Host
    }

    /// Calls `visit` exactly once with all elements, if they are in host memory. An operation may
    /// call this once or many times, so no other code may access the elements until `wait` returns.
    fn with_elements(&self, visit: &mut dyn FnMut(Elements<'_>));

    /// Whether it has no elements.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// A [`SharedBuffer`] in host memory, for metrics, flags and tests.
#[derive(Debug)]
pub struct HostBuffer<T> {
    /// Stored outside the mutex, because `submit` reads it and must not block on a running
    /// operation.
    len: usize,
    values: Mutex<Box<[T]>>,
}

impl<T: Element> HostBuffer<T> {
    #[must_use]
    pub fn new(values: Vec<T>) -> Self {
        Self {
            len: values.len(),
            values: Mutex::new(values.into_boxed_slice()),
        }
    }

    /// Locks the values, blocking while an operation uses them.
    pub fn values(&self) -> MutexGuard<'_, Box<[T]>> {
        // Poisoning is harmless: any values are valid.
        locked(&self.values)
    }
}

impl<T: Element> SharedBuffer for HostBuffer<T> {
    fn dtype(&self) -> Dtype {
        T::DTYPE
    }

    fn len(&self) -> usize {
        self.len
    }

    fn with_elements(&self, visit: &mut dyn FnMut(Elements<'_>)) {
        visit(T::elements(&mut self.values()));
    }
}
