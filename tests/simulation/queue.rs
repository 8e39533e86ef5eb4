//! The simulation's event queue.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// Events ordered by time, then by insertion order.
pub(crate) struct EventQueue<E> {
    /// `(time_us, sequence number, index into slots)` of each event.
    heap: BinaryHeap<Reverse<(u64, u64, usize)>>,
    /// Events are stored outside the heap so that sifting does not move them.
    slots: Vec<Option<E>>,
    free_slots: Vec<usize>,
    total_pushed: u64,
}

impl<E> Default for EventQueue<E> {
    fn default() -> Self {
        Self {
            heap: BinaryHeap::new(),
            slots: Vec::new(),
            free_slots: Vec::new(),
            total_pushed: 0,
        }
    }
}

impl<E> EventQueue<E> {
    pub(crate) fn push(&mut self, at_us: u64, event: E) {
        self.total_pushed += 1;
        let slot = self.free_slots.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.slots[slot] = Some(event);
        self.heap.push(Reverse((at_us, self.total_pushed, slot)));
    }

    /// Removes the earliest event and returns it with its time.
    pub(crate) fn pop(&mut self) -> Option<(u64, E)> {
        let Reverse((at_us, _, slot)) = self.heap.pop()?;
        self.free_slots.push(slot);
        let event = self.slots[slot].take();
        Some((at_us, event.expect("each is taken once")))
    }

    pub(crate) fn total_pushed(&self) -> u64 {
        self.total_pushed
    }
}
