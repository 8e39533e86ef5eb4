//! Which of a job's evaluations is the best.

use serde::{Deserialize, Serialize};

use crate::metrics::{ACCURACY, LOSS, Metric};
use crate::spec::{BestIs, TrainingSpec};

/// The metric that ranks evaluations. The field names are part of the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Best {
    /// Its name.
    pub metric: String,
    /// Which of its values are good.
    pub is: BestIs,
}

/// `training.best_by` names a metric that the network does not have.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("training.best_by: the network has no metric {name:?}; set one of {known:?}")]
pub struct UnknownMetric {
    name: String,
    known: Vec<String>,
}

/// Whether every network has a metric of this name, so that none of its own may have it.
#[must_use]
pub fn is_reserved(name: &str) -> bool {
    [ACCURACY, LOSS]
        .into_iter()
        .any(|reserved| name.eq_ignore_ascii_case(reserved))
}

impl Best {
    /// As a job spec says it, for a network that measures these [`names`](crate::metrics::names).
    ///
    /// # Errors
    /// If it has no metric of that name.
    pub fn of(spec: &TrainingSpec, names: &[String]) -> Result<Self, UnknownMetric> {
        let name = spec.best_by.as_ref().or(names.first());
        let metric = name.cloned().unwrap_or_default();
        if !names.contains(&metric) {
            let known = names.to_vec();
            return Err(UnknownMetric {
                name: metric,
                known,
            });
        }
        // Beside accuracy these are custom metrics, whose direction only the spec knows.
        let is_error = matches!(metric.rsplit('.').next(), Some("cer" | "mae"))
            && !names.iter().any(|name| name == ACCURACY);
        let is = match is_error || metric == LOSS {
            true => BestIs::Lowest,
            false => spec.best_is,
        };
        Ok(Self { metric, is })
    }

    /// The higher, the better; from the validation split where there is one. None for accuracy,
    /// whose score in logs and checkpoints is the count of correct predictions.
    #[must_use]
    pub fn score(&self, metrics: &[Metric]) -> Option<u64> {
        let found = metrics.iter().find(|one| one.name == self.metric);
        let value = found.map_or(f64::NAN, |one| one.validation.unwrap_or(one.value));
        (self.metric != ACCURACY).then_some(in_order(match self.is {
            BestIs::Highest => value,
            BestIs::Lowest => -value,
        }))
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
        let score = |name: &str, is, value| {
            let metric = |name: &str, value| Metric {
                name: name.to_owned(),
                value: 7.0,
                validation: Some(value),
            };
            let best = Best {
                metric: name.to_owned(),
                is,
            };
            best.score(&[metric("other", 5.0), metric(name, value)])
        };
        let scores = |is| values.map(|value| score("f1", is, value).unwrap());
        let (highest, lowest) = (scores(BestIs::Highest), scores(BestIs::Lowest));
        assert!(highest.is_sorted_by(|one, other| one < other));
        assert!(lowest[1..].is_sorted_by(|one, other| one > other));
        assert_eq!(lowest[0], 0, "what is no number is never the best");
        assert_eq!(score("f1", BestIs::Highest, -0.0), Some(lowest[4]));
        assert!(score(LOSS, BestIs::Lowest, 0.1) > score(LOSS, BestIs::Lowest, 0.2));
        assert_eq!(score(ACCURACY, BestIs::Highest, 0.1), None);
    }
}
