//! Classification and segmentation metrics, computed from three counters per class: true positives,
//! predictions and targets.

use convoy_common::task::FieldKind;

use crate::{Metric, PredictionInfo, class_of, ratio};

// The offsets of a class's three counters. The sums hold them class by class.
const TRUE_POSITIVES: usize = 0;
const PREDICTED: usize = 1;
const ACTUAL: usize = 2;
const COUNTERS_PER_CLASS: usize = 3;

/// In multi-label tasks, a label counts as predicted at or above this probability.
pub const LABEL_THRESHOLD: f32 = 0.5;

pub(crate) fn metric_for(
    PredictionInfo { kind, classes, .. }: PredictionInfo<'_>,
) -> Option<Box<dyn Metric>> {
    match kind {
        Some(FieldKind::Class) => Some(Box::new(SingleLabel { classes })),
        Some(FieldKind::Classes) => Some(Box::new(MultiLabel { classes })),
        Some(FieldKind::Mask { .. }) => Some(Box::new(Segmentation { classes })),
        Some(_) | None => None,
    }
}

/// Top-1 and top-5 accuracy and macro F1, from class scores.
pub(crate) struct SingleLabel {
    pub(crate) classes: usize,
}

/// Macro and micro F1, from class probabilities.
pub(crate) struct MultiLabel {
    pub(crate) classes: usize,
}

/// IoU over the pixels of all images together, as Pascal VOC and Cityscapes define it.
pub(crate) struct Segmentation {
    pub(crate) classes: usize,
}

impl Metric for SingleLabel {
    fn names(&self) -> &'static [&'static str] {
        &["top1", "top5", "f1"]
    }

    /// The last sum counts the samples whose class is among the top five.
    fn state_size(&self) -> (usize, usize) {
        (COUNTERS_PER_CLASS * self.classes + 1, 0)
    }

    fn add(&self, scores: &[f32], target: &[f32], sums: &mut [i64], _: &mut [i64]) {
        let Some(class) = class_of(target[0], self.classes) else {
            return;
        };
        // Ties go to the lower class index.
        let order = |first: &usize, other: &usize| {
            scores[*first]
                .total_cmp(&scores[*other])
                .then(other.cmp(first))
        };
        let scored = (0..self.classes).filter(|class| !scores[*class].is_nan());
        record(sums, scored.clone().max_by(order), Some(class));
        let higher_scoring = scored.filter(|other| order(other, &class).is_gt()).count();
        let is_in_top5 = higher_scoring < 5 && !scores[class].is_nan();
        sums[COUNTERS_PER_CLASS * self.classes] += i64::from(is_in_top5);
    }

    fn values(&self, sums: &[i64], _: &[i64]) -> Vec<Vec<f64>> {
        // The one sum that is left over after the classes' counters is the top-5 count.
        let (classes, top5) = sums.as_chunks();
        let totals = total(sums);
        vec![
            vec![ratio(totals[TRUE_POSITIVES], totals[ACTUAL])],
            vec![ratio(top5[0], totals[ACTUAL])],
            classes.iter().map(f1).collect(),
        ]
    }
}

impl Metric for MultiLabel {
    fn names(&self) -> &'static [&'static str] {
        &["f1", "micro_f1"]
    }

    fn state_size(&self) -> (usize, usize) {
        (COUNTERS_PER_CLASS * self.classes, 0)
    }

    fn add(&self, probabilities: &[f32], target: &[f32], sums: &mut [i64], _: &mut [i64]) {
        // A negative target means that the label is unknown.
        for class in (0..self.classes).filter(|class| target[*class] >= 0.0) {
            let positive = |values: &[f32]| (values[class] >= LABEL_THRESHOLD).then_some(class);
            record(sums, positive(probabilities), positive(target));
        }
    }

    fn values(&self, sums: &[i64], _: &[i64]) -> Vec<Vec<f64>> {
        vec![
            sums.as_chunks().0.iter().map(f1).collect(),
            vec![f1(&total(sums))],
        ]
    }
}

impl Metric for Segmentation {
    fn names(&self) -> &'static [&'static str] {
        &["miou", "pixel_accuracy"]
    }

    fn state_size(&self) -> (usize, usize) {
        (COUNTERS_PER_CLASS * self.classes, 0)
    }

    fn add(&self, predicted: &[f32], target: &[f32], sums: &mut [i64], _: &mut [i64]) {
        for (predicted, target) in predicted.iter().zip(target) {
            if let Some(class) = class_of(*target, self.classes) {
                record(sums, class_of(*predicted, self.classes), Some(class));
            }
        }
    }

    fn values(&self, sums: &[i64], _: &[i64]) -> Vec<Vec<f64>> {
        let iou = |counts: &[i64; COUNTERS_PER_CLASS]| {
            ratio(
                counts[TRUE_POSITIVES],
                counts[PREDICTED] + counts[ACTUAL] - counts[TRUE_POSITIVES],
            )
        };
        let totals = total(sums);
        vec![
            sums.as_chunks().0.iter().map(iou).collect(),
            vec![ratio(totals[TRUE_POSITIVES], totals[ACTUAL])],
        ]
    }
}

/// Updates the counters of the predicted class and of the true class.
fn record(sums: &mut [i64], predicted: Option<usize>, target: Option<usize>) {
    if let Some(class) = predicted {
        sums[COUNTERS_PER_CLASS * class + PREDICTED] += 1;
    }
    if let Some(class) = target {
        sums[COUNTERS_PER_CLASS * class + ACTUAL] += 1;
        sums[COUNTERS_PER_CLASS * class + TRUE_POSITIVES] += i64::from(predicted == target);
    }
}

/// Each counter, summed over all classes.
fn total(sums: &[i64]) -> [i64; COUNTERS_PER_CLASS] {
    std::array::from_fn(|counter| {
        sums.as_chunks::<COUNTERS_PER_CLASS>()
            .0
            .iter()
            .map(|counts| counts[counter])
            .sum()
    })
}

fn f1(counts: &[i64; COUNTERS_PER_CLASS]) -> f64 {
    ratio(
        2 * counts[TRUE_POSITIVES],
        counts[PREDICTED] + counts[ACTUAL],
    )
}
