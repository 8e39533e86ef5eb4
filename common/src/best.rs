//! Which of a job's evaluations is the best.

use crate::spec::{BestIs, TrainingSpec};
use crate::task::Task;

/// What evaluations are compared by.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Best {
    /// The most right answers.
    #[default]
    Accuracy,
    /// The lowest loss.
    Loss,
    /// A metric that the network has of its own.
    Own {
        /// Its place among them.
        metric: usize,
        /// Which of its values are good.
        is: BestIs,
    },
}

/// `training.best_by` names a metric that the network does not have.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("training.best_by: the network has no metric {name:?}; set one of {known:?}")]
pub struct UnknownMetric {
    name: String,
    known: Vec<String>,
}

/// Metrics of every network.
pub(crate) const ACCURACY: &str = "accuracy";
/// See [`ACCURACY`].
pub(crate) const LOSS: &str = "loss";

/// Whether every network has a metric of this name, so that none of its own may have it.
#[must_use]
pub fn is_taken(name: &str) -> bool {
    [ACCURACY, LOSS]
        .into_iter()
        .any(|taken| name.eq_ignore_ascii_case(taken))
}

impl Best {
    /// As a job spec says it, where the network has these metrics of its own. One with a task has no accuracy.
    ///
    /// # Errors
    /// If it has none of this name.
    pub fn of(
        spec: &TrainingSpec,
        metrics: &[String],
        task: Option<&Task>,
    ) -> Result<Self, UnknownMetric> {
        let usual: &[&str] = if task.is_some() {
            &[LOSS]
        } else {
            &[ACCURACY, LOSS]
        };
        let name = spec.best_by.as_deref().unwrap_or(usual[0]);
        if name == ACCURACY && task.is_none() {
            return Ok(Self::Accuracy);
        }
        if name == LOSS {
            return Ok(Self::Loss);
        }
        let metric = metrics.iter().position(|metric| metric == name);
        let is_error = task.is_some() && matches!(name.rsplit('.').next(), Some("cer" | "mae"));
        let is = if is_error {
            BestIs::Lowest
        } else {
            spec.best_is
        };
        let own = metric.map(|metric| Self::Own { metric, is });
        own.ok_or_else(|| UnknownMetric {
            name: name.to_owned(),
            known: usual
                .iter()
                .map(|name| (*name).to_owned())
                .chain(metrics.iter().cloned())
                .collect(),
        })
    }

    /// The higher, the better. None where right answers say it.
    #[must_use]
    pub fn score(self, loss: f64, metrics: &[f64]) -> Option<u64> {
        match self {
            Self::Accuracy => None,
            Self::Loss => Some(in_order(-loss)),
            Self::Own { metric, is } => {
                let value = metrics.get(metric).copied().unwrap_or(f64::NAN);
                Some(in_order(match is {
                    BestIs::Highest => value,
                    BestIs::Lowest => -value,
                }))
            }
        }
    }
}

/// A whole number that is higher where the value is; 0 for what is no number.
fn in_order(value: f64) -> u64 {
    // Without a negative zero.
    let bits = (value + 0.0).to_bits();
    match value {
        _ if value.is_nan() => 0,
        _ if bits >> 63 == 1 => !bits,
        _ => bits | 1 << 63,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn higher_scores_are_better_whatever_counts() {
        let values = [
            f64::NAN,
            f64::NEG_INFINITY,
            -2.0,
            -1e-300,
            0.0,
            1e-300,
            0.5,
            3.0,
            f64::INFINITY,
        ];
        let own = |is| Best::Own { metric: 1, is };
        let score = |best: Best, value| best.score(7.0, &[5.0, value]).unwrap();
        let scores = |best| values.map(|value| score(best, value));
        assert!(scores(own(BestIs::Highest)).is_sorted_by(|one, other| one < other));
        let lowest = scores(own(BestIs::Lowest));
        assert!(lowest[1..].is_sorted_by(|one, other| one > other));
        assert_eq!(lowest[0], 0, "what is no number is never the best");
        assert_eq!(
            score(own(BestIs::Highest), -0.0),
            score(own(BestIs::Lowest), 0.0)
        );
        assert!(Best::Loss.score(0.1, &[]) > Best::Loss.score(0.2, &[]));
        assert_eq!(Best::Accuracy.score(0.1, &[]), None);
    }
}
