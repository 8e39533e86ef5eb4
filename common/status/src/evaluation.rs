//! Status API types for the metrics of a job's evaluations.

use std::collections::BTreeMap;
use std::fmt;

use convoy_common::best::is_reserved;
use convoy_common::metrics::{self, ACCURACY, LOSS, Metrics, TEST, VALIDATION};
use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// One evaluation over a whole split.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Evaluation {
    /// The number of steps completed before the evaluation.
    pub step: u64,
    /// The epoch that ended with it, from 1; null if an older cluster did not record it.
    #[serde(default)]
    pub epoch: Option<u32>,
    /// The split of `samples`, `correct`, `loss`, `metrics`, `results[].test` and the job's
    /// `test_accuracy`. It is `validation` if the job evaluates only one split, and that is a
    /// script's validation data or chooses the best epoch; otherwise it is `test`.
    #[serde(default = "test_split")]
    #[schema(example = "test")]
    pub split: String,
    /// The number of samples evaluated.
    pub samples: u64,
    /// All metrics, including accuracy and loss. The one that selects the best model comes first.
    #[serde(default)]
    pub results: Vec<Metric>,
    /// The metric that selects the best model; null if an older worker or cluster did not record
    /// it.
    pub best_by: Option<String>,
    /// Whether the `highest` or the `lowest` value of `best_by` is best.
    pub best_is: Option<String>,
    /// The number of correct predictions; null for a network that declares inputs or targets.
    pub correct: Option<u64>,
    /// The mean loss per sample: cross-entropy, or the network's own loss if it declares inputs or
    /// targets. Null if not finite, or if a script measures none.
    #[serde(deserialize_with = "nan_for_null")]
    pub loss: f64,
    /// Accuracy on the validation split, from 0 to 1; null without that split.
    pub validation_accuracy: Option<f64>,
    /// Mean cross-entropy per sample of the validation split; null without one.
    pub validation_loss: Option<f64>,
    /// The network's custom metrics by name; a value is null if not finite.
    pub metrics: BTreeMap<String, Option<f64>>,
    /// The custom metrics on the validation split; empty without that split.
    pub validation_metrics: BTreeMap<String, Option<f64>>,
}

fn test_split() -> String {
    TEST.to_owned()
}

fn nan_for_null<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<f64, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or(f64::NAN))
}

/// One metric of an evaluation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Metric {
    /// The name, as used in `training.best_by`.
    pub name: String,
    /// The value on the evaluation's `split`; null if not finite.
    pub test: Option<f64>,
    /// The value on a validation split beside the test split; null if not finite or without both.
    pub validation: Option<f64>,
}

impl Evaluation {
    /// The accuracy on [`Self::split`], from 0 to 1.
    #[must_use]
    pub fn accuracy(&self) -> Option<f64> {
        let counted = self.correct? as f64 / self.samples.max(1) as f64;
        // Stored evaluations of a Trainer's stream may have one sample, so that the count of
        // correct ones is only 0 or 1.
        let reported = self.results.iter().find(|metric| metric.name == ACCURACY);
        let reported = reported.and_then(|metric| metric.test);
        let is_better = |value: &f64| self.samples == 1 && (0.0..=1.0).contains(value);
        Some(reported.filter(is_better).unwrap_or(counted))
    }

    /// Whether the job has a validation split beside its test split.
    #[must_use]
    pub fn has_both_splits(&self) -> bool {
        self.validation_loss.is_some() || !self.validation_metrics.is_empty()
    }

    /// Formats the first `count` metrics of [`Self::split`]: `test accuracy 87.31%, loss 0.3491`;
    /// `-` without any.
    #[must_use]
    pub fn split_text(&self, count: usize) -> String {
        let text = self.text(count, |metric| metric.test);
        match self.results.is_empty() {
            true => text,
            false => format!("{} {text}", self.split),
        }
    }

    /// Formats the value that ranks this evaluation among the job's: `accuracy 87.31%`.
    #[must_use]
    pub fn ranking_text(&self) -> String {
        match self.has_both_splits() {
            true => self.text(1, |metric| metric.validation),
            false => self.text(1, |metric| metric.test),
        }
    }

    /// The split of [`Self::ranking_text`].
    #[must_use]
    pub fn ranking_split(&self) -> &str {
        if self.has_both_splits() {
            VALIDATION
        } else {
            &self.split
        }
    }

    fn text(&self, count: usize, value: fn(&Metric) -> Option<f64>) -> String {
        if self.results.is_empty() {
            return "-".to_owned();
        }
        let first = self.results.iter().take(count);
        metrics::format_metrics(
            first.map(|metric| (metric.name.as_str(), value(metric).unwrap_or(f64::NAN))),
        )
    }
}

/// All metrics of both splits.
impl fmt::Display for Evaluation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.split_text(usize::MAX))?;
        if self.has_both_splits() {
            write!(
                f,
                "; validation {}",
                self.text(usize::MAX, |metric| metric.validation)
            )?;
        }
        Ok(())
    }
}

impl From<v1::Evaluation> for Evaluation {
    fn from(wire: v1::Evaluation) -> Self {
        let (step, samples, correct, loss) = (wire.step, wire.samples, wire.correct, wire.loss);
        // The ledger counts epochs from 0.
        let epoch = wire.epoch.map(|ended| ended.epoch.saturating_add(1));
        let split = metrics::main_split(wire.is_validation_only).to_owned();
        let parsed = Metrics::from(convoy_wire::metrics::parse_evaluation(wire));
        let (all, ranking) = (parsed.all.iter(), parsed.ranking.as_ref());
        let finite = |value: f64| Some(value).filter(|value| value.is_finite());
        let validation_value = |name| all.clone().find(|metric| metric.name == name)?.validation;
        let custom = all.clone().filter(|metric| !is_reserved(&metric.name));
        let results = all.clone().map(|metric| Metric {
            name: metric.name.clone(),
            test: finite(metric.value),
            validation: metric.validation.and_then(finite),
        });
        Self {
            step,
            epoch,
            split,
            samples,
            results: results.collect(),
            best_by: ranking.map(|ranking_metric| ranking_metric.metric.clone()),
            best_is: ranking.map(|ranking_metric| ranking_metric.direction.name().to_owned()),
            // `correct` is meaningful only if accuracy was measured.
            correct: parsed.get(ACCURACY).map(|_| correct),
            loss,
            validation_accuracy: validation_value(ACCURACY),
            validation_loss: validation_value(LOSS),
            metrics: custom
                .clone()
                .map(|metric| (metric.name.clone(), finite(metric.value)))
                .collect(),
            validation_metrics: custom
                .filter_map(|metric| Some((metric.name.clone(), finite(metric.validation?))))
                .collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_split_is_called_what_it_is() {
        let text = |is_validation_only| {
            let evaluation = Evaluation::from(v1::Evaluation {
                loss: 0.5,
                without_accuracy: true,
                is_validation_only,
                ..Default::default()
            });
            evaluation.to_string()
        };
        assert_eq!(text(false), "test loss 0.5000");
        assert_eq!(text(true), "validation loss 0.5000");
    }

    #[test]
    fn accuracy_on_data_without_a_length_is_not_rounded_to_its_one_sample() {
        let mut evaluation = Evaluation::from(v1::Evaluation {
            samples: 1,
            correct: 1,
            ..Default::default()
        });
        evaluation.results = vec![Metric {
            name: ACCURACY.to_owned(),
            test: Some(0.75),
            validation: None,
        }];
        assert_eq!(evaluation.accuracy(), Some(0.75));
    }

    #[test]
    fn evaluation_that_measured_nothing_has_no_results() {
        let evaluation = Evaluation::from(v1::Evaluation {
            loss: metrics::NO_LOSS,
            without_accuracy: true,
            ..Default::default()
        });
        assert_eq!(evaluation.to_string(), "-");
        assert_eq!((evaluation.results, evaluation.best_by), (Vec::new(), None));
    }
}
