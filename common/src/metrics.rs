//! Evaluation results as a uniform list of named metrics, including accuracy and loss.

use serde::{Deserialize, Serialize};

use crate::best::RankingMetric;
use crate::spec::BestIs;
use crate::task::Task;

/// The share of correct predictions, from 0 to 1. Only classifiers measure it.
pub const ACCURACY: &str = "accuracy";
/// The mean loss per sample, which every network measures, but not every Python script.
pub const LOSS: &str = "loss";

/// The names of the evaluated splits, as in the curve `test/loss`.
pub const TEST: &str = "test";
pub const VALIDATION: &str = "validation";

/// Sentinel for an unmeasured training accuracy. Not NaN, which is unequal to itself.
pub const NO_ACCURACY: f64 = -1.0;
/// Sentinel for an unmeasured loss. Not NaN, which means divergence.
pub const NO_LOSS: f64 = f64::NEG_INFINITY;

/// One metric of an evaluation. The field names are stored in the Raft log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Metric {
    /// The name used in `training.best_by`.
    pub name: String,
    /// Measured on the test split.
    pub value: f64,
    /// Measured on the validation split, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub validation: Option<f64>,
}

/// Exact counts over a split. The field names are stored in the Raft log.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct EvaluationCounts {
    pub samples: u64,
    /// Samples that were classified correctly.
    pub correct: u64,
    /// Mean per sample.
    pub loss: f64,
}

/// What an evaluation measured, and which metric ranks it.
#[derive(Clone, Debug, PartialEq)]
pub struct Metrics {
    /// The ranking metric comes first, so that truncated views still show it.
    pub all: Vec<Metric>,
    /// `None` if an older release stored only a score, or if nothing was measured.
    pub ranking: Option<RankingMetric>,
}

/// An evaluation as it is sent and stored in the Raft log, where accuracy and loss have dedicated
/// fields.
#[derive(Debug)]
pub struct EncodedEvaluation {
    pub test: EvaluationCounts,
    pub validation: Option<EvaluationCounts>,
    pub without_accuracy: bool,
    pub metrics: Vec<Metric>,
    pub score: Option<u64>,
    pub ranking: Option<RankingMetric>,
}

impl From<EncodedEvaluation> for Metrics {
    fn from(encoded: EncodedEvaluation) -> Self {
        let Self { mut all, ranking } = Self::with_unmeasured(encoded);
        all.retain(|metric| is_measured(&metric.name, metric.value));
        let ranking = ranking.filter(|_| !all.is_empty());
        Self { all, ranking }
    }
}

impl Metrics {
    /// Like `from`, but keeps an unmeasured loss ([`NO_LOSS`]). Events need this, because
    /// coordinators of all versions must store the same event text.
    #[must_use]
    pub fn with_unmeasured(encoded: EncodedEvaluation) -> Self {
        // Builds a metric by applying `value` to the counts of each split.
        let from_counts = |name: &str, value: fn(EvaluationCounts) -> f64| Metric {
            name: name.to_owned(),
            value: value(encoded.test),
            validation: encoded.validation.map(value),
        };
        let accuracy = from_counts(ACCURACY, |counts| {
            counts.correct as f64 / counts.samples.max(1) as f64
        });
        let mut all = Vec::from_iter((!encoded.without_accuracy).then_some(accuracy));
        all.push(from_counts(LOSS, |counts| counts.loss));
        all.extend(encoded.metrics);
        // An evaluation without a score is ranked by accuracy.
        let by_accuracy = encoded.score.is_none().then(|| RankingMetric {
            metric: ACCURACY.to_owned(),
            direction: BestIs::Highest,
        });
        let ranking = encoded.ranking.or(by_accuracy);
        // Move the ranking metric to the front: only its key is false. The sort is stable, so the
        // others keep their order.
        all.sort_by_key(|metric| {
            ranking
                .as_ref()
                .is_none_or(|ranked_by| ranked_by.metric != metric.name)
        });
        Self { all, ranking }
    }

    /// Names and values on the test split.
    pub fn test(&self) -> impl Iterator<Item = (&str, f64)> {
        self.all
            .iter()
            .map(|metric| (metric.name.as_str(), metric.value))
    }

    /// The value of one metric on the test split, if it was measured.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<f64> {
        self.test()
            .find(|metric| metric.0 == name)
            .map(|metric| metric.1)
    }
}

/// Whether `value` is a real measurement. It is not for the loss of a script whose evaluation
/// computes no loss.
#[must_use]
pub fn is_measured(name: &str, value: f64) -> bool {
    name != LOSS || value != NO_LOSS
}

/// The name of the split whose results are in the fields for the test split.
/// See [`JobSpec::is_validation_only`](crate::spec::JobSpec::is_validation_only).
#[must_use]
pub fn main_split(is_validation_only: bool) -> &'static str {
    if is_validation_only { VALIDATION } else { TEST }
}

/// The names of all metrics of a network. The first is the default ranking metric.
#[must_use]
pub fn names(task: &Task, custom: Vec<String>) -> Vec<String> {
    let built_in = task
        .is_classifier
        .then_some(ACCURACY)
        .into_iter()
        .chain([LOSS]);
    built_in.map(str::to_owned).chain(custom).collect()
}

/// Formats metrics as `accuracy 87.31%, loss 0.3491, f1 0.8123`, replacing control characters.
pub fn format_metrics<'a>(values: impl IntoIterator<Item = (&'a str, f64)>) -> String {
    let parts = values.into_iter().map(|(name, value)| match name {
        _ if !value.is_finite() => format!("{name} no number"),
        ACCURACY => format!("{name} {:.2}%", 100.0 * value),
        _ if value != 0.0 && value.abs() < 0.001 => format!("{name} {value:.2e}"),
        _ => format!("{name} {value:.4}"),
    });
    let line = parts.collect::<Vec<_>>().join(", ");
    line.replace(char::is_control, "\u{fffd}")
}
