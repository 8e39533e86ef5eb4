//! What was taken for what in one sample, for reports.

use std::collections::BTreeMap;

use convoy_common::task::FieldKind;

use crate::detection::{iou, rows};
use crate::{Detection, THRESHOLD, class_of, detections};

/// Boxes with a lower score count as not found.
pub const MIN_SCORE: f32 = 0.3;
/// A box with less overlap is that of another object.
const MIN_IOU: f64 = 0.5;

/// Counts by true and predicted class. None stands for the background, or for a class that is absent.
pub type Confusions = BTreeMap<(Option<usize>, Option<usize>), u64>;

/// Of samples, pixels, boxes or labels. None for a kind without classes.
#[must_use]
pub fn confusions(
    kind: &FieldKind,
    predicted: &[f32],
    target: &[f32],
    classes: usize,
) -> Option<Confusions> {
    let mut cells = Confusions::new();
    let mut count = |truth, said| *cells.entry((truth, said)).or_default() += 1;
    let known = |value: &f32| class_of(*value, classes);
    match kind {
        FieldKind::Class => {
            // The first of equal scores, as everywhere.
            let best = (0..predicted.len())
                .rev()
                .max_by(|one, other| predicted[*one].total_cmp(&predicted[*other]));
            target
                .iter()
                .filter_map(known)
                .for_each(|truth| count(Some(truth), best));
        }
        FieldKind::Mask { .. } => {
            let labelled = target
                .iter()
                .map(known)
                .zip(predicted)
                .filter(|(truth, _)| truth.is_some());
            labelled.for_each(|(truth, said)| count(truth, known(said)));
        }
        FieldKind::Classes => {
            for (class, (truth, said)) in target.iter().zip(predicted).enumerate() {
                if *truth > 0.0 || *truth == 0.0 && *said >= THRESHOLD {
                    count(
                        (*truth > 0.0).then_some(class),
                        (*said >= THRESHOLD).then_some(class),
                    );
                }
            }
        }
        FieldKind::Boxes { nms_iou, .. } => pair(
            &sure_detections(predicted, classes, *nms_iou),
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

/// The [`detections`] from [`MIN_SCORE`] on.
#[must_use]
pub fn sure_detections(predicted: &[f32], classes: usize, nms_iou: f64) -> Vec<Detection> {
    let mut found = detections(predicted, classes, nms_iou);
    found.retain(|one| one.score >= MIN_SCORE);
    found
}

/// The surest box first takes the free object that it overlaps most, one of its own class before any other.
fn pair(
    found: &[Detection],
    truth: Vec<Detection>,
    mut count: impl FnMut(Option<usize>, Option<usize>),
) {
    let (crowds, mut free): (Vec<_>, Vec<_>) =
        truth.into_iter().partition(|object| object.score > 0.0);
    for one in found {
        let fit = |index: usize| {
            (
                free[index].class == one.class,
                iou(one.edges, free[index].edges, false),
            )
        };
        let near = (0..free.len()).filter(|index| fit(*index).1 >= MIN_IOU);
        let best = near.max_by(|a, b| {
            fit(*a)
                .0
                .cmp(&fit(*b).0)
                .then(fit(*a).1.total_cmp(&fit(*b).1))
        });
        let in_crowd = |crowd: &Detection| {
            crowd.class == one.class && iou(one.edges, crowd.edges, true) >= MIN_IOU
        };
        match best {
            Some(index) => count(Some(free.swap_remove(index).class), Some(one.class)),
            None if crowds.iter().any(in_crowd) => {}
            None => count(None, Some(one.class)),
        }
    }
    free.iter()
        .for_each(|missed| count(Some(missed.class), None));
}

#[cfg(test)]
mod tests {
    use convoy_common::task::MISSING;

    use super::*;

    #[test]
    fn boxes_are_right_confused_invented_or_missed_and_crowds_count_nowhere() {
        let object = |left: f32, class: f32, last: f32| [left, 0.0, left + 10.0, 10.0, class, last];
        let truth = [
            object(0.0, 0.0, 0.0),
            object(20.0, 0.0, 0.0),
            object(40.0, 1.0, 0.0),
            object(80.0, 1.0, 1.0),
            [MISSING; 6],
        ];
        let said = [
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
        let found = confusions(&kind, said.as_flattened(), truth.as_flattened(), 2);
        assert_eq!(found, Some(cells.map(|cell| (cell, 1)).into()));
    }

    #[test]
    fn unlabelled_pixels_and_unknown_labels_count_nowhere() {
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
