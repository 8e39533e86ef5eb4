//! Tests of canary and shard digests, and of steps in which two members' results disagree.

use std::sync::Arc;

use convoy_common::ids::{Rank, StepIndex};
use convoy_common::partition::owned_shards;
use convoy_common::spec::{Freeze, ModelSpec, Reproducibility};

use super::group::{ThreadGroup, ThreadReducer};
use super::*;

const SHARD_SAMPLES: usize = 10;

fn trainer_in_mode(reproducibility: Reproducibility, model: ModelSpec, seed: u64) -> Trainer {
    let shape = ImageShape {
        channels: 1,
        height: 12,
        width: 12,
    };
    Trainer::new(TrainerSpec {
        reproducibility,
        ..trainer_spec(model, shape, sgd(LEARNING_RATE), seed)
    })
    .unwrap()
}

#[test]
fn canary_is_independent_of_the_weights_and_leaves_them_unchanged() {
    check_canary_ignores_weights(&small_cnn());
}

#[test]
#[ignore = "a quarter of a minute"]
fn long_canary_of_a_resnet_is_independent_of_the_weights_and_leaves_them_unchanged() {
    check_canary_ignores_weights(&resnet18());
}

fn check_canary_ignores_weights(model: &ModelSpec) {
    for reproducibility in BOTH_MODES {
        let canaries = [SEED, SEED + 1].map(|seed| {
            let mut trainer = trainer_in_mode(reproducibility, model.clone(), seed);
            let before = trainer.snapshot().unwrap();
            let canary = trainer.canary(SHARD_SAMPLES).unwrap();
            assert_eq!(trainer.snapshot().unwrap(), before);
            assert_eq!(trainer.canary(SHARD_SAMPLES).unwrap(), canary, "every time");
            assert_ne!(trainer.canary(SHARD_SAMPLES + 1).unwrap(), canary);
            canary
        });
        assert_eq!(canaries[0], canaries[1], "{reproducibility:?}");
    }
}

#[test]
fn optimizer_canary_depends_only_on_the_optimizer_and_leaves_the_state_unchanged() {
    let folder = tempfile::tempdir().unwrap();
    let (spec, splits) = data(folder.path());
    let owned = owned_shards(DATA_SHARDS, 1, Rank(0));
    let mut trainer = trainer_in_mode(Reproducibility::Fast, small_cnn(), SEED);
    let canary = trainer.optimizer_canary(SHARD_SAMPLES).unwrap();
    let mut source = batches(&spec, &splits, &owned, 1);
    let result = trainer.step(tag(0), owned.len(), GLOBAL_BATCH, &mut source);
    result.unwrap();
    let before = trainer.snapshot().unwrap();
    assert_eq!(trainer.optimizer_canary(SHARD_SAMPLES + 1).unwrap(), canary);
    assert_eq!(trainer.snapshot().unwrap(), before);
    let shape = trainer.inputs.shape;
    let other = trainer_spec(small_cnn(), shape, sgd(2.0 * LEARNING_RATE), SEED);
    let other = Trainer::new(other)
        .unwrap()
        .optimizer_canary(SHARD_SAMPLES)
        .unwrap();
    assert_ne!(other, canary);
}

#[test]
fn canary_and_shard_digest_do_not_affect_later_steps() {
    let folder = tempfile::tempdir().unwrap();
    let (spec, splits) = data(folder.path());
    let owned = owned_shards(DATA_SHARDS, 1, Rank(0));
    for reproducibility in BOTH_MODES {
        let final_states = [false, true].map(|compares| {
            let mut trainer = trainer_in_mode(reproducibility, small_cnn(), SEED);
            let mut source = batches(&spec, &splits, &owned, 1);
            if compares {
                trainer.canary(SHARD_SAMPLES).unwrap();
            }
            for step in 0..3 {
                if compares {
                    let mut extra_source = batches(&spec, &splits, &owned, 1);
                    let batch = extra_source.next_batch().unwrap();
                    let first = trainer
                        .shard_digest(tag(step), &batch, GLOBAL_BATCH)
                        .unwrap();
                    let second = trainer
                        .shard_digest(tag(step), &batch, GLOBAL_BATCH)
                        .unwrap();
                    assert_eq!(first, second);
                }
                let result = trainer.step(tag(step), owned.len(), GLOBAL_BATCH, &mut source);
                result.unwrap();
            }
            trainer.snapshot().unwrap()
        });
        assert_eq!(final_states[0], final_states[1], "{reproducibility:?}");
    }
}

#[test]
fn failed_comparison_aborts_the_step_on_every_member() {
    let folder = tempfile::tempdir().unwrap();
    let (spec, splits) = data(folder.path());
    let group = Arc::new(ThreadGroup::default());
    let member = |rank: u32| {
        let (group, spec, splits) = (Arc::clone(&group), spec.clone(), splits.clone());
        move || {
            let mut trainer = trainer_in_mode(Reproducibility::Bitwise, small_cnn(), SEED);
            trainer.connect(Arc::new(ThreadReducer::new(
                &group,
                2,
                trainer.reductions(),
            )));
            let owned = owned_shards(DATA_SHARDS, 2, Rank(rank));
            let mut source = batches(&spec, &splits, &owned, 1);
            let sign = |word: u64| if rank == 0 { word } else { word.wrapping_neg() };
            trainer.set_comparison(sign(77));
            trainer
                .step(tag(0), owned.len(), GLOBAL_BATCH, &mut source)
                .unwrap();
            // A comparison applies to one step only.
            trainer
                .step(tag(1), owned.len(), GLOBAL_BATCH, &mut source)
                .unwrap();
            let before = trainer.snapshot().unwrap();
            trainer.set_comparison(sign(77 + u64::from(rank)));
            let result = trainer.step(tag(2), owned.len(), GLOBAL_BATCH, &mut source);
            assert!(
                matches!(
                    result,
                    Err(TrainingError::Step(
                        convoy_step::runs::StepError::ResultMismatch { step: StepIndex(2) }
                    ))
                ),
                "{result:?}"
            );
            assert_eq!(trainer.snapshot().unwrap(), before);
        }
    };
    let threads = [0, 1].map(|rank| std::thread::spawn(member(rank)));
    threads
        .into_iter()
        .for_each(|thread| thread.join().unwrap());
}

#[test]
fn digest_of_a_shard_does_not_depend_on_what_was_computed_before() {
    let folder = tempfile::tempdir().unwrap();
    let (spec, splits) = data(folder.path());
    let owned = owned_shards(DATA_SHARDS, 1, Rank(0));
    let model = ModelSpec {
        freeze: Freeze::Backbone,
        ..small_cnn()
    };
    let mut trainer = trainer_in_mode(Reproducibility::Bitwise, model, SEED);
    trainer.unfreeze_at(StepIndex(2));
    let batch = batches(&spec, &splits, &owned, 1).next_batch().unwrap();
    let mut digest = |step| {
        let digest = trainer.shard_digest(tag(step), &batch, GLOBAL_BATCH);
        digest.unwrap()
    };
    // Measures the scales of gradients.
    digest(2);
    let unfrozen = digest(2);
    assert_ne!(digest(1), unfrozen);
    digest(2);
    assert_eq!(digest(2), unfrozen);
}
