//! Trains on one batch of eight images, to check a network's gradients end to end and the freezing
//! of its backbone.

use convoy_checkpoint::Dtype;
use convoy_common::ids::{EpochIndex, Generation, Phase, ShardIndex, StepIndex};
use convoy_common::spec::{Freeze, ModelName, ModelSpec, OptimizerName, OptimizerSpec, Stem};
use convoy_data::{Batch, BatchRequest, ImageShape, Layout, Split};
use convoy_step::reduce::ReduceTag;
use tch::Kind;

use super::super::to_i64;
use super::noise;
use crate::tests::{build, trainer_for_model};
use crate::{BatchSource, HostTensor, Trainer, TrainingError};

const IMAGES: usize = 8;
const CLASSES: u32 = 4;
const STEPS: u64 = 12;
const SHAPE: ImageShape = ImageShape {
    channels: 3,
    height: 16,
    width: 16,
};

struct RepeatedBatch(Batch);

impl BatchSource for RepeatedBatch {
    fn next_batch(&mut self) -> Result<Batch, TrainingError> {
        Ok(self.0.clone())
    }

    fn recycle(&mut self, _: Batch) {}
}

fn batch() -> Batch {
    let noise = noise(&[to_i64(IMAGES * SHAPE.values())], Kind::Float);
    Batch {
        request: BatchRequest {
            split: Split::Train,
            epoch: EpochIndex(0),
            step: StepIndex(0),
            shard: ShardIndex(0),
            positions: 0..IMAGES as u64,
        },
        images: Vec::<f32>::try_from(noise).unwrap().as_slice().into(),
        stored: None,
        pinned: None,
        layout: Layout::Nhwc,
        labels: (0..IMAGES as i64).map(|i| i % i64::from(CLASSES)).collect(),
        samples: Vec::new(),
        fields: Vec::new(),
        sample_hash_sum: 0,
        skipped: 0,
    }
}

/// Returns the first loss, the last loss and the digest of the final state.
fn overfit(name: ModelName) -> (f64, f64, [u8; 32]) {
    let spec = ModelSpec {
        stem: Stem::Cifar,
        ..ModelSpec::new(name, CLASSES)
    };
    let mut trainer = trainer_for_model(spec, SHAPE, 0.01);
    let (first, last) = train(&mut trainer);
    let state = trainer.snapshot().unwrap().state_sha256();
    (first, last, state)
}

/// Returns the first and the last loss.
fn train(trainer: &mut Trainer) -> (f64, f64) {
    let mut source = RepeatedBatch(batch());
    let mut losses = Vec::new();
    for step in 0..STEPS {
        let tag = ReduceTag {
            generation: Generation(1),
            step: StepIndex(step),
            phase: Phase::Train,
        };
        let report = trainer.step(tag, 1, IMAGES as u64, &mut source).unwrap();
        assert!(!report.skipped);
        losses.push(report.loss);
    }
    (losses[0], losses[losses.len() - 1])
}

#[test]
fn resnet_overfits_eight_images_deterministically() {
    let (first, last, state) = overfit(ModelName::Resnet18);
    assert!(last < 0.5 * first, "from {first} to {last}");
    assert_eq!(overfit(ModelName::Resnet18).2, state);
}

#[test]
fn frozen_backbone_stays_as_it_was_while_the_last_layer_learns() {
    for name in [ModelName::SmallCnn, ModelName::Resnet18] {
        let spec = ModelSpec {
            freeze: Freeze::Backbone,
            ..ModelSpec::new(name, CLASSES)
        };
        let mut trainer = trainer_for_model(spec, SHAPE, 0.1);
        let before = trainer.snapshot().unwrap().tensors;
        let (first, last) = train(&mut trainer);
        assert!(last < first, "from {first} to {last}");
        let head = match name == ModelName::SmallCnn {
            true => "model.fc2.".to_owned(),
            false => "model.fc.".to_owned(),
        };
        let after = trainer.snapshot().unwrap().tensors;
        let is_model_float = |tensor: &&HostTensor| {
            // Exclude the step counters, which always advance.
            tensor.name.starts_with("model.") && tensor.dtype == Dtype::F32
        };
        for (before, after) in before
            .iter()
            .filter(is_model_float)
            .zip(after.iter().filter(is_model_float))
        {
            let has_changed = before.bytes != after.bytes;
            assert_eq!(
                has_changed,
                before.name.starts_with(&head),
                "{}",
                before.name
            );
        }
    }
}

#[test]
fn backbone_learns_from_the_step_at_which_it_is_unfrozen() {
    let spec = ModelSpec {
        freeze: Freeze::Backbone,
        ..ModelSpec::new(ModelName::Resnet18, CLASSES)
    };
    for name in [
        OptimizerName::Sgd,
        OptimizerName::AdamW,
        OptimizerName::Lars,
    ] {
        let mut trainer = build(spec.clone(), SHAPE, OptimizerSpec::new(name, 0.01), 1);
        trainer.unfreeze_at(StepIndex(2));
        let mut backbone = Vec::new();
        for step in 0..4 {
            let tag = ReduceTag {
                generation: Generation(1),
                step: StepIndex(step),
                phase: Phase::Train,
            };
            let mut source = RepeatedBatch(batch());
            trainer.step(tag, 1, IMAGES as u64, &mut source).unwrap();
            let tensors = trainer.snapshot().unwrap().tensors;
            let first = tensors
                .iter()
                .find(|tensor| tensor.name == "model.conv1.weight");
            backbone.push(first.unwrap().bytes.clone());
        }
        let has_changed: Vec<bool> = backbone.windows(2).map(|pair| pair[0] != pair[1]).collect();
        assert_eq!(has_changed, [false, true, true], "{name:?}");
    }
}

#[test]
fn frozen_backbone_features_are_cached() {
    let spec = ModelSpec {
        freeze: Freeze::Backbone,
        ..ModelSpec::new(ModelName::Resnet18, CLASSES)
    };
    let last_loss = |images: &[Batch]| {
        let mut trainer = trainer_for_model(spec.clone(), SHAPE, 0.01);
        let losses = (0..).zip(images).map(|(step, batch)| {
            let tag = ReduceTag {
                generation: Generation(1),
                step: StepIndex(step),
                phase: Phase::Train,
            };
            let mut source = RepeatedBatch(batch.clone());
            trainer
                .step(tag, 1, IMAGES as u64, &mut source)
                .unwrap()
                .loss
        });
        losses.last().unwrap()
    };
    let indexed = Batch {
        samples: (0..IMAGES as u64).collect(),
        ..batch()
    };
    // The same sample indexes with other pixels: the loss is unchanged only if the cache is used.
    let black = Batch {
        images: vec![0.0; IMAGES * SHAPE.values()].as_slice().into(),
        ..indexed.clone()
    };
    let expected = last_loss(&[indexed.clone(), indexed.clone()]);
    let actual = last_loss(&[indexed, black]);
    assert_eq!(actual.to_bits(), expected.to_bits());
}
