//! An evaluation as a set of named metrics, of which accuracy and loss are two.

use serde::{Deserialize, Serialize};

use crate::best::Best;
use crate::spec::BestIs;
use crate::task::Task;

/// The share of correct predictions, from 0 to 1. Only classifiers measure it.
pub const ACCURACY: &str = "accuracy";
/// The mean loss per sample, which every network measures.
pub const LOSS: &str = "loss";

/// A training accuracy that was not measured. Not NaN, which would differ from itself.
pub const NO_ACCURACY: f64 = -1.0;
/// A training loss that was not measured. NaN is a loss that diverged.
pub const NO_LOSS: f64 = f64::NEG_INFINITY;

/// One metric of an evaluation. The field names are part of the log format.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Metric {
    /// As `training.best_by` names it.
    pub name: String,
    /// Of the test split.
    pub value: f64,
    /// Of the validation split, where there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub validation: Option<f64>,
}

/// Exact counts over a split. The field names are part of the log format.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct EvaluationCounts {
    /// Samples looked at.
    pub samples: u64,
    /// Samples that were classified correctly.
    pub correct: u64,
    /// Mean per sample.
    pub loss: f64,
}

/// What an evaluation measured, and which metric ranks it.
#[derive(Clone, Debug, PartialEq)]
pub struct Metrics {
    /// The ranking metric first, so that a view with little room shows what matters most.
    pub all: Vec<Metric>,
    /// None where an older worker or cluster recorded only a score.
    pub ranking: Option<Best>,
}

/// An evaluation as logs and messages carry it, with accuracy and loss in fields of their own.
#[derive(Debug)]
#[expect(missing_docs, reason = "the fields of the message `Evaluation`")]
pub struct Encoded {
    pub test: EvaluationCounts,
    pub validation: Option<EvaluationCounts>,
    pub without_accuracy: bool,
    pub metrics: Vec<Metric>,
    pub score: Option<u64>,
    pub ranking: Option<Best>,
}

impl From<Encoded> for Metrics {
    fn from(encoded: Encoded) -> Self {
        let counted = |name: &str, value: fn(EvaluationCounts) -> f64| Metric {
            name: name.to_owned(),
            value: value(encoded.test),
            validation: encoded.validation.map(value),
        };
        let accuracy = counted(ACCURACY, |of| of.correct as f64 / of.samples.max(1) as f64);
        let mut all = Vec::from_iter((!encoded.without_accuracy).then_some(accuracy));
        all.push(counted(LOSS, |of| of.loss));
        all.extend(encoded.metrics);
        let by_accuracy = encoded.score.is_none().then(|| Best {
            metric: ACCURACY.to_owned(),
            is: BestIs::Highest,
        });
        let ranking = encoded.ranking.or(by_accuracy);
        all.sort_by_key(|one| ranking.as_ref().is_none_or(|by| by.metric != one.name));
        Self { all, ranking }
    }
}

impl Metrics {
    /// Names and values on the test split.
    pub fn test(&self) -> impl Iterator<Item = (&str, f64)> {
        self.all.iter().map(|one| (one.name.as_str(), one.value))
    }

    /// The value of one metric on the test split, if it was measured.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<f64> {
        self.test().find(|one| one.0 == name).map(|one| one.1)
    }
}

/// The names of all that a network measures. The first ranks its evaluations by default.
#[must_use]
pub fn names(task: &Task, others: Vec<String>) -> Vec<String> {
    let counted = task
        .is_classifier
        .then_some(ACCURACY)
        .into_iter()
        .chain([LOSS]);
    counted.map(str::to_owned).chain(others).collect()
}

/// `accuracy 87.31 %, loss 0.3491, f1 0.8123`, without characters that would control a terminal.
pub fn text<'a>(values: impl IntoIterator<Item = (&'a str, f64)>) -> String {
    let each = values.into_iter().map(|(name, value)| match name {
        _ if !value.is_finite() => format!("{name} no number"),
        ACCURACY => format!("{name} {:.2} %", 100.0 * value),
        _ => format!("{name} {value:.4}"),
    });
    let line = each.collect::<Vec<_>>().join(", ");
    line.replace(char::is_control, "\u{fffd}")
}
