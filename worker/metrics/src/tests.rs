use convoy_common::task::{EMBEDDING, MISSING};
use serde_json::{Value, json};

use super::*;

/// Splits the `(prediction, target)` samples between two workers, merges their results, and
/// compares them with `expected`.
#[track_caller]
fn check<P: AsRef<[f32]>, T: AsRef<[f32]>>(
    name: &str,
    mut target: Value,
    classes: u32,
    samples: &[(P, T)],
    expected: &[f64],
) {
    target["name"] = json!("target");
    let task = json!({"targets": [target], "predictions": [{"name": name, "values": samples[0].0.as_ref().len()}]});
    let task = Task {
        classes,
        ..serde_json::from_value(task).unwrap()
    };
    let mut accumulators = [MetricAccumulator::new(&task), MetricAccumulator::new(&task)];
    for (index, (predicted, target)) in samples.iter().enumerate() {
        accumulators[index % 2].add(
            &[index as u64],
            predicted.as_ref(),
            &[target.as_ref().to_vec()],
        );
    }
    let mut sums = Vec::new();
    for accumulator in &mut accumulators {
        let add = |local: Vec<i64>| {
            sums.resize(local.len(), 0);
            sums.iter_mut()
                .zip(local)
                .for_each(|(sum, local)| *sum += local);
            Ok::<_, ()>(sums.clone())
        };
        accumulator.all_reduce(samples.len(), add).unwrap();
    }
    let actual = accumulators[1].results();
    assert_eq!(actual.len(), expected.len());
    assert!(
        actual
            .iter()
            .zip(expected)
            .all(|(actual, expected)| (actual.value.unwrap() - expected).abs() < 1e-12),
        "{actual:?}"
    );
}

/// Returns `(predicted, target)` boxes with crowds, tied scores, duplicates, wrong classes, and a
/// class without objects.
fn random_boxes(state: &mut u64) -> (Vec<f32>, Vec<f32>) {
    let mut below = |bound: u64| {
        *state = *state * 48_271 % 2_147_483_647;
        (*state % bound) as f32
    };
    let row =
        |[x, y, width, height]: [f32; 4], class, score| [x, y, x + width, y + height, class, score];
    let (mut predicted, mut truth) = (Vec::new(), Vec::new());
    for _ in 0..8 {
        let (xywh, class, kind) = (
            [below(40), below(40), 8.0 + below(20), 8.0 + below(20)],
            below(3),
            below(8),
        );
        truth.extend(row(
            xywh,
            if kind > 1.0 { class } else { MISSING },
            f32::from(kind == 2.0),
        ));
        for _ in 0..2 {
            predicted.extend(row(
                xywh.map(|side| side + below(5) - 2.0),
                class + f32::from(below(6) == 0.0),
                1.0 + below(50),
            ));
        }
    }
    (predicted, truth)
}

#[test]
fn mean_average_precision_matches_the_coco_tool() {
    let mut state = 1;
    let mut samples: Vec<_> = (0..60).map(|_| random_boxes(&mut state)).collect();
    samples.push((samples[0].0.clone(), vec![MISSING; 48]));
    // Computed by testdata/coco.py.
    let expected = [0.2498457941456763, 0.5671202349003668, 0.17838130608909694];
    check(
        "target",
        json!({"kind": "boxes", "length": 8, "nms_iou": 1.0}),
        4,
        &samples,
        &expected,
    );
}

#[test]
fn nms_keeps_the_highest_scoring_box_of_each_class() {
    let rows = [
        [0.0, 0.0, 9.0, 9.0, 0.0, 0.5],
        [0.0, 0.0, 8.0, 9.0, 0.0, 0.9],
        [0.0, 0.0, 9.0, 9.0, 1.0, 0.1],
        [f32::NAN; 6],
    ];
    let kept = detections(rows.as_flattened(), 2, 0.5);
    assert_eq!(
        Vec::from_iter(kept.iter().map(|detection| detection.score)),
        [0.9, 0.1]
    );
}

#[test]
fn missing_labels_are_neither_right_nor_wrong() {
    let scores = [6.0, 5.0, 4.0, 3.0, 2.0, 1.0];
    let samples = [0.0, 0.0, 4.0, 5.0, MISSING].map(|class| (scores, [class]));
    check(
        "target",
        json!({"kind": "class"}),
        6,
        &samples,
        &[0.5, 0.75, 2.0 / 9.0],
    );
    let samples = [([0.9, 0.9], [1.0, MISSING]), ([0.9, 0.6], [0.0, 1.0])];
    check(
        "target",
        json!({"kind": "classes"}),
        2,
        &samples,
        &[5.0 / 6.0, 0.8],
    );
    let samples = [([1.0, 9.0], [1.5, f32::NAN]), ([0.0, 0.0], [2.0, -0.5])];
    check(
        "target",
        json!({"kind": "numbers", "length": 2}),
        1,
        &samples,
        &[1.0],
    );
}

#[test]
fn iou_skips_ignored_pixels_and_absent_classes() {
    let samples = [
        ([0.0, 0.0, 1.0], [0.0, 1.0, 1.0]),
        ([1.0, 2.0, 2.0], [1.0, MISSING, MISSING]),
    ];
    check(
        "target",
        json!({"kind": "mask"}),
        3,
        &samples,
        &[(0.5 + 2.0 / 3.0) / 2.0, 0.75],
    );
}

#[test]
fn instances_match_regardless_of_their_ids() {
    let samples = [([7.0, 7.0, 7.0, 0.0, 0.0], [1.0, 1.0, 1.0, 1.0, 2.0])];
    check(
        "target",
        json!({"kind": "instances"}),
        1,
        &samples,
        &[0.75 / 1.5],
    );
}

#[test]
fn character_error_rate_counts_edits_and_leaves_blanks_out() {
    let samples = [
        ([1.0, 0.0, 0.0, 2.0], [1.0, 2.0, 0.0]),
        ([2.0, 1.0, 0.0, 0.0], [1.0, 2.0, 1.0]),
    ];
    check(
        "target",
        json!({"kind": "text", "length": 3, "alphabet": "aä"}),
        1,
        &samples,
        &[0.2],
    );
}

#[test]
fn recall_searches_the_samples_of_all_workers_and_excludes_the_query() {
    let samples = [
        ([1.0, 0.0], [0.0]),
        ([9.0, 1.0], [0.0]),
        ([1.0, 0.5], [1.0]),
        ([0.0, 1.0], [1.0]),
        ([-1.0, 0.0], [2.0]),
    ];
    check(
        EMBEDDING,
        json!({"kind": "class"}),
        3,
        &samples,
        &[0.75, 1.0, 1.0],
    );
}
