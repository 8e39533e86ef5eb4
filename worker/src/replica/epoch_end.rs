//! The results of a finished epoch, and their encoding as `u64` words for the handover of state to
//! other workers.

use convoy_common::ids::{EpochIndex, StepIndex};
use convoy_common::ledger::EpochSums;
use convoy_common::metrics::{ACCURACY, LOSS, Metric};
use convoy_common::skipped::SkippedSamples;
use convoy_training::EvaluationCounts;

/// Stands for a metric that an older group did not measure: a NaN that no computation produces.
const UNMEASURED: u64 = 0x7ff8_0000_dead_0000;

/// An epoch's evaluation and sample accounting. The latest one is handed over with the state,
/// because the workers that evaluated may be lost before a coordinator receives their report.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct EpochEnd {
    /// The number of completed steps.
    pub(crate) step: StepIndex,
    /// The counts on the test split.
    pub(crate) counts: EvaluationCounts,
    /// The counts on the validation split, if there is one.
    pub(crate) validation: Option<EvaluationCounts>,
    /// `None` if no sample was skipped, or if the group did not count them.
    pub(crate) skipped: Option<SkippedSamples>,
    pub(crate) sums: EpochSums,
}

/// Skipped samples of the running epoch, over all members. Checkpoints don't hold them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct EpochSkips {
    /// The total samples in the steps that were counted.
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
    /// The counts of the split by which the best epoch is chosen.
    pub(crate) fn ranking_counts(&self) -> &EvaluationCounts {
        self.validation.as_ref().unwrap_or(&self.counts)
    }

    /// Pairs the values with the network's metric [`names`](convoy_common::metrics::names).
    pub(super) fn metrics(&self, names: &[String]) -> Vec<Metric> {
        // A group with an older worker measures only a prefix of `names`.
        let values = |counts: &EvaluationCounts| -> Vec<f64> {
            let mut remaining = counts.metrics.iter().copied();
            let value = |name: &String| match name.as_str() {
                ACCURACY => Some(counts.correct as f64 / counts.samples.max(1) as f64),
                LOSS => Some(counts.loss),
                _ => remaining.next(),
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

    /// The length of [`EpochEnd::to_words`].
    pub(super) const WORDS: usize = 7;

    pub(super) fn to_words(&self) -> [u64; Self::WORDS] {
        let (sums, [evaluated, correct, loss]) = (&self.sums, encode_counts(&self.counts));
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
    pub(super) fn validation_words(&self) -> [u64; COUNT_WORDS] {
        self.validation
            .as_ref()
            .map_or([0; COUNT_WORDS], encode_counts)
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

    /// Returns `None` if the step is 0, which encodes that no epoch has ended yet.
    pub(super) fn from_words(
        words: [u64; Self::WORDS],
        validation: [u64; COUNT_WORDS],
        metrics: &[u64],
    ) -> Option<Self> {
        let [step, evaluated, correct, loss, epoch, samples, hash_sum] = words;
        let (test_metrics, validation_metrics) = metrics.split_at(metrics.len() / 2);
        (step > 0).then(|| Self {
            step: StepIndex(step),
            counts: decode_counts([evaluated, correct, loss], test_metrics),
            validation: (validation != [0; COUNT_WORDS])
                .then(|| decode_counts(validation, validation_metrics)),
            skipped: None,
            sums: EpochSums {
                epoch: EpochIndex(u32::try_from(epoch).unwrap_or(u32::MAX)),
                samples,
                hash_sum,
            },
        })
    }
}

/// The number of words that encode one split's counts.
pub(super) const COUNT_WORDS: usize = 3;

fn encode_counts(counts: &EvaluationCounts) -> [u64; COUNT_WORDS] {
    [counts.samples, counts.correct, counts.loss.to_bits()]
}

fn decode_counts(
    [samples, correct, loss]: [u64; COUNT_WORDS],
    metrics: &[u64],
) -> EvaluationCounts {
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
