//! Collects the lowest and highest loss and logged values between two progress reports. A report
//! describes only the latest step, so without them a job's curves would miss most spikes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use convoy_common::ids::StepIndex;
use convoy_common::metrics::NO_ACCURACY;

/// The extremes that have not been reported yet. Clones share them: the training thread records
/// them, and the session takes them.
#[derive(Clone, Debug, Default)]
pub(crate) struct UnreportedExtremes(Arc<Mutex<Extremes>>);

#[derive(Debug, Default)]
pub(crate) struct Extremes {
    pub(crate) loss: ValueRange,
    /// By the name under which a script logs them.
    pub(crate) values: BTreeMap<String, ValueRange>,
}

/// The steps with the lowest and the highest finite value.
#[derive(Debug, Default)]
pub(crate) struct ValueRange {
    lowest: Option<Measurement>,
    highest: Option<Measurement>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Measurement {
    /// Completed steps.
    pub(crate) step: StepIndex,
    pub(crate) value: f64,
    /// Measured only beside a loss.
    pub(crate) accuracy: f64,
}

impl UnreportedExtremes {
    pub(super) fn record_loss(&self, step: StepIndex, loss: f64, accuracy: f64) {
        self.lock().loss.record(Measurement {
            step,
            value: loss,
            accuracy,
        });
    }

    pub(super) fn record_value(&self, step: StepIndex, name: &str, value: f64) {
        let mut extremes = self.lock();
        let range = extremes.values.entry(name.to_owned()).or_default();
        range.record(Measurement {
            step,
            value,
            accuracy: NO_ACCURACY,
        });
    }

    /// Forgets the steps that a rollback has undone.
    pub(super) fn forget_after(&self, step: StepIndex) {
        let mut extremes = self.lock();
        extremes.loss.forget_after(step);
        for range in extremes.values.values_mut() {
            range.forget_after(step);
        }
    }

    pub(crate) fn take(&self) -> Extremes {
        std::mem::take(&mut *self.lock())
    }

    fn lock(&self) -> MutexGuard<'_, Extremes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ValueRange {
    /// The lowest and the highest, which may be the same step.
    pub(crate) fn ends(&self) -> impl Iterator<Item = Measurement> {
        self.lowest.into_iter().chain(self.highest)
    }

    fn record(&mut self, measured: Measurement) {
        if !measured.value.is_finite() {
            return;
        }
        if self.lowest.is_none_or(|old| measured.value < old.value) {
            self.lowest = Some(measured);
        }
        if self.highest.is_none_or(|old| measured.value > old.value) {
            self.highest = Some(measured);
        }
    }

    fn forget_after(&mut self, step: StepIndex) {
        self.lowest.take_if(|measured| measured.step > step);
        self.highest.take_if(|measured| measured.step > step);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn steps(range: &ValueRange) -> Vec<u64> {
        range.ends().map(|measured| measured.step.0).collect()
    }

    #[test]
    fn extremes_are_reported_once_and_not_after_a_rollback() {
        let extremes = UnreportedExtremes::default();
        let record = || {
            for (step, loss) in (1..).zip([1.0, 0.5, f64::INFINITY, 30.0, 1.0]) {
                extremes.record_loss(StepIndex(step), loss, 0.5);
                extremes.record_value(StepIndex(step), "gain", -loss);
            }
        };
        record();
        let taken = extremes.clone().take();
        assert_eq!(steps(&taken.loss), [2, 4]);
        assert_eq!(steps(&taken.values["gain"]), [4, 2]);
        assert!(steps(&extremes.take().loss).is_empty());

        record();
        extremes.forget_after(StepIndex(3));
        assert_eq!(steps(&extremes.take().loss), [2]);
    }
}
