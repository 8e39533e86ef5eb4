//! What an evaluation measured.

use std::collections::BTreeMap;
use std::fmt;

use convoy_common::best::is_reserved;
use convoy_common::metrics::{self, ACCURACY, LOSS, Metrics};
use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// One evaluation over the whole test split.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Evaluation {
    /// Completed steps before it.
    pub step: u64,
    /// Samples looked at.
    pub samples: u64,
    /// All that it measured, accuracy and loss included; the metric that ranks it comes first.
    #[serde(default)]
    pub results: Vec<Metric>,
    /// The name of that metric; null where an older worker or cluster did not record it.
    pub best_by: Option<String>,
    /// Which of its values are the best: `highest` or `lowest`.
    pub best_is: Option<String>,
    /// Right answers; null for a network that declares inputs or targets.
    pub correct: Option<u64>,
    /// Mean per sample: cross-entropy, or the loss of such a network.
    pub loss: f64,
    /// Share of right answers over the validation split, from 0 to 1; null without one.
    pub validation_accuracy: Option<f64>,
    /// Mean cross-entropy per sample of the validation split; null without one.
    pub validation_loss: Option<f64>,
    /// Metrics that the network has of its own, by name; null where one is no number.
    pub metrics: BTreeMap<String, Option<f64>>,
    /// The same of the validation split; empty without one.
    pub validation_metrics: BTreeMap<String, Option<f64>>,
}

/// One metric of an evaluation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Metric {
    /// As `training.best_by` names it.
    pub name: String,
    /// On the test split; null where it is no number.
    pub test: Option<f64>,
    /// On the validation split; null also without one.
    pub validation: Option<f64>,
}

impl Evaluation {
    /// Share of right answers, from 0 to 1.
    #[must_use]
    pub fn accuracy(&self) -> Option<f64> {
        Some(self.correct? as f64 / self.samples.max(1) as f64)
    }

    /// Its first `count` metrics on the test split: `accuracy 87.31 %, loss 0.3491`.
    #[must_use]
    pub fn test_text(&self, count: usize) -> String {
        self.text(count, |one| one.test)
    }

    fn text(&self, count: usize, value: fn(&Metric) -> Option<f64>) -> String {
        let first = self.results.iter().take(count);
        metrics::format_metrics(
            first.map(|one| (one.name.as_str(), value(one).unwrap_or(f64::NAN))),
        )
    }
}

/// All metrics of both splits.
impl fmt::Display for Evaluation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.test_text(usize::MAX))?;
        if self.validation_loss.is_some() {
            write!(
                f,
                "; validation {}",
                self.text(usize::MAX, |one| one.validation)
            )?;
        }
        Ok(())
    }
}

impl From<v1::Evaluation> for Evaluation {
    fn from(wire: v1::Evaluation) -> Self {
        let (step, samples, correct, loss) = (wire.step, wire.samples, wire.correct, wire.loss);
        let measured = Metrics::from(convoy_wire::metrics::parse_evaluation(wire));
        let (all, ranking) = (measured.all.iter(), measured.ranking.as_ref());
        let finite = |value: f64| Some(value).filter(|value| value.is_finite());
        let validated = |name| all.clone().find(|one| one.name == name)?.validation;
        let custom = all.clone().filter(|one| !is_reserved(&one.name));
        let results = all.clone().map(|one| Metric {
            name: one.name.clone(),
            test: finite(one.value),
            validation: one.validation.and_then(finite),
        });
        Self {
            step,
            samples,
            results: results.collect(),
            best_by: ranking.map(|best| best.metric.clone()),
            best_is: ranking.map(|best| best.direction.name().to_owned()),
            correct: measured.get(ACCURACY).map(|_| correct),
            loss,
            validation_accuracy: validated(ACCURACY),
            validation_loss: validated(LOSS),
            metrics: custom
                .clone()
                .map(|one| (one.name.clone(), finite(one.value)))
                .collect(),
            validation_metrics: custom
                .filter_map(|one| Some((one.name.clone(), finite(one.validation?))))
                .collect(),
        }
    }
}
