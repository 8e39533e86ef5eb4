//! Non-maximum suppression, and mean average precision (mAP) as COCO's reference tool computes it
//! over all box sizes.

use convoy_common::task::{BOX_VALUES, FieldKind, MISSING};

use crate::{Metric, PredictionInfo, class_of, ratio};

/// The most detections that are kept per image, as in COCO.
pub const MAX_DETECTIONS: usize = 100;
/// Number of IoU thresholds, from 0.5 to 0.95.
const IOU_THRESHOLDS: usize = 10;
/// Precision is sampled at recalls from 0 to 1 in this many steps.
const RECALL_STEPS: u32 = 100;
/// Each detection is stored as a *record* of three integers: class + 1 (0 marks an unused record),
/// the score's bits, and a two-bit outcome per IoU threshold.
const RECORD_LEN: usize = 3;
const OUTCOME_BITS: usize = 2;
/// The outcome of a true positive. That of a false positive is 0.
const MATCHED: i64 = 1;
/// The outcome of a detection that is ignored, because it only overlaps a *crowd region*: an area
/// whose objects are not annotated one by one.
const IN_CROWD: i64 = 2;

/// A detected object's box.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Detection {
    /// Left, top, right, bottom.
    pub edges: [f64; 4],
    pub class: usize,
    /// Confidence; higher is better.
    pub score: f32,
}

/// Non-maximum suppression: returns the top boxes with a positive score, in descending order. A box
/// is dropped if its IoU with a better box of its class exceeds `nms_iou`.
#[must_use]
pub fn detections(predicted: &[f32], classes: usize, nms_iou: f64) -> Vec<Detection> {
    let mut candidates: Vec<Detection> = rows(predicted, classes)
        .filter(|candidate| candidate.score > 0.0)
        .collect();
    candidates.sort_by(|candidate, other| other.score.total_cmp(&candidate.score));
    let mut kept: Vec<Detection> = Vec::new();
    for candidate in candidates {
        if kept.len() == MAX_DETECTIONS {
            break;
        }
        let is_suppressed = kept.iter().any(|better| {
            better.class == candidate.class && iou(candidate.edges, better.edges, false) > nms_iou
        });
        if !is_suppressed {
            kept.push(candidate);
        }
    }
    kept
}

/// Parses the boxes of a target or a prediction. In a target, `score` is 1 for a crowd region.
pub fn rows(values: &[f32], classes: usize) -> impl Iterator<Item = Detection> {
    let rows = values
        .as_chunks::<BOX_VALUES>()
        .0
        .iter()
        .filter(|row| row.iter().all(|value| value.is_finite()));
    rows.filter_map(move |&[edges @ .., class, score]| {
        Some(Detection {
            edges: edges.map(f64::from),
            class: class_of(class, classes)?,
            score,
        })
    })
}

/// Only meaningful for the boxes of a target.
pub(crate) fn is_crowd_region(target: &Detection) -> bool {
    target.score > 0.0
}

/// Intersection over union. If `b` is a crowd region, divides by the area of `a` instead.
pub(crate) fn iou(a: [f64; 4], b: [f64; 4], is_crowd: bool) -> f64 {
    let area =
        |[left, top, right, bottom]: [f64; 4]| (right - left).max(0.0) * (bottom - top).max(0.0);
    let intersection = area([
        a[0].max(b[0]),
        a[1].max(b[1]),
        a[2].min(b[2]),
        a[3].min(b[3]),
    ]);
    let union = if is_crowd {
        area(a)
    } else {
        area(a) + area(b) - intersection
    };
    if intersection > 0.0 {
        intersection / union
    } else {
        0.0
    }
}

pub(crate) struct MeanAveragePrecision {
    pub(crate) classes: usize,
    pub(crate) nms_iou: f64,
}

pub(crate) fn metric_for(
    PredictionInfo { kind, classes, .. }: PredictionInfo<'_>,
) -> Option<Box<dyn Metric>> {
    let &FieldKind::Boxes { nms_iou, .. } = kind? else {
        return None;
    };
    Some(Box::new(MeanAveragePrecision { classes, nms_iou }))
}

impl Metric for MeanAveragePrecision {
    fn names(&self) -> &'static [&'static str] {
        &["map", "map50", "map75"]
    }

    /// The sums count the ground-truth boxes of each class.
    fn state_size(&self) -> (usize, usize) {
        (self.classes, RECORD_LEN * MAX_DETECTIONS)
    }

    fn add(&self, predicted: &[f32], target: &[f32], sums: &mut [i64], row: &mut [i64]) {
        // A sample without a target is skipped. All values of such a target are `MISSING`.
        if target[0] == MISSING {
            return;
        }
        let (crowds, objects): (Vec<_>, Vec<_>) =
            rows(target, self.classes).partition(is_crowd_region);
        objects.iter().for_each(|object| sums[object.class] += 1);
        // Indexed by IoU threshold, then by object.
        let mut is_matched = vec![vec![false; objects.len()]; IOU_THRESHOLDS];
        let boxes = detections(predicted, self.classes, self.nms_iou);
        for (candidate, record) in boxes.iter().zip(row.as_chunks_mut::<RECORD_LEN>().0) {
            let overlap = |other: &Detection| {
                if other.class == candidate.class {
                    iou(candidate.edges, other.edges, is_crowd_region(other))
                } else {
                    0.0
                }
            };
            let overlaps: Vec<f64> = objects.iter().map(overlap).collect();
            let crowd_iou = crowds.iter().map(overlap).fold(0.0, f64::max);
            let mut outcomes = 0;
            for (threshold, is_matched) in is_matched.iter_mut().enumerate() {
                // Written this way to round exactly like NumPy's `linspace`.
                let min_iou = 0.5 + threshold as f64 * ((0.95 - 0.5) / 9.0);
                let unmatched = (0..objects.len())
                    .filter(|object| !is_matched[*object] && overlaps[*object] >= min_iou);
                if let Some(best) = unmatched.max_by(|a, b| overlaps[*a].total_cmp(&overlaps[*b])) {
                    is_matched[best] = true;
                    outcomes += MATCHED << (OUTCOME_BITS * threshold);
                } else if crowd_iou >= min_iou {
                    outcomes += IN_CROWD << (OUTCOME_BITS * threshold);
                }
            }
            *record = [
                candidate.class as i64 + 1,
                candidate.score.to_bits().into(),
                outcomes,
            ];
        }
    }

    fn values(&self, sums: &[i64], rows: &[i64]) -> Vec<Vec<f64>> {
        let mut records = rows.as_chunks::<RECORD_LEN>().0.to_vec();
        // Positive floats sort in the same order as their bit patterns.
        records.sort_by_key(|[class, score, _]| (*class, std::cmp::Reverse(*score)));
        // One class's average precision at each IoU threshold. After the sort, its records are
        // adjacent.
        let class_ap = |(class, objects): (i64, &i64)| -> [f64; IOU_THRESHOLDS] {
            let class_records = &records[records.partition_point(|record| record[0] < class)
                ..records.partition_point(|record| record[0] <= class)];
            std::array::from_fn(|threshold| {
                average_precision(
                    class_records.iter().map(|&[_, _, outcomes]| {
                        (outcomes >> (OUTCOME_BITS * threshold)) & (MATCHED | IN_CROWD)
                    }),
                    *objects,
                )
            })
        };
        // Records number their classes from 1.
        let ap_by_class: Vec<_> = (1..).zip(sums).map(class_ap).collect();
        let mean_over = |thresholds: std::ops::Range<usize>| {
            ap_by_class
                .iter()
                .map(|ap| ap[thresholds.clone()].iter().sum::<f64>() / thresholds.len() as f64)
                .collect()
        };
        // Threshold 0 is an IoU of 0.5, and threshold 5 one of 0.75.
        vec![
            mean_over(0..IOU_THRESHOLDS),
            mean_over(0..1),
            mean_over(5..6),
        ]
    }
}

/// The area under one class's precision-recall curve; NaN if the class has no `objects`.
/// `outcomes` are those of one class's detections, in descending score order.
fn average_precision(outcomes: impl Iterator<Item = i64>, objects: i64) -> f64 {
    if objects == 0 {
        return f64::NAN;
    }
    // Number the detections, and then the true positives among them, to get running totals.
    let counted = (1..).zip(outcomes.filter(|outcome| *outcome != IN_CROWD));
    let hits = (1..).zip(counted.filter(|(_, outcome)| *outcome == MATCHED));
    // A `(recall, precision)` point per true positive.
    let mut curve: Vec<(f64, f64)> = hits
        .map(|(true_positives, (total, _))| {
            (ratio(true_positives, objects), ratio(true_positives, total))
        })
        .collect();
    // Interpolate: the precision at a recall is the best at that recall or a higher one.
    for index in (1..curve.len()).rev() {
        curve[index - 1].1 = curve[index - 1].1.max(curve[index].1);
    }
    let precision = |step: u32| {
        let min_recall = f64::from(step) * (1.0 / f64::from(RECALL_STEPS));
        curve
            .get(curve.partition_point(|(recall, _)| *recall < min_recall))
            .map_or(0.0, |(_, precision)| *precision)
    };
    (0..=RECALL_STEPS).map(precision).sum::<f64>() / f64::from(RECALL_STEPS + 1)
}
