//! The results of a finished epoch: its evaluation, and the counts of its trained and skipped
//! samples.

use convoy_common::best::{RankingMetric, is_reserved};
use convoy_common::ids::StepIndex;
use convoy_common::ledger::EpochSums;
use convoy_common::metrics::{ACCURACY, LOSS, Metric, NO_LOSS};
use convoy_common::skipped::SkippedSamples;
use convoy_step::report::EvaluationCounts;

/// An epoch's evaluation and sample counts. The latest one is copied to new workers along with the
/// training state, because the workers that evaluated may be lost before a coordinator receives
/// their report.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct EpochEnd {
    /// The number of completed steps.
    pub(crate) step: StepIndex,
    /// The counts on the test split.
    pub(crate) counts: EvaluationCounts,
    /// The counts on the validation split, if there is one.
    pub(crate) validation: Option<EvaluationCounts>,
    /// `None` if no sample was skipped.
    pub(crate) skipped: Option<SkippedSamples>,
    pub(crate) sums: EpochSums,
}

/// The broken samples that all workers have skipped in the current epoch. Checkpoints don't store
/// these counts.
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

    /// The score by `ranking`, or `None` if that is the count of correct predictions.
    pub(crate) fn score(&self, names: &[String], ranking: &RankingMetric) -> Option<u64> {
        let custom_count = names.iter().filter(|name| !is_reserved(name)).count();
        match self.counts.metrics.get(custom_count) {
            // See `EvaluationCounts::metrics`.
            Some(accuracy) if ranking.metric == ACCURACY => Some(ranking.score_value(*accuracy)),
            Some(_) | None => ranking.score(&self.metrics(names)),
        }
    }

    /// Pairs the values with the network's metric [`names`](convoy_common::metrics::names).
    /// Accuracy and loss have their own fields; the other names take their values from `metrics`,
    /// in order. There are none if the epoch ended without a validation.
    pub(super) fn metrics(&self, names: &[String]) -> Vec<Metric> {
        if self.counts.samples == 0 && self.counts.loss == NO_LOSS {
            return Vec::new();
        }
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
}

#[cfg(test)]
mod tests {
    use convoy_common::ids::EpochIndex;
    use convoy_common::spec::BestIs;

    use super::*;

    fn epoch_end(samples: u64, correct: u64, metrics: Vec<f64>) -> EpochEnd {
        EpochEnd {
            step: StepIndex(5),
            counts: EvaluationCounts {
                samples,
                correct,
                loss: NO_LOSS,
                metrics,
            },
            validation: None,
            skipped: None,
            sums: EpochSums {
                epoch: EpochIndex(0),
                samples: 0,
                hash_sum: 0,
            },
        }
    }

    #[test]
    fn accuracy_in_percent_ranks_epochs_by_the_reported_value() {
        let names = [ACCURACY.to_owned()];
        let ranking = RankingMetric {
            metric: ACCURACY.to_owned(),
            direction: BestIs::Highest,
        };
        let score = |correct, metrics| epoch_end(100, correct, metrics).score(&names, &ranking);
        // Half a percent looks like the fraction 0.5.
        assert!(score(50, vec![0.5]) < score(20, vec![20.0]));
        assert_eq!(score(50, Vec::new()), None);
    }

    #[test]
    fn epoch_without_a_validation_has_no_metrics() {
        let names = [ACCURACY.to_owned(), "f1".to_owned()];
        assert!(epoch_end(0, 0, vec![f64::NAN]).metrics(&names).is_empty());
    }
}
