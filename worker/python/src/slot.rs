//! A `Slot` is a placeholder for an all-reduce buffer whose size changes from call to call. The
//! reducer needs a fixed list of buffers in advance, so it is given the slot, which forwards to
//! whichever buffer it currently holds.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use convoy_collective::{Dtype, Elements, MemoryLocation, SharedBuffer};

/// **Invariant:** the buffer is never replaced while an all-reduce of the slot is in progress.
#[derive(Default)]
pub(crate) struct Slot(Mutex<Option<Arc<dyn SharedBuffer>>>);

impl Slot {
    pub(crate) fn fill(&self, buffer: Arc<dyn SharedBuffer>) {
        *self.lock() = Some(buffer);
    }

    pub(crate) fn clear(&self) {
        *self.lock() = None;
    }

    pub(crate) fn is_filled(&self) -> bool {
        self.lock().is_some()
    }

    fn lock(&self) -> MutexGuard<'_, Option<Arc<dyn SharedBuffer>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn buffer(&self) -> Option<Arc<dyn SharedBuffer>> {
        self.lock().clone()
    }
}

/// An empty slot has no elements.
impl SharedBuffer for Slot {
    fn dtype(&self) -> Dtype {
        self.buffer().map_or(Dtype::I64, |buffer| buffer.dtype())
    }

    fn len(&self) -> usize {
        self.buffer().map_or(0, |buffer| buffer.len())
    }

    fn location(&self) -> MemoryLocation {
        let buffer = self.buffer();
        buffer.map_or(MemoryLocation::Host, |buffer| buffer.location())
    }

    fn with_elements(&self, visit: &mut dyn FnMut(Elements<'_>)) {
        match self.buffer() {
            Some(buffer) => buffer.with_elements(visit),
            None => visit(Elements::I64(&mut [])),
        }
    }
}
