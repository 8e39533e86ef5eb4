//! Tests of snapshot, restore and handover with every optimizer, and of weight averaging.

use convoy_torch::Elements;

use super::*;
use crate::{HostTensor, RestoreError};

fn optimizers() -> Vec<OptimizerSpec> {
    let sgd = OptimizerSpec {
        momentum: 0.9,
        weight_decay: 5e-4,
        ..OptimizerSpec::new(OptimizerName::Sgd, 0.05)
    };
    let adamw = OptimizerSpec {
        weight_decay: 0.05,
        decay_norm_and_bias: false,
        clip_norm: Some(0.5),
        ..OptimizerSpec::new(OptimizerName::AdamW, 1e-3)
    };
    let lars = OptimizerSpec {
        momentum: 0.9,
        weight_decay: 1e-4,
        decay_norm_and_bias: false,
        trust_coefficient: Some(0.01),
        ..OptimizerSpec::new(OptimizerName::Lars, 1.0)
    };
    let averaged = OptimizerSpec {
        ema_decay: Some(0.9),
        ..adamw.clone()
    };
    vec![sgd, adamw, lars, averaged]
}

fn run_steps(trainer: &mut Trainer, steps: std::ops::Range<u64>, source: &mut Pipeline) {
    for step in steps {
        let report = trainer
            .step(tag(step), DATA_SHARDS as usize, GLOBAL_BATCH, source)
            .unwrap();
        assert!(!report.skipped);
    }
}

#[test]
fn restored_trainer_continues_bit_for_bit() {
    let folder = tempfile::tempdir().unwrap();
    let (spec, splits) = data(folder.path());
    let owned = owned_shards(DATA_SHARDS, 1, Rank(0));
    for optimizer in optimizers() {
        let mut reference = trainer_with(&splits, optimizer.clone(), SEED);
        let mut source = batches(&spec, &splits, &owned, 2);
        run_steps(&mut reference, 0..3, &mut source);
        let saved = reference.snapshot().unwrap();
        let mut restored = trainer_with(&splits, optimizer.clone(), SEED + 1);
        assert_ne!(restored.snapshot().unwrap(), saved);
        restored.restore(&saved).unwrap();
        assert_eq!(restored.snapshot().unwrap(), saved, "{optimizer:?}");

        run_steps(&mut reference, 3..6, &mut source);
        let mut source = batches(&spec, &splits, &owned, 2);
        for _ in 0..3 * DATA_SHARDS {
            let batch = source.next_batch().unwrap();
            BatchSource::recycle(&mut source, batch);
        }
        run_steps(&mut restored, 3..6, &mut source);
        let (expected, actual) = (reference.snapshot().unwrap(), restored.snapshot().unwrap());
        assert_eq!(
            expected.state_sha256(),
            actual.state_sha256(),
            "{optimizer:?}"
        );
        assert_eq!(
            reference.state_digest(),
            restored.state_digest(),
            "{optimizer:?}"
        );
        assert_ne!(expected.weights_sha256(), saved.weights_sha256());
    }
}

fn tensor<'s>(snapshot: &'s Snapshot, name: &str) -> &'s HostTensor {
    snapshot.tensors.iter().find(|t| t.name == name).unwrap()
}

#[test]
fn snapshot_of_another_job_is_rejected_and_changes_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let (_, splits) = data(folder.path());
    let mut trainer = trainer(&splits);
    let before = trainer.snapshot().unwrap();
    let mut restore_error = |change: fn(&mut Vec<HostTensor>)| {
        let mut snapshot = trainer_with(&splits, optimizers()[0].clone(), SEED + 1)
            .snapshot()
            .unwrap();
        change(&mut snapshot.tensors);
        let TrainingError::Restore(error) = trainer.restore(&snapshot).unwrap_err() else {
            panic!("another error than a refusal");
        };
        assert_eq!(trainer.snapshot().unwrap(), before);
        error
    };
    let name = || "optimizer.momentum.fc2.bias".to_owned();
    assert_eq!(
        restore_error(|tensors| tensors.retain(|t| t.name != "optimizer.momentum.fc2.bias")),
        RestoreError::Missing { name: name() }
    );
    assert_eq!(
        restore_error(|tensors| tensors.push(tensors[0].clone())),
        RestoreError::Duplicate {
            name: "model.conv1.weight".to_owned()
        }
    );
    assert_eq!(
        restore_error(|tensors| {
            let mut extra = tensors[0].clone();
            extra.name = "optimizer.exp_avg.conv1.weight".to_owned();
            tensors.push(extra);
        }),
        RestoreError::Unknown {
            name: "optimizer.exp_avg.conv1.weight".to_owned()
        }
    );
    assert_eq!(
        restore_error(|tensors| {
            let bias = tensors.iter_mut().find(|t| t.name == "model.fc2.bias");
            bias.unwrap().shape = vec![2, 2];
        })
        .to_string(),
        "model.fc2.bias in the saved state is F32 [2, 2] in 16 bytes, but this job expects F32 [4] in 16 bytes"
    );
    assert_eq!(
        restore_error(|tensors| {
            let updates = tensors.iter_mut().find(|t| t.name == "state.updates");
            updates.unwrap().bytes = 9u64.to_le_bytes().to_vec();
        }),
        RestoreError::CounterMismatch {
            name: "model.bn1.num_batches_tracked".to_owned(),
            found: 0,
            updates: 9
        }
    );
}

#[test]
fn evaluation_and_export_use_the_averaged_weights() {
    let folder = tempfile::tempdir().unwrap();
    let (spec, splits) = data(folder.path());
    let owned = owned_shards(DATA_SHARDS, 1, Rank(0));
    let sgd = OptimizerSpec::new(OptimizerName::Sgd, 0.05);
    let averaged = OptimizerSpec {
        ema_decay: Some(0.9),
        ..sgd.clone()
    };
    let train = |optimizer: &OptimizerSpec| {
        let mut trainer = trainer_with(&splits, optimizer.clone(), SEED);
        run_steps(&mut trainer, 0..2, &mut batches(&spec, &splits, &owned, 1));
        trainer
    };
    let (plain, mut with_average) = (train(&sgd), train(&averaged));
    let (trained, average) = (plain.snapshot().unwrap(), with_average.snapshot().unwrap());
    for name in ["conv1.weight", "bn1.running_var"] {
        assert_eq!(
            tensor(&average, &format!("trained.{name}")).bytes,
            tensor(&trained, &format!("model.{name}")).bytes,
            "the average changes nothing of training"
        );
    }
    assert_ne!(average.weights_sha256(), trained.weights_sha256());

    // A trainer without averaging gives the same evaluation when loaded with the averaged weights.
    let mut without_average = trainer_with(&splits, sgd, SEED);
    let mut weights = average.clone();
    weights.tensors.retain(|t| !t.name.starts_with("trained."));
    without_average.restore(&weights).unwrap();
    let evaluate = |trainer: &mut Trainer| {
        let transform = Transform::evaluation(splits.test.shape(), &spec.mean, &spec.std);
        let requests: Vec<_> =
            evaluation_requests(u64::from(TEST_SAMPLES), DATA_SHARDS, &owned, 16).collect();
        let count = requests.len();
        let mut source = Pipeline::start(
            Arc::clone(&splits.test),
            transform.unwrap().with_layout(Layout::Nhwc),
            SampleOrdering::Sequential,
            requests.into_iter(),
            1,
            4,
        )
        .unwrap();
        let tag = ReduceTag {
            phase: Phase::Evaluate,
            ..tag(2)
        };
        trainer.evaluate(tag, count, &mut source).unwrap()
    };
    let counts = evaluate(&mut with_average);
    assert_eq!(counts, evaluate(&mut without_average));
    assert_eq!(
        with_average.snapshot().unwrap(),
        average,
        "evaluation leaves everything where it was"
    );
}

#[test]
fn the_average_follows_its_formula() {
    let folder = tempfile::tempdir().unwrap();
    let (spec, splits) = data(folder.path());
    let owned = owned_shards(DATA_SHARDS, 1, Rank(0));
    let averaged = OptimizerSpec {
        ema_decay: Some(0.15),
        ..OptimizerSpec::new(OptimizerName::Sgd, 0.05)
    };
    let mut trainer = trainer_with(&splits, averaged, SEED);
    let mut source = batches(&spec, &splits, &owned, 1);
    let values = |trainer: &Trainer, prefix: &str| -> Vec<f32> {
        let snapshot = trainer.snapshot().unwrap();
        let bytes = &tensor(&snapshot, &format!("{prefix}.fc2.weight")).bytes;
        bytes
            .as_chunks()
            .0
            .iter()
            .map(|b| f32::from_le_bytes(*b))
            .collect()
    };
    let mut expected = values(&trainer, "model");
    // (1 + n) / (10 + n) is 0.1, 2/11, 3/12, ..., so the decay of 0.15 applies from the second
    // update on.
    for (step, decay) in [0.1, 0.15, 0.15].into_iter().enumerate() {
        run_steps(&mut trainer, step as u64..step as u64 + 1, &mut source);
        for (average, value) in expected.iter_mut().zip(values(&trainer, "trained")) {
            *average = (f64::from(*average) * decay + f64::from(value) * (1.0 - decay)) as f32;
        }
        for (actual, expected) in values(&trainer, "model").iter().zip(&expected) {
            assert!((actual - expected).abs() < 1e-6, "{actual} {expected}");
        }
    }
}

/// Copies one trainer's state to another, as a collective would.
fn hand_over(from: &Trainer, receiver: &mut Trainer) {
    let regions = from
        .state_regions()
        .into_iter()
        .zip(receiver.state_regions());
    for (from, to) in regions {
        let lent = [&from, &to];
        lent.iter().for_each(|region| region.lend());
        from.with_elements(|from| {
            to.with_elements(|to| match (from, to) {
                (Elements::F32(from), Elements::F32(to)) => to.copy_from_slice(from),
                other => panic!("{other:?}"),
            });
        });
        lent.iter().for_each(|region| region.take_back());
    }
    receiver.adopt_state(from.state_counts()).unwrap();
}

#[test]
fn trainer_continues_like_the_sender_after_a_handover() {
    let folder = tempfile::tempdir().unwrap();
    let (spec, splits) = data(folder.path());
    let owned = owned_shards(DATA_SHARDS, 1, Rank(0));
    for optimizer in optimizers() {
        let mut reference = trainer_with(&splits, optimizer.clone(), SEED);
        let mut source = batches(&spec, &splits, &owned, 2);
        run_steps(&mut reference, 0..3, &mut source);
        let mut joiner = trainer_with(&splits, optimizer.clone(), SEED + 1);
        let fresh = joiner.snapshot().unwrap();
        let backup = joiner.back_up_state();
        hand_over(&reference, &mut joiner);
        assert_eq!(joiner.snapshot().unwrap(), reference.snapshot().unwrap());
        joiner.restore_backup(&backup).unwrap();
        assert_eq!(joiner.snapshot().unwrap(), fresh, "undone");
        hand_over(&reference, &mut joiner);

        run_steps(&mut reference, 3..6, &mut source);
        let mut source = batches(&spec, &splits, &owned, 2);
        for _ in 0..3 * DATA_SHARDS {
            let batch = source.next_batch().unwrap();
            BatchSource::recycle(&mut source, batch);
        }
        run_steps(&mut joiner, 3..6, &mut source);
        assert_eq!(
            joiner.snapshot().unwrap(),
            reference.snapshot().unwrap(),
            "{optimizer:?}"
        );
    }
}
