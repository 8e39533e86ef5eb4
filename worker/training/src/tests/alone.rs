//! What replicas make of a micro-batch by themselves, and what becomes of a step about which two differ.

use std::sync::Arc;

use convoy_common::ids::{Rank, StepIndex};
use convoy_common::partition::owned_shards;
use convoy_common::spec::{Freeze, ModelSpec, Reproducibility};

use super::group::{Seat, Table};
use super::*;

const SHARD: usize = 10;

fn trainer_of(reproducibility: Reproducibility, model: ModelSpec, seed: u64) -> Trainer {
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
fn canary_is_the_same_whatever_the_weights_and_leaves_them_as_they_are() {
    for reproducibility in BOTH {
        for model in [small_cnn(), resnet18()] {
            let canaries = [SEED, SEED + 1].map(|seed| {
                let mut trainer = trainer_of(reproducibility, model.clone(), seed);
                let before = trainer.snapshot().unwrap();
                let canary = trainer.canary(SHARD).unwrap();
                assert_eq!(trainer.snapshot().unwrap(), before);
                assert_eq!(trainer.canary(SHARD).unwrap(), canary, "every time");
                assert_ne!(trainer.canary(SHARD + 1).unwrap(), canary);
                canary
            });
            assert_eq!(
                canaries[0], canaries[1],
                "{reproducibility:?} {:?}",
                model.name
            );
        }
    }
}

#[test]
fn canary_of_updates_depends_on_the_optimizer_alone_and_leaves_the_state_as_it_is() {
    let folder = tempfile::tempdir().unwrap();
    let (spec, splits) = data(folder.path());
    let owned = owned_shards(DATA_SHARDS, 1, Rank(0));
    let mut trainer = trainer_of(Reproducibility::Fast, small_cnn(), SEED);
    let canary = trainer.update_canary(SHARD).unwrap();
    let mut source = batches(&spec, &splits, &owned, 1);
    let stepped = trainer.step(tag(0), owned.len(), GLOBAL_BATCH, &mut source);
    stepped.unwrap();
    let before = trainer.snapshot().unwrap();
    assert_eq!(trainer.update_canary(SHARD + 1).unwrap(), canary);
    assert_eq!(trainer.snapshot().unwrap(), before);
    let shape = trainer.inputs.shape;
    let other = trainer_spec(small_cnn(), shape, sgd(2.0 * LEARNING_RATE), SEED);
    let other = Trainer::new(other).unwrap().update_canary(SHARD).unwrap();
    assert_ne!(other, canary);
}

#[test]
fn steps_after_a_canary_and_after_a_comparison_are_what_they_are_without() {
    let folder = tempfile::tempdir().unwrap();
    let (spec, splits) = data(folder.path());
    let owned = owned_shards(DATA_SHARDS, 1, Rank(0));
    for reproducibility in BOTH {
        let ends = [false, true].map(|compares| {
            let mut trainer = trainer_of(reproducibility, small_cnn(), SEED);
            let mut source = batches(&spec, &splits, &owned, 1);
            if compares {
                trainer.canary(SHARD).unwrap();
            }
            for step in 0..3 {
                if compares {
                    let mut others = batches(&spec, &splits, &owned, 1);
                    let batch = others.next_batch().unwrap();
                    let made = trainer
                        .shard_digest(tag(step), &batch, GLOBAL_BATCH)
                        .unwrap();
                    let again = trainer
                        .shard_digest(tag(step), &batch, GLOBAL_BATCH)
                        .unwrap();
                    assert_eq!(made, again);
                }
                let stepped = trainer.step(tag(step), owned.len(), GLOBAL_BATCH, &mut source);
                stepped.unwrap();
            }
            trainer.snapshot().unwrap()
        });
        assert_eq!(ends[0], ends[1], "{reproducibility:?}");
    }
}

#[test]
fn step_whose_comparison_does_not_add_up_changes_nothing_for_any_member() {
    let folder = tempfile::tempdir().unwrap();
    let (spec, splits) = data(folder.path());
    let table = Arc::new(Table::default());
    let member = |rank: u32| {
        let (table, spec, splits) = (Arc::clone(&table), spec.clone(), splits.clone());
        move || {
            let mut trainer = trainer_of(Reproducibility::Bitwise, small_cnn(), SEED);
            trainer.connect(Arc::new(Seat::new(&table, 2, trainer.reductions())));
            let owned = owned_shards(DATA_SHARDS, 2, Rank(rank));
            let mut source = batches(&spec, &splits, &owned, 1);
            let sign = |word: u64| if rank == 0 { word } else { word.wrapping_neg() };
            trainer.set_comparison(sign(77));
            trainer
                .step(tag(0), owned.len(), GLOBAL_BATCH, &mut source)
                .unwrap();
            // It holds for one step.
            trainer
                .step(tag(1), owned.len(), GLOBAL_BATCH, &mut source)
                .unwrap();
            let before = trainer.snapshot().unwrap();
            trainer.set_comparison(sign(77 + u64::from(rank)));
            let stepped = trainer.step(tag(2), owned.len(), GLOBAL_BATCH, &mut source);
            assert!(
                matches!(stepped, Err(TrainingError::Disputed { step: StepIndex(2) })),
                "{stepped:?}"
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
    let mut trainer = trainer_of(Reproducibility::Bitwise, model, SEED);
    trainer.thaw_at(StepIndex(2));
    let batch = batches(&spec, &splits, &owned, 1).next_batch().unwrap();
    let mut digest = |step| {
        let digest = trainer.shard_digest(tag(step), &batch, GLOBAL_BATCH);
        digest.unwrap()
    };
    // Measures the scales of gradients.
    digest(2);
    let thawed = digest(2);
    assert_ne!(digest(1), thawed);
    digest(2);
    assert_eq!(digest(2), thawed);
}
