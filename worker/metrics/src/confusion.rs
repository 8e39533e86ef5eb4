//! Confusion matrix counts for a single sample, used in reports.

use std::collections::BTreeMap;

use convoy_common::task::FieldKind;

use crate::detection::{iou, is_crowd_region, rows};
use crate::{Detection, LABEL_THRESHOLD, class_of, detections};

/// Detections with a lower score are ignored.
pub const MIN_SCORE: f32 = 0.3;
/// Minimum IoU for a detection to match an object.
const MIN_IOU: f64 = 0.5;

/// Counts keyed by `(true class, predicted class)`. `None` is the background or an absent label.
pub type Confusions = BTreeMap<(Option<usize>, Option<usize>), u64>;

/// Counts the sample's class, pixels, boxes or labels, depending on `kind`. `None` for a kind
/// without classes.
#[must_use]
pub fn confusions(
    kind: &FieldKind,
    predicted: &[f32],
    target: &[f32],
    classes: usize,
) -> Option<Confusions> {
    let mut cells = Confusions::new();
    let mut count = |truth, prediction| *cells.entry((truth, prediction)).or_default() += 1;
    let to_class = |value: &f32| class_of(*value, classes);
    match kind {
        FieldKind::Class => {
            // Ties go to the lower class index, as in the metrics.
            let best = (0..predicted.len())
                .rev()
                .max_by(|a, b| predicted[*a].total_cmp(&predicted[*b]));
            target
                .iter()
                .filter_map(to_class)
                .for_each(|truth| count(Some(truth), best));
        }
        FieldKind::Mask { .. } => {
            let labelled = target
                .iter()
                .map(to_class)
                .zip(predicted)
                .filter(|(truth, _)| truth.is_some());
            labelled.for_each(|(truth, prediction)| count(truth, to_class(prediction)));
        }
        FieldKind::Classes => {
            for (class, (truth, prediction)) in target.iter().zip(predicted).enumerate() {
                // A negative target is unknown. True negatives are not counted.
                let (is_present, is_predicted) = (*truth > 0.0, *prediction >= LABEL_THRESHOLD);
                if is_present || (*truth == 0.0 && is_predicted) {
                    count(is_present.then_some(class), is_predicted.then_some(class));
                }
            }
        }
        FieldKind::Boxes { nms_iou, .. } => match_boxes(
            &confident_detections(predicted, classes, *nms_iou),
            rows(target, classes).collect(),
            count,
        ),
        FieldKind::Instances { .. }
        | FieldKind::Text { .. }
        | FieldKind::Numbers { .. }
        | FieldKind::Image
        | FieldKind::View => return None,
    }
    Some(cells)
}

/// The [`detections`] with a score of at least [`MIN_SCORE`].
#[must_use]
pub fn confident_detections(predicted: &[f32], classes: usize, nms_iou: f64) -> Vec<Detection> {
    let mut boxes = detections(predicted, classes, nms_iou);
    boxes.retain(|detection| detection.score >= MIN_SCORE);
    boxes
}

/// Greedy matching in descending score order: each detection takes the unmatched object with the
/// highest IoU, preferring its own class.
fn match_boxes(
    boxes: &[Detection],
    truth: Vec<Detection>,
    mut count: impl FnMut(Option<usize>, Option<usize>),
) {
    // A crowd region is an area whose objects are not annotated one by one. An unmatched detection
    // inside one is ignored.
    let (crowds, mut unmatched): (Vec<_>, Vec<_>) = truth.into_iter().partition(is_crowd_region);
    for detection in boxes {
        // Whether the object has the detection's class, and their IoU. The flag of `iou` says
        // whether its second box is a crowd region.
        let match_key = |index: usize| {
            (
                unmatched[index].class == detection.class,
                iou(detection.edges, unmatched[index].edges, false),
            )
        };
        let overlapping = (0..unmatched.len()).filter(|index| match_key(*index).1 >= MIN_IOU);
        let best = overlapping.max_by(|a, b| {
            let ((a_same_class, a_iou), (b_same_class, b_iou)) = (match_key(*a), match_key(*b));
            a_same_class
                .cmp(&b_same_class)
                .then(a_iou.total_cmp(&b_iou))
        });
        let in_crowd = |crowd: &Detection| {
            crowd.class == detection.class && iou(detection.edges, crowd.edges, true) >= MIN_IOU
        };
        match best {
            Some(index) => count(
                Some(unmatched.swap_remove(index).class),
                Some(detection.class),
            ),
            None if crowds.iter().any(in_crowd) => {}
            None => count(None, Some(detection.class)),
        }
    }
    unmatched
        .iter()
        .for_each(|missed| count(Some(missed.class), None));
}

#[cfg(test)]
mod tests {
    use convoy_common::task::MISSING;

    use super::*;

    #[test]
    fn boxes_count_as_correct_confused_spurious_or_missed_and_crowds_are_ignored() {
        let object =
            |left: f32, class: f32, score: f32| [left, 0.0, left + 10.0, 10.0, class, score];
        let truth = [
            object(0.0, 0.0, 0.0),
            object(20.0, 0.0, 0.0),
            object(40.0, 1.0, 0.0),
            object(80.0, 1.0, 1.0),
            [MISSING; 6],
        ];
        let prediction = [
            object(1.0, 0.0, 0.9),
            object(20.0, 1.0, 0.8),
            object(40.0, 1.0, 0.1),
            object(60.0, 0.0, 0.7),
            object(80.0, 1.0, 0.9),
        ];
        let kind = FieldKind::Boxes {
            length: 5,
            nms_iou: 0.5,
        };
        let cells = [
            (Some(0), Some(0)),
            (Some(0), Some(1)),
            (None, Some(0)),
            (Some(1), None),
        ];
        let actual = confusions(&kind, prediction.as_flattened(), truth.as_flattened(), 2);
        assert_eq!(actual, Some(cells.map(|cell| (cell, 1)).into()));
    }

    #[test]
    fn unlabelled_pixels_and_unknown_labels_are_ignored() {
        let mask = confusions(
            &FieldKind::Mask { ignore: None },
            &[0.0, 1.0, 1.0],
            &[1.0, 1.0, MISSING],
            2,
        );
        assert_eq!(
            mask,
            Some([((Some(1), Some(0)), 1), ((Some(1), Some(1)), 1)].into())
        );
        let labels = confusions(
            &FieldKind::Classes,
            &[0.9, 0.1, 0.9, 0.1],
            &[0.0, 1.0, MISSING, 0.0],
            4,
        );
        assert_eq!(
            labels,
            Some([((None, Some(0)), 1), ((Some(1), None), 1)].into())
        );
    }
}
