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

fn gone(checkpoints: &[Checkpoint], evaluations: &[Evaluation], rule: Retention) -> Vec<u64> {
    steps(&superfluous(checkpoints, evaluations, rule, None))
}

#[test]
fn newest_are_kept() {
    let checkpoints: Vec<_> = [30, 10, 20, 40].map(checkpoint).into();
    assert_eq!(gone(&checkpoints, &[], rule(1)), [10, 20, 30]);
    assert_eq!(gone(&checkpoints, &[], rule(3)), [10]);
    assert_eq!(gone(&checkpoints, &[], rule(9)), [0; 0]);
    assert_eq!(gone(&checkpoints, &[], rule(0)), [10, 20, 30], "never none");
    assert_eq!(gone(&[], &[], rule(1)), [0; 0]);
}

#[test]
fn first_of_every_other_epoch_is_kept() {
    let checkpoints: Vec<_> = [5, 10, 15, 20, 25, 30, 43, 47, 60].map(checkpoint).into();
    let every = Retention {
        every_epochs: Some(2),
        ..rule(1)
    };
    // None of epoch 0 counts; that of the end of epoch 4, step 40, was left out, so that 43 is its first.
    assert_eq!(gone(&checkpoints, &[], every), [5, 10, 15, 25, 30, 47]);
}

#[test]
fn best_on_the_test_split_are_kept() {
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
        gone(&checkpoints, &evaluations, keep(1)),
        [10, 20, 40],
        "of equally good ones the newer"
    );
    assert_eq!(gone(&checkpoints, &evaluations, keep(2)), [10, 40]);
    for (kept, best) in [(&checkpoints[3..], 30), (&checkpoints[..2], 20)] {
        assert_eq!(best_step(kept, &evaluations), Some(StepIndex(best)));
    }
    assert_eq!(gone(&checkpoints, &[], keep(2)), [10, 20, 30, 40]);
}

#[test]
fn what_may_still_be_needed_is_kept_whatever_the_rule() {
    let mut checkpoints: Vec<_> = [10, 20, 30, 40, 50].map(checkpoint).into();
    checkpoints[1].key.last = true;
    // Committed, but its manifest is yet to be written: the job would restore from step 40.
    checkpoints[4].manifest_written = false;
    let gone = superfluous(&checkpoints, &[], rule(1), Some(StepIndex(10)));
    assert_eq!(steps(&gone), [30]);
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
    let gone = superfluous(&checkpoints, &evaluations, best, None);
    assert_eq!(steps(&gone), [20]);
}

#[test]
fn rule_is_that_of_the_spec() {
    let spec = CheckpointSpec {
        folder: "/c".into(),
        every_epochs: 1,
        every_steps: None,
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
        let evaluations = evaluations.filter(|found| found.step.0.is_multiple_of(EPOCH_STEPS)).collect();
        let newest = steps.keys().max().copied();
        let checkpoints = steps.iter().map(|(step, (written, last, _))| {
            let mut made = checkpoint(*step);
            made.manifest_written = *written;
            made.key.last = *last && Some(*step) == newest;
            made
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
    fn job_can_always_go_on_and_what_stays_is_stable(
        (checkpoints, evaluations) in any_checkpoints(),
        rule in any_rule(),
        in_use in prop::option::of(1u64..200),
    ) {
        let in_use = in_use.map(StepIndex);
        let gone: BTreeSet<_> = superfluous(&checkpoints, &evaluations, rule, in_use)
            .into_iter()
            .map(|key| key.step)
            .collect();
        let (left, removed): (Vec<_>, Vec<_>) = checkpoints
            .iter()
            .cloned()
            .partition(|found| !gone.contains(&found.key.step));
        prop_assert_eq!(removed.len(), gone.len());
        for found in &removed {
            prop_assert!(found.manifest_written && !found.key.last);
            prop_assert!(Some(found.key.step) != in_use);
        }
        let complete = |of: &[Checkpoint]| -> Vec<StepIndex> {
            of.iter().filter(|found| found.manifest_written).map(|found| found.key.step).collect()
        };
        let (before, after) = (complete(&checkpoints), complete(&left));
        let wanted = (rule.last.max(1) as usize).min(before.len());
        prop_assert!(after.ends_with(&before[before.len() - wanted..]), "the newest stay");
        prop_assert!(superfluous(&left, &evaluations, rule, in_use).is_empty(), "once is enough");
        let more = Retention { last: rule.last + 1, ..rule };
        let fewer_gone = superfluous(&checkpoints, &evaluations, more, in_use);
        prop_assert!(fewer_gone.iter().all(|key| gone.contains(&key.step)));
    }
}
