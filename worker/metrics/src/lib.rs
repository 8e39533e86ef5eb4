//! Standard evaluation metrics for a network's predictions, chosen by the kind of each target. Does
//! not use libtorch.
//!
//! **Invariant:** all accumulated state is integers, merged across workers by addition, so a metric
//! is bit-identical for any number of workers. Data that can't be summed, such as the ranked boxes
//! of mAP, is stored as one row per sample, which is zero on all workers but one.

mod classes;
mod confusion;
mod detection;
mod ratios;
mod retrieval;
#[cfg(test)]
mod tests;

use std::ops::Range;

use convoy_common::task::{FieldKind, Task};
use convoy_common::trained::MetricResult;

pub use classes::LABEL_THRESHOLD;
pub use confusion::{Confusions, MIN_SCORE, confident_detections, confusions};
pub use detection::{Detection, MAX_DETECTIONS, detections, rows as boxes};

/// Limits the per-sample rows of all samples together to 128 MiB, since every worker receives and
/// ranks them after each epoch.
const MAX_ROW_VALUES: usize = 1 << 24;

/// The integer that stands for 1.0 in sums of fractions: 2^20.
const FIXED_POINT_ONE: f64 = 1_048_576.0;

/// Each constructor returns a metric if that metric applies to the prediction. Metrics are reported
/// in this order.
const CONSTRUCTORS: &[Constructor] = &[
    classes::metric_for,
    detection::metric_for,
    ratios::metric_for,
    retrieval::metric_for,
];

type Constructor = fn(PredictionInfo<'_>) -> Option<Box<dyn Metric>>;

/// Describes the prediction to be evaluated.
#[derive(Clone, Copy)]
struct PredictionInfo<'a> {
    /// The kind of the target; `None` for an embedding.
    kind: Option<&'a FieldKind>,
    classes: usize,
    /// Number of values per sample.
    values: usize,
}

/// The metrics of one kind of prediction.
trait Metric: Send {
    fn names(&self) -> &'static [&'static str];

    /// Returns `(number of sums, length of each sample's row)`.
    fn state_size(&self) -> (usize, usize);

    /// Accumulates one sample into `sums` and into that sample's `row`.
    fn add(&self, predicted: &[f32], target: &[f32], sums: &mut [i64], row: &mut [i64]);

    /// For each name, either a single value or per-class values to be averaged. NaN where nothing
    /// was counted.
    fn values(&self, sums: &[i64], rows: &[i64]) -> Vec<Vec<f64>>;
}

struct MetricState {
    metric: Box<dyn Metric>,
    /// Name of the prediction.
    name: String,
    /// Range of this prediction within a sample's predicted values.
    predicted: Range<usize>,
    /// Index of the target among the task's fields.
    field: usize,
    /// The sums, followed by the per-sample rows.
    buffer: Vec<i64>,
}

impl MetricState {
    fn add(&mut self, sample: u64, predicted: &[f32], target: &[f32]) {
        let (sum_count, width) = self.metric.state_size();
        // The buffer grows on demand to include this sample's row. Rows of other samples stay zero.
        let start = sample as usize * width;
        self.buffer
            .resize(self.buffer.len().max(sum_count + start + width), 0);
        let (sums, rows) = self.buffer.split_at_mut(sum_count);
        self.metric
            .add(predicted, target, sums, &mut rows[start..start + width]);
    }
}

/// A test or validation split is too large for the metrics of its task.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "cannot evaluate {samples} samples: detection and retrieval metrics support at most {limit} \
     samples for this model. Use a smaller split or a lower embedding dimension"
)]
pub struct TooManySamples {
    samples: usize,
    limit: usize,
}

/// Accumulates a task's standard metrics over the samples of one evaluation.
#[derive(Default)]
pub struct MetricAccumulator(Vec<MetricState>);

impl MetricAccumulator {
    /// Creates an empty accumulator. `task` must have been validated.
    #[must_use]
    pub fn new(task: &Task) -> Self {
        let mut states = Vec::new();
        for (prediction, predicted) in task.prediction_ranges() {
            let Some(target) = task.target_of(prediction) else {
                continue;
            };
            let info = PredictionInfo {
                kind: task.kind_of(prediction),
                classes: task.classes as usize,
                values: prediction.values,
            };
            let metrics = CONSTRUCTORS.iter().filter_map(|construct| construct(info));
            states.extend(metrics.map(|metric| MetricState {
                buffer: vec![0; metric.state_size().0],
                metric,
                name: prediction.name.clone(),
                predicted: predicted.clone(),
                field: task.inputs.len() + target,
            }));
        }
        Self(states)
    }

    /// Names of all metrics. A metric that applies to several targets is prefixed with the target's
    /// name: `age.mae`.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        let entries = self
            .0
            .iter()
            .flat_map(|state| state.metric.names().iter().map(move |name| (state, *name)));
        let name = |(state, name): (&MetricState, &str)| {
            let uses = entries.clone().filter(|(_, other)| *other == name).count();
            match uses {
                1 => name.to_owned(),
                _ => format!("{}.{name}", state.name),
            }
        };
        entries.clone().map(name).collect()
    }

    /// Checks that the per-sample rows of an evaluation are small enough to all-reduce.
    ///
    /// # Errors
    /// If there are too many samples.
    pub fn check_samples(&self, samples: usize) -> Result<(), TooManySamples> {
        let per_sample = self.0.iter().map(|state| state.metric.state_size().1).sum();
        // The division fails if no metric keeps rows, and then there is no limit.
        match MAX_ROW_VALUES.checked_div(per_sample) {
            Some(limit) if samples > limit => Err(TooManySamples { samples, limit }),
            Some(_) | None => Ok(()),
        }
    }

    /// Accumulates a batch. `samples` are indexes in the split; `predicted` and each of `fields`
    /// have one row per sample.
    pub fn add(&mut self, samples: &[u64], predicted: &[f32], fields: &[Vec<f32>]) {
        for state in &mut self.0 {
            for (index, sample) in samples.iter().enumerate() {
                let sample_range = |values: &[f32]| {
                    index * values.len() / samples.len()..(index + 1) * values.len() / samples.len()
                };
                let predicted = &predicted[sample_range(predicted)][state.predicted.clone()];
                let targets = &fields[state.field];
                state.add(*sample, predicted, &targets[sample_range(targets)]);
            }
        }
    }

    /// Accumulates one prediction of one sample. Predicted and target masks may have any matching
    /// size.
    pub fn add_one(&mut self, prediction: &str, sample: u64, predicted: &[f32], target: &[f32]) {
        for state in self.0.iter_mut().filter(|state| state.name == prediction) {
            state.add(sample, predicted, target);
        }
    }

    /// Merges the accumulators of all workers. `samples` is the size of the split, and `sum` adds a
    /// vector element-wise across workers.
    ///
    /// # Errors
    /// If `sum` fails.
    pub fn all_reduce<E>(
        &mut self,
        samples: usize,
        mut sum: impl FnMut(Vec<i64>) -> Result<Vec<i64>, E>,
    ) -> Result<(), E> {
        for state in &mut self.0 {
            let (sums, width) = state.metric.state_size();
            state.buffer.resize(sums + samples * width, 0);
            state.buffer = sum(std::mem::take(&mut state.buffer))?;
        }
        Ok(())
    }

    /// The metric values, in the order of [`Self::names`].
    #[must_use]
    pub fn results(&self) -> Vec<MetricResult> {
        let values = self.0.iter().flat_map(|state| {
            let (sums, rows) = state.buffer.split_at(state.metric.state_size().0);
            state.metric.values(sums, rows)
        });
        let to_result = |(name, values): (String, Vec<f64>)| {
            let values: Vec<Option<f64>> = values
                .into_iter()
                .map(|value| value.is_finite().then_some(value))
                .collect();
            let count = values.iter().flatten().count();
            // The mean over the classes for which the metric is defined.
            MetricResult {
                name,
                value: (count > 0).then(|| values.iter().flatten().sum::<f64>() / count as f64),
                classes: if values.len() > 1 { values } else { Vec::new() },
            }
        };
        self.names()
            .into_iter()
            .zip(values)
            .map(to_result)
            .collect()
    }
}

fn ratio(numerator: i64, denominator: i64) -> f64 {
    numerator as f64 / denominator as f64
}

/// Converts a value to a class index. `None` if it is missing or out of range.
fn class_of(value: f32, classes: usize) -> Option<usize> {
    (0.0..classes as f32)
        .contains(&value)
        .then_some(value as usize)
}
