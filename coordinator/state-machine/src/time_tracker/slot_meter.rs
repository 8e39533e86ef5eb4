//! Measures how many slots a job held on average between two reports of its workers. That turns the
//! job's lost time into lost slot time.

use convoy_common::lost_time::scale;
use serde::{Deserialize, Serialize};

/// The mean is kept in thousandths of a slot.
const MEAN_UNIT: u64 = 1_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SlotMeter {
    slots: u32,
    changed_unix_ms: u64,
    /// The length of the current period, and its slot time, until `changed_unix_ms`.
    period_ms: u64,
    period_slot_ms: u64,
    /// The mean of the last complete period.
    mean: u64,
}

impl SlotMeter {
    pub(super) fn current(&self) -> u32 {
        self.slots
    }

    /// The slot time of `ms` in the last complete period.
    pub(super) fn slot_ms(&self, ms: u64) -> u64 {
        scale(ms, self.mean, MEAN_UNIT)
    }

    pub(super) fn set(&mut self, slots: u32, unix_ms: u64) {
        let elapsed_ms = unix_ms.saturating_sub(self.changed_unix_ms);
        let slot_ms = elapsed_ms.saturating_mul(self.slots.into());
        self.period_ms = self.period_ms.saturating_add(elapsed_ms);
        self.period_slot_ms = self.period_slot_ms.saturating_add(slot_ms);
        self.slots = slots;
        self.changed_unix_ms = unix_ms;
    }

    pub(super) fn start_period(&mut self, unix_ms: u64) {
        self.changed_unix_ms = unix_ms;
        self.period_ms = 0;
        self.period_slot_ms = 0;
    }

    /// Also starts the next period.
    pub(super) fn end_period(&mut self, unix_ms: u64) {
        self.set(self.slots, unix_ms);
        if self.period_ms > 0 {
            self.mean = scale(self.period_slot_ms, MEAN_UNIT, self.period_ms);
        }
        self.start_period(unix_ms);
    }
}
