//! Non-maximum suppression, and mean average precision as COCO's own tool computes it for boxes of all sizes.

use convoy_common::task::{BOX_VALUES, FieldKind, MISSING};

use crate::{Measure, Subject, class_of, ratio};

/// Of an image, as COCO allows.
pub const MOST_DETECTIONS: usize = 100;
/// IoU from 0.5 to 0.95.
const THRESHOLDS: usize = 10;
/// Precision is taken at the recalls from 0 to 1 in so many steps.
const RECALL_STEPS: u32 = 100;
/// Kept of a detection: its class from 1, the bits of its score, and two bits for each threshold.
const KEPT: usize = 3;
const RIGHT: i64 = 1;
const IN_CROWD: i64 = 2;

/// Something that a network found.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Detection {
    /// Left, top, right, bottom.
    pub edges: [f64; 4],
    /// Its index.
    pub class: usize,
    /// The higher, the surer.
    pub score: f32,
}

/// The best of the predicted rows with a score above 0, the surest first. A box is dropped for a better one of its class above this IoU.
#[must_use]
pub fn detections(predicted: &[f32], classes: usize, nms_iou: f64) -> Vec<Detection> {
    let mut candidates: Vec<Detection> = rows(predicted, classes)
        .filter(|one| one.score > 0.0)
        .collect();
    candidates.sort_by(|one, other| other.score.total_cmp(&one.score));
    let mut kept: Vec<Detection> = Vec::new();
    for one in candidates {
        if kept.len() == MOST_DETECTIONS {
            break;
        }
        if !kept.iter().any(|better| {
            better.class == one.class && iou(one.edges, better.edges, false) > nms_iou
        }) {
            kept.push(one);
        }
    }
    kept
}

/// The boxes in rows of a target or a prediction. Of true boxes, `score` is 1 for a crowd.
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

/// Of a crowd only the part that the first box covers counts.
pub(crate) fn iou(one: [f64; 4], other: [f64; 4], is_crowd: bool) -> f64 {
    let area =
        |[left, top, right, bottom]: [f64; 4]| (right - left).max(0.0) * (bottom - top).max(0.0);
    let both = area([
        one[0].max(other[0]),
        one[1].max(other[1]),
        one[2].min(other[2]),
        one[3].min(other[3]),
    ]);
    let either = if is_crowd {
        area(one)
    } else {
        area(one) + area(other) - both
    };
    if both > 0.0 { both / either } else { 0.0 }
}

pub(crate) struct Precision {
    pub(crate) classes: usize,
    pub(crate) nms_iou: f64,
}

pub(crate) fn measure(Subject { kind, classes, .. }: Subject<'_>) -> Option<Box<dyn Measure>> {
    let &FieldKind::Boxes { nms_iou, .. } = kind? else {
        return None;
    };
    Some(Box::new(Precision { classes, nms_iou }))
}

impl Measure for Precision {
    fn names(&self) -> &'static [&'static str] {
        &["map", "map50", "map75"]
    }

    /// The sums are the true boxes of each class.
    fn room(&self) -> (usize, usize) {
        (self.classes, KEPT * MOST_DETECTIONS)
    }

    fn add(&self, predicted: &[f32], target: &[f32], sums: &mut [i64], row: &mut [i64]) {
        if target[0] == MISSING {
            return;
        }
        let (crowds, objects): (Vec<_>, Vec<_>) =
            rows(target, self.classes).partition(|one| one.score > 0.0);
        objects.iter().for_each(|object| sums[object.class] += 1);
        let mut is_taken = vec![[false; THRESHOLDS]; objects.len()];
        let found = detections(predicted, self.classes, self.nms_iou);
        for (one, kept) in found.iter().zip(row.as_chunks_mut::<KEPT>().0) {
            let overlap = |other: &Detection| {
                if other.class == one.class {
                    iou(one.edges, other.edges, other.score > 0.0)
                } else {
                    0.0
                }
            };
            let (overlaps, crowd): (Vec<f64>, f64) = (
                objects.iter().map(overlap).collect(),
                crowds.iter().map(overlap).fold(0.0, f64::max),
            );
            let outcome = |step: usize| {
                // As NumPy's linspace rounds them.
                let least = 0.5 + step as f64 * ((0.95 - 0.5) / 9.0);
                let free = (0..objects.len())
                    .filter(|object| !is_taken[*object][step] && overlaps[*object] >= least);
                let Some(best) =
                    free.max_by(|one, other| overlaps[*one].total_cmp(&overlaps[*other]))
                else {
                    return if crowd >= least {
                        IN_CROWD << (2 * step)
                    } else {
                        0
                    };
                };
                is_taken[best][step] = true;
                RIGHT << (2 * step)
            };
            *kept = [
                one.class as i64 + 1,
                one.score.to_bits().into(),
                (0..THRESHOLDS).map(outcome).sum(),
            ];
        }
    }

    fn values(&self, sums: &[i64], rows: &[i64]) -> Vec<Vec<f64>> {
        let mut found = rows.as_chunks::<KEPT>().0.to_vec();
        // Bits of positive floats have their order.
        found.sort_by_key(|[class, score, _]| (*class, std::cmp::Reverse(*score)));
        let of_class = |(class, objects): (i64, &i64)| -> [f64; THRESHOLDS] {
            let own = &found[found.partition_point(|one| one[0] < class)
                ..found.partition_point(|one| one[0] <= class)];
            std::array::from_fn(|step| {
                average_precision(
                    own.iter()
                        .map(|one| one[2] >> (2 * step) & (RIGHT | IN_CROWD)),
                    *objects,
                )
            })
        };
        let classes: Vec<_> = (1..).zip(sums).map(of_class).collect();
        let over = |steps: std::ops::Range<usize>| {
            classes
                .iter()
                .map(|all| all[steps.clone()].iter().sum::<f64>() / steps.len() as f64)
                .collect()
        };
        vec![over(0..THRESHOLDS), over(0..1), over(5..6)]
    }
}

/// Of the detections of a class, the surest first.
fn average_precision(outcomes: impl Iterator<Item = i64>, objects: i64) -> f64 {
    if objects == 0 {
        return f64::NAN;
    }
    let counted = (1..).zip(outcomes.filter(|outcome| *outcome != IN_CROWD));
    let hits = (1..).zip(counted.filter(|(_, outcome)| *outcome == RIGHT));
    let mut curve: Vec<(f64, f64)> = hits
        .map(|(right, (all, _))| (ratio(right, objects), ratio(right, all)))
        .collect();
    for index in (1..curve.len()).rev() {
        curve[index - 1].1 = curve[index - 1].1.max(curve[index].1);
    }
    let precision = |step: u32| {
        let least = f64::from(step) * (1.0 / f64::from(RECALL_STEPS));
        curve
            .get(curve.partition_point(|(recall, _)| *recall < least))
            .map_or(0.0, |(_, precision)| *precision)
    };
    (0..=RECALL_STEPS).map(precision).sum::<f64>() / f64::from(RECALL_STEPS + 1)
}
