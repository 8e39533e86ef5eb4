//! What came of an epoch.

use convoy_common::ids::{EpochIndex, StepIndex};
use convoy_common::ledger::EpochSums;
use convoy_common::metrics::{ACCURACY, LOSS, Metric};
use convoy_common::skipped::SkippedSamples;
use convoy_training::EvaluationCounts;

/// In the place of a metric that an older group did not measure: a NaN that no computation gives.
const UNMEASURED: u64 = 0x7ff8_0000_dead_0000;

/// The evaluation at an epoch's end, and what the epoch took. Every member knows the newest, also from whom it has the state: whoever
/// evaluated may be gone before a coordinator heard of it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct EpochEnd {
    /// Completed steps.
    pub(crate) step: StepIndex,
    pub(crate) counts: EvaluationCounts,
    /// Of the validation split, where there is one.
    pub(crate) validation: Option<EvaluationCounts>,
    /// None if none was skipped, or if the group did not count them.
    pub(crate) skipped: Option<SkippedSamples>,
    pub(crate) sums: EpochSums,
}

/// Skipped samples of the running epoch, over all members. Checkpoints don't hold them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct EpochSkips {
    /// Of the steps that were counted.
    pub(crate) samples: u64,
    pub(crate) skipped: u64,
}

impl EpochSkips {
    pub(crate) fn add(&mut self, samples: u64, skipped: u64) {
        self.samples += samples;
        self.skipped += skipped;
    }
}

impl EpochEnd {
    /// Of the split by which the best epoch is chosen.
    pub(crate) fn decisive(&self) -> &EvaluationCounts {
        self.validation.as_ref().unwrap_or(&self.counts)
    }

    /// Its metrics, for a network that measures these [`names`](convoy_common::metrics::names).
    pub(super) fn metrics(&self, names: &[String]) -> Vec<Metric> {
        // A group with a worker of an older build measures only the first of them.
        let values = |counts: &EvaluationCounts| -> Vec<f64> {
            let mut others = counts.metrics.iter().copied();
            let value = |name: &String| match name.as_str() {
                ACCURACY => Some(counts.correct as f64 / counts.samples.max(1) as f64),
                LOSS => Some(counts.loss),
                _ => others.next(),
            };
            names.iter().map_while(value).collect()
        };
        let mut validation = self.validation.iter().flat_map(values);
        let metric = |(name, value): (&String, f64)| Metric {
            name: name.clone(),
            value,
            validation: validation.next(),
        };
        names.iter().zip(values(&self.counts)).map(metric).collect()
    }

    /// As many as [`EpochEnd::numbers`] gives.
    pub(super) const NUMBERS: usize = 7;

    pub(super) fn numbers(&self) -> [u64; Self::NUMBERS] {
        let (sums, [evaluated, correct, loss]) = (&self.sums, numbers(&self.counts));
        [
            self.step.0,
            evaluated,
            correct,
            loss,
            sums.epoch.0.into(),
            sums.samples,
            sums.hash_sum,
        ]
    }

    /// Zeros without a validation split.
    pub(super) fn validation_numbers(&self) -> [u64; COUNTS] {
        self.validation.as_ref().map_or([0; COUNTS], numbers)
    }

    /// The first `count` metrics of the test split, then of the validation split.
    pub(super) fn metric_bits(&self, count: usize) -> Vec<u64> {
        let bits = |values: &[f64]| {
            let mut bits = Vec::from_iter(values.iter().map(|value| value.to_bits()));
            bits.resize(count, UNMEASURED);
            bits
        };
        let validation = self.validation.as_ref();
        let validation = validation.map_or(vec![0; count], |counts| bits(&counts.metrics));
        [bits(&self.counts.metrics), validation].concat()
    }

    /// None of numbers without a step: no epoch ends before the first.
    pub(super) fn of_numbers(
        numbers: [u64; Self::NUMBERS],
        validation: [u64; COUNTS],
        metrics: &[u64],
    ) -> Option<Self> {
        let [step, evaluated, correct, loss, epoch, samples, hash_sum] = numbers;
        let (own, validated) = metrics.split_at(metrics.len() / 2);
        (step > 0).then(|| Self {
            step: StepIndex(step),
            counts: counts([evaluated, correct, loss], own),
            validation: (validation != [0; COUNTS]).then(|| counts(validation, validated)),
            skipped: None,
            sums: EpochSums {
                epoch: EpochIndex(u32::try_from(epoch).unwrap_or(u32::MAX)),
                samples,
                hash_sum,
            },
        })
    }
}

/// Numbers of the counts over a split.
pub(super) const COUNTS: usize = 3;

fn numbers(counts: &EvaluationCounts) -> [u64; COUNTS] {
    [counts.samples, counts.correct, counts.loss.to_bits()]
}

fn counts([samples, correct, loss]: [u64; COUNTS], metrics: &[u64]) -> EvaluationCounts {
    EvaluationCounts {
        samples,
        correct,
        loss: f64::from_bits(loss),
        metrics: metrics
            .iter()
            .take_while(|bits| **bits != UNMEASURED)
            .map(|bits| f64::from_bits(*bits))
            .collect(),
    }
}
