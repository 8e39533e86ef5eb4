use convoy_common::ids::{Attempt, Generation};
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};
use serde_json::json;

use super::*;
use crate::records::{Digest, EvaluationCounts};

const EPOCH_STEPS: u64 = 10;

fn checkpoint(step: u64) -> Checkpoint {
    Checkpoint {
        key: CheckpointKey {
            generation: Generation(1),
            attempt: Attempt {
                term: 1,
                counter: 1,
            },
            step: StepIndex(step),
            epoch: EpochIndex((step / EPOCH_STEPS) as u32),
            folder: format!("/c/digits-1/step-{step:08}"),
            last: false,
        },
        slices: Vec::new(),
        weights_sha256: Digest(vec![0; 32]),
        manifest_written: true,
        holders: Vec::new(),
    }
}

fn evaluation(step: u64, correct: u64) -> Evaluation {
    let evaluation = json!({ "step": step, "samples": 1_000, "correct": correct, "loss": 1.0 });
    serde_json::from_value(evaluation).unwrap()
}

fn rule(last: u32) -> Retention {
    Retention {
        last,
        every_epochs: None,
        best: None,
    }
}

fn steps(keys: &[&CheckpointKey]) -> Vec<u64> {
    keys.iter().map(|key| key.step.0).collect()
}

fn expired_steps(
    checkpoints: &[Checkpoint],
    evaluations: &[Evaluation],
    rule: Retention,
) -> Vec<u64> {
    steps(&expired_checkpoints(checkpoints, evaluations, rule, None))
}

#[test]
fn newest_checkpoints_are_retained() {
    let checkpoints: Vec<_> = [30, 10, 20, 40].map(checkpoint).into();
    assert_eq!(expired_steps(&checkpoints, &[], rule(1)), [10, 20, 30]);
    assert_eq!(expired_steps(&checkpoints, &[], rule(3)), [10]);
    assert_eq!(expired_steps(&checkpoints, &[], rule(9)), [0; 0]);
    assert_eq!(
        expired_steps(&checkpoints, &[], rule(0)),
        [10, 20, 30],
        "never none"
    );
    assert_eq!(expired_steps(&[], &[], rule(1)), [0; 0]);
}

#[test]
fn first_checkpoint_of_every_second_epoch_is_retained() {
    let checkpoints: Vec<_> = [5, 10, 15, 20, 25, 30, 43, 47, 60].map(checkpoint).into();
    let every = Retention {
        every_epochs: Some(2),
        ..rule(1)
    };
    // Epoch 0 does not count. Step 40, the end of epoch 4, has no checkpoint, so 43 is retained.
    assert_eq!(
        expired_steps(&checkpoints, &[], every),
        [5, 10, 15, 25, 30, 47]
    );
}

#[test]
fn best_checkpoints_on_the_test_split_are_retained() {
    let checkpoints: Vec<_> = [10, 20, 30, 40, 45].map(checkpoint).into();
    let evaluations = [
        evaluation(10, 800),
        evaluation(20, 900),
        evaluation(30, 900),
        evaluation(40, 850),
    ];
    let keep = |best| Retention {
        best: Some(best),
        ..rule(1)
    };
    assert_eq!(
        expired_steps(&checkpoints, &evaluations, keep(1)),
        [10, 20, 40],
        "of equally good ones the newer"
    );
    assert_eq!(expired_steps(&checkpoints, &evaluations, keep(2)), [10, 40]);
    for (retained, best) in [(&checkpoints[3..], 30), (&checkpoints[..2], 20)] {
        assert_eq!(best_step(retained, &evaluations), Some(StepIndex(best)));
    }
    assert_eq!(expired_steps(&checkpoints, &[], keep(2)), [10, 20, 30, 40]);
}

#[test]
fn final_incomplete_and_in_use_checkpoints_are_always_retained() {
    let mut checkpoints: Vec<_> = [10, 20, 30, 40, 50].map(checkpoint).into();
    checkpoints[1].key.last = true;
    // Committed, but its manifest is yet to be written: the job would restore from step 40.
    checkpoints[4].manifest_written = false;
    let expired = expired_checkpoints(&checkpoints, &[], rule(1), Some(StepIndex(10)));
    assert_eq!(steps(&expired), [30]);
}

#[test]
fn validation_split_decides_which_checkpoints_are_the_best() {
    let checkpoints = [10, 20, 30].map(checkpoint);
    let evaluated = |step, correct, validated| Evaluation {
        validation: Some(EvaluationCounts {
            samples: 50,
            correct: validated,
            loss: 0.5,
        }),
        ..evaluation(step, correct)
    };
    let evaluations = [
        evaluated(10, 1, 9),
        evaluated(20, 9, 1),
        evaluated(30, 5, 5),
    ];
    let best = Retention {
        best: Some(1),
        ..rule(1)
    };
    let expired = expired_checkpoints(&checkpoints, &evaluations, best, None);
    assert_eq!(steps(&expired), [20]);
}

#[test]
fn retention_is_read_from_the_spec() {
    let spec = CheckpointSpec {
        folder: "/c".into(),
        bucket: None,
        every_epochs: 1,
        every_steps: None,
        every_minutes: None,
        keep_last: 4,
        keep_every: Some(10),
        keep_best: Some(2),
    };
    let expected = Retention {
        last: 4,
        every_epochs: Some(10),
        best: Some(2),
    };
    assert_eq!(Retention::from(&spec), expected);
}

prop_compose! {
    fn any_checkpoints()(
        steps in prop::collection::btree_map(1u64..200, (any::<bool>(), any::<bool>(), 0u64..50), 0..25),
    ) -> (Vec<Checkpoint>, Vec<Evaluation>) {
        let evaluations = steps.iter().map(|(step, (_, _, correct))| evaluation(*step, *correct));
        let evaluations = evaluations.filter(|entry| entry.step.0.is_multiple_of(EPOCH_STEPS)).collect();
        let newest = steps.keys().max().copied();
        let checkpoints = steps.iter().map(|(step, (written, last, _))| {
            let mut generated = checkpoint(*step);
            generated.manifest_written = *written;
            generated.key.last = *last && Some(*step) == newest;
            generated
        });
        (checkpoints.collect(), evaluations)
    }
}

prop_compose! {
    fn any_rule()(
        last in 0u32..6,
        every_epochs in prop::option::of(1u32..5),
        best in prop::option::of(1u32..4),
    ) -> Retention {
        Retention { last, every_epochs, best }
    }
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), ..Config::default() })]

    #[test]
    fn retention_keeps_the_job_restorable_and_is_idempotent(
        (checkpoints, evaluations) in any_checkpoints(),
        rule in any_rule(),
        in_use in prop::option::of(1u64..200),
    ) {
        let in_use = in_use.map(StepIndex);
        let expired: BTreeSet<_> = expired_checkpoints(&checkpoints, &evaluations, rule, in_use)
            .into_iter()
            .map(|key| key.step)
            .collect();
        let (retained, removed): (Vec<_>, Vec<_>) = checkpoints
            .iter()
            .cloned()
            .partition(|entry| !expired.contains(&entry.key.step));
        prop_assert_eq!(removed.len(), expired.len());
        for entry in &removed {
            prop_assert!(entry.manifest_written && !entry.key.last);
            prop_assert!(Some(entry.key.step) != in_use);
        }
        let complete = |list: &[Checkpoint]| -> Vec<StepIndex> {
            list.iter().filter(|entry| entry.manifest_written).map(|entry| entry.key.step).collect()
        };
        let (before, after) = (complete(&checkpoints), complete(&retained));
        let wanted = (rule.last.max(1) as usize).min(before.len());
        prop_assert!(after.ends_with(&before[before.len() - wanted..]), "the newest stay");
        prop_assert!(expired_checkpoints(&retained, &evaluations, rule, in_use).is_empty(), "once is enough");
        let more = Retention { last: rule.last + 1, ..rule };
        let fewer_expired = expired_checkpoints(&checkpoints, &evaluations, more, in_use);
        prop_assert!(fewer_expired.iter().all(|key| expired.contains(&key.step)));
    }
}

#[test]
fn epoch_of_a_trainer_loop_that_measured_nothing_is_not_the_best() {
    let checkpoints = [10, 20].map(checkpoint);
    let unmeasured = Evaluation {
        samples: 0,
        ..evaluation(20, 0)
    };
    let evaluations = [evaluation(10, 0), unmeasured];
    assert_eq!(best_step(&checkpoints, &evaluations), Some(StepIndex(10)));
}
