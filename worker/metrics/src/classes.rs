//! Metrics that count, for each class, how often it was predicted, was true, and was both.

use convoy_common::task::FieldKind;

use crate::{Measure, Subject, class_of, ratio};

const BOTH: usize = 0;
const PREDICTED: usize = 1;
const TRUE: usize = 2;
/// Sums of a class.
const COUNTS: usize = 3;

/// From this probability on, one of several labels counts as predicted.
pub const THRESHOLD: f32 = 0.5;

pub(crate) fn measure(Subject { kind, classes, .. }: Subject<'_>) -> Option<Box<dyn Measure>> {
    match kind {
        Some(FieldKind::Class) => Some(Box::new(OneLabel { classes })),
        Some(FieldKind::Classes) => Some(Box::new(SeveralLabels { classes })),
        Some(FieldKind::Mask { .. }) => Some(Box::new(Pixels { classes })),
        Some(_) | None => None,
    }
}

/// Top-1 and top-5 accuracy and macro F1, of scores.
pub(crate) struct OneLabel {
    pub(crate) classes: usize,
}

/// Macro and micro F1, of probabilities.
pub(crate) struct SeveralLabels {
    pub(crate) classes: usize,
}

/// IoU over the pixels of all images together, as Pascal VOC and Cityscapes define it.
pub(crate) struct Pixels {
    pub(crate) classes: usize,
}

impl Measure for OneLabel {
    fn names(&self) -> &'static [&'static str] {
        &["top1", "top5", "f1"]
    }

    fn room(&self) -> (usize, usize) {
        (COUNTS * self.classes + 1, 0)
    }

    fn add(&self, scores: &[f32], target: &[f32], sums: &mut [i64], _: &mut [i64]) {
        let Some(class) = class_of(target[0], self.classes) else {
            return;
        };
        // Of equal scores the first wins.
        let order = |one: &usize, other: &usize| {
            scores[*one].total_cmp(&scores[*other]).then(other.cmp(one))
        };
        let known = (0..self.classes).filter(|class| !scores[*class].is_nan());
        count(sums, known.clone().max_by(order), Some(class));
        let better = known.filter(|other| order(other, &class).is_gt()).count();
        sums[COUNTS * self.classes] += i64::from(better < 5 && !scores[class].is_nan());
    }

    fn values(&self, sums: &[i64], _: &[i64]) -> Vec<Vec<f64>> {
        let ((classes, top5), all) = (sums.as_chunks(), total(sums));
        vec![
            vec![ratio(all[BOTH], all[TRUE])],
            vec![ratio(top5[0], all[TRUE])],
            classes.iter().map(f1).collect(),
        ]
    }
}

impl Measure for SeveralLabels {
    fn names(&self) -> &'static [&'static str] {
        &["f1", "micro_f1"]
    }

    fn room(&self) -> (usize, usize) {
        (COUNTS * self.classes, 0)
    }

    fn add(&self, probabilities: &[f32], target: &[f32], sums: &mut [i64], _: &mut [i64]) {
        for class in (0..self.classes).filter(|class| target[*class] >= 0.0) {
            let is_in = |values: &[f32]| (values[class] >= THRESHOLD).then_some(class);
            count(sums, is_in(probabilities), is_in(target));
        }
    }

    fn values(&self, sums: &[i64], _: &[i64]) -> Vec<Vec<f64>> {
        vec![
            sums.as_chunks().0.iter().map(f1).collect(),
            vec![f1(&total(sums))],
        ]
    }
}

impl Measure for Pixels {
    fn names(&self) -> &'static [&'static str] {
        &["miou", "pixel_accuracy"]
    }

    fn room(&self) -> (usize, usize) {
        (COUNTS * self.classes, 0)
    }

    fn add(&self, predicted: &[f32], target: &[f32], sums: &mut [i64], _: &mut [i64]) {
        for (predicted, target) in predicted.iter().zip(target) {
            if let class @ Some(_) = class_of(*target, self.classes) {
                count(sums, class_of(*predicted, self.classes), class);
            }
        }
    }

    fn values(&self, sums: &[i64], _: &[i64]) -> Vec<Vec<f64>> {
        let iou = |counts: &[i64; COUNTS]| {
            ratio(
                counts[BOTH],
                counts[PREDICTED] + counts[TRUE] - counts[BOTH],
            )
        };
        let all = total(sums);
        vec![
            sums.as_chunks().0.iter().map(iou).collect(),
            vec![ratio(all[BOTH], all[TRUE])],
        ]
    }
}

fn count(sums: &mut [i64], predicted: Option<usize>, target: Option<usize>) {
    if let Some(class) = predicted {
        sums[COUNTS * class + PREDICTED] += 1;
    }
    if let Some(class) = target {
        sums[COUNTS * class + TRUE] += 1;
        sums[COUNTS * class + BOTH] += i64::from(predicted == target);
    }
}

fn total(sums: &[i64]) -> [i64; COUNTS] {
    std::array::from_fn(|place| {
        sums.as_chunks::<COUNTS>()
            .0
            .iter()
            .map(|counts| counts[place])
            .sum()
    })
}

fn f1(counts: &[i64; COUNTS]) -> f64 {
    ratio(2 * counts[BOTH], counts[PREDICTED] + counts[TRUE])
}
