//! The standard metrics of what a network predicts, by the kind of each target; no libtorch.
//!
//! **Invariant:** all that is kept of samples is whole numbers, and those of several workers are joined by addition. So a metric has the same bits
//! for any number of workers. What can't be summed, as the ranked boxes of mAP, is a row for each sample, which is zeros at all workers but one.

mod classes;
mod confusion;
mod detection;
mod differences;
mod retrieval;
#[cfg(test)]
mod tests;

use std::ops::Range;

use convoy_common::task::{FieldKind, Task};
use convoy_common::trained::MetricResult;

pub use classes::THRESHOLD;
pub use confusion::{Confusions, MIN_SCORE, confusions, sure_detections};
pub use detection::{Detection, MOST_DETECTIONS, detections, rows as boxes};

/// In the rows of all samples: 128 MiB, which every worker receives and ranks after each epoch.
const MOST_NUMBERS: usize = 1 << 24;

/// Sums of fractions are in fixed point.
const ONE: f64 = 1_048_576.0;

/// Each is asked whether it measures a prediction; metrics are reported in this order.
const MEASURES: &[Constructor] = &[
    classes::measure,
    detection::measure,
    differences::measure,
    retrieval::measure,
];

type Constructor = fn(Subject<'_>) -> Option<Box<dyn Measure>>;

/// A prediction that is to be measured.
#[derive(Clone, Copy)]
struct Subject<'a> {
    /// That of its target; none for an embedding.
    kind: Option<&'a FieldKind>,
    classes: usize,
    /// For each sample.
    values: usize,
}

/// The metrics of one kind of prediction.
trait Measure: Send {
    fn names(&self) -> &'static [&'static str];

    /// How many sums it keeps, and how many numbers of each sample.
    fn room(&self) -> (usize, usize);

    /// Counts a sample; `row` is its own.
    fn add(&self, predicted: &[f32], target: &[f32], sums: &mut [i64], row: &mut [i64]);

    /// For each name its value, or the value of each class, of which it is the mean. NaN where nothing was counted.
    fn values(&self, sums: &[i64], rows: &[i64]) -> Vec<Vec<f64>>;
}

struct Part {
    measure: Box<dyn Measure>,
    /// That of the prediction.
    name: String,
    /// Its place in a sample's predictions.
    predicted: Range<usize>,
    /// The place of its target among all fields.
    field: usize,
    /// Sums, then rows.
    numbers: Vec<i64>,
}

impl Part {
    fn add(&mut self, sample: u64, predicted: &[f32], target: &[f32]) {
        let (sums, width) = self.measure.room();
        let start = sample as usize * width;
        self.numbers
            .resize(self.numbers.len().max(sums + start + width), 0);
        let (sums, rows) = self.numbers.split_at_mut(sums);
        self.measure
            .add(predicted, target, sums, &mut rows[start..start + width]);
    }
}

/// A test or validation split is too large for the metrics of its task.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "an evaluation has {samples} samples, and keeps the boxes or embeddings of {limit} at most: make the split smaller, or the embeddings shorter"
)]
pub struct TooManySamples {
    samples: usize,
    limit: usize,
}

/// What was counted of the samples of an evaluation.
#[derive(Default)]
pub struct Tally(Vec<Part>);

impl Tally {
    /// Of no samples yet; `task` was checked.
    #[must_use]
    pub fn new(task: &Task) -> Self {
        let mut parts = Vec::new();
        for (prediction, predicted) in task.prediction_ranges() {
            let Some(target) = task.target_of(prediction) else {
                continue;
            };
            let subject = Subject {
                kind: task.kind_of(prediction),
                classes: task.classes as usize,
                values: prediction.values,
            };
            let measures = MEASURES.iter().filter_map(|measure| measure(subject));
            parts.extend(measures.map(|measure| Part {
                numbers: vec![0; measure.room().0],
                measure,
                name: prediction.name.clone(),
                predicted: predicted.clone(),
                field: task.inputs.len() + target,
            }));
        }
        Self(parts)
    }

    /// Of all metrics. Where two targets have the same, the target's name comes first: `age.mae`.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        let all = self
            .0
            .iter()
            .flat_map(|part| part.measure.names().iter().map(move |name| (part, *name)));
        let name = |(part, name): (&Part, &str)| match all
            .clone()
            .filter(|(_, other)| *other == name)
            .count()
        {
            1 => name.to_owned(),
            _ => format!("{}.{name}", part.name),
        };
        all.clone().map(name).collect()
    }

    /// Whether workers can count an evaluation of so many samples together.
    ///
    /// # Errors
    /// If they can't.
    pub fn check_samples(&self, samples: usize) -> Result<(), TooManySamples> {
        let per_sample = self.0.iter().map(|part| part.measure.room().1).sum();
        match MOST_NUMBERS.checked_div(per_sample) {
            Some(limit) if samples > limit => Err(TooManySamples { samples, limit }),
            Some(_) | None => Ok(()),
        }
    }

    /// Counts a batch: the index of each sample in its split, a row of predictions for each, and the values of each field.
    pub fn add(&mut self, samples: &[u64], predicted: &[f32], fields: &[Vec<f32>]) {
        for part in &mut self.0 {
            for (place, sample) in samples.iter().enumerate() {
                let own = |all: &[f32]| {
                    place * all.len() / samples.len()..(place + 1) * all.len() / samples.len()
                };
                let predicted = &predicted[own(predicted)][part.predicted.clone()];
                let targets = &fields[part.field];
                part.add(*sample, predicted, &targets[own(targets)]);
            }
        }
    }

    /// Counts one prediction of one sample. Masks may have any size, the same for both.
    pub fn add_one(&mut self, prediction: &str, sample: u64, predicted: &[f32], target: &[f32]) {
        for part in self.0.iter_mut().filter(|part| part.name == prediction) {
            part.add(sample, predicted, target);
        }
    }

    /// Becomes the tally of all workers, over a split of so many samples: `sum` adds up a list of numbers over them.
    ///
    /// # Errors
    /// Those of `sum`.
    pub fn join<E>(
        &mut self,
        samples: usize,
        mut sum: impl FnMut(Vec<i64>) -> Result<Vec<i64>, E>,
    ) -> Result<(), E> {
        for part in &mut self.0 {
            let (sums, width) = part.measure.room();
            part.numbers.resize(sums + samples * width, 0);
            part.numbers = sum(std::mem::take(&mut part.numbers))?;
        }
        Ok(())
    }

    /// In the order of [`Tally::names`].
    #[must_use]
    pub fn results(&self) -> Vec<MetricResult> {
        let values = self.0.iter().flat_map(|part| {
            let (sums, rows) = part.numbers.split_at(part.measure.room().0);
            part.measure.values(sums, rows)
        });
        let measured = |(name, values): (String, Vec<f64>)| {
            let values: Vec<Option<f64>> = values
                .into_iter()
                .map(|value| value.is_finite().then_some(value))
                .collect();
            let count = values.iter().flatten().count();
            MetricResult {
                name,
                value: (count > 0).then(|| values.iter().flatten().sum::<f64>() / count as f64),
                classes: if values.len() > 1 { values } else { Vec::new() },
            }
        };
        self.names().into_iter().zip(values).map(measured).collect()
    }
}

fn ratio(part: i64, whole: i64) -> f64 {
    part as f64 / whole as f64
}

/// The class that a value stands for; none for a missing one.
fn class_of(value: f32, classes: usize) -> Option<usize> {
    (0.0..classes as f32)
        .contains(&value)
        .then_some(value as usize)
}
