//! Gradients of a network, all of them at once: eight images learnt by heart.

use convoy_checkpoint::Dtype;
use convoy_common::ids::{EpochIndex, Generation, Phase, ShardIndex, StepIndex};
use convoy_common::spec::{Freeze, ModelName, ModelSpec, OptimizerName, OptimizerSpec, Stem};
use convoy_data::{Batch, BatchRequest, ImageShape, Layout, Split};
use tch::Kind;

use super::super::signed;
use super::noise;
use crate::tests::{build, trainer_of};
use crate::{BatchSource, HostTensor, ReduceTag, Trainer, TrainingError};

const IMAGES: usize = 8;
const CLASSES: u32 = 4;
const STEPS: u64 = 12;
const SHAPE: ImageShape = ImageShape {
    channels: 3,
    height: 16,
    width: 16,
};

/// The same batch again and again.
struct Same(Batch);

impl BatchSource for Same {
    fn next_batch(&mut self) -> Result<Batch, TrainingError> {
        Ok(self.0.clone())
    }

    fn recycle(&mut self, _: Batch) {}
}

fn batch() -> Batch {
    let noise = noise(&[signed(IMAGES * SHAPE.values())], Kind::Float);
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

/// First and last loss, and the digest of the whole state afterwards.
fn learn(name: ModelName) -> (f64, f64, [u8; 32]) {
    let spec = ModelSpec {
        stem: Stem::Cifar,
        ..ModelSpec::new(name, CLASSES)
    };
    let mut trainer = trainer_of(spec, SHAPE, 0.01);
    let (first, last) = train(&mut trainer);
    let state = trainer.snapshot().unwrap().state_sha256();
    (first, last, state)
}

/// First and last loss.
fn train(trainer: &mut Trainer) -> (f64, f64) {
    let mut source = Same(batch());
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
fn a_resnet_learns_eight_images_by_heart_and_always_the_same_way() {
    let (first, last, state) = learn(ModelName::Resnet18);
    assert!(last < 0.5 * first, "from {first} to {last}");
    assert_eq!(learn(ModelName::Resnet18).2, state);
}

#[test]
fn frozen_backbone_stays_as_it_was_while_the_last_layer_learns() {
    for name in [ModelName::SmallCnn, ModelName::Resnet18] {
        let spec = ModelSpec {
            freeze: Freeze::Backbone,
            ..ModelSpec::new(name, CLASSES)
        };
        let mut trainer = trainer_of(spec, SHAPE, 0.1);
        let before = trainer.snapshot().unwrap().tensors;
        let (first, last) = train(&mut trainer);
        assert!(last < first, "from {first} to {last}");
        let head = match name == ModelName::SmallCnn {
            true => "model.fc2.".to_owned(),
            false => "model.fc.".to_owned(),
        };
        let after = trainer.snapshot().unwrap().tensors;
        let values = |tensor: &&HostTensor| {
            // Counters of steps go on.
            tensor.name.starts_with("model.") && tensor.dtype == Dtype::F32
        };
        for (before, after) in before
            .iter()
            .filter(values)
            .zip(after.iter().filter(values))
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
fn backbone_learns_from_the_step_at_which_it_thaws() {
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
        trainer.thaw_at(StepIndex(2));
        let mut backbone = Vec::new();
        for step in 0..4 {
            let tag = ReduceTag {
                generation: Generation(1),
                step: StepIndex(step),
                phase: Phase::Train,
            };
            let mut source = Same(batch());
            trainer.step(tag, 1, IMAGES as u64, &mut source).unwrap();
            let tensors = trainer.snapshot().unwrap().tensors;
            let first = tensors.iter().find(|one| one.name == "model.conv1.weight");
            backbone.push(first.unwrap().bytes.clone());
        }
        let has_changed: Vec<bool> = backbone.windows(2).map(|pair| pair[0] != pair[1]).collect();
        assert_eq!(has_changed, [false, true, true], "{name:?}");
    }
}

#[test]
fn what_a_frozen_backbone_made_of_an_image_is_not_computed_again() {
    let spec = ModelSpec {
        freeze: Freeze::Backbone,
        ..ModelSpec::new(ModelName::Resnet18, CLASSES)
    };
    let loss_of_last = |images: &[Batch]| {
        let mut trainer = trainer_of(spec.clone(), SHAPE, 0.01);
        let losses = (0..).zip(images).map(|(step, batch)| {
            let tag = ReduceTag {
                generation: Generation(1),
                step: StepIndex(step),
                phase: Phase::Train,
            };
            let mut source = Same(batch.clone());
            trainer
                .step(tag, 1, IMAGES as u64, &mut source)
                .unwrap()
                .loss
        });
        losses.last().unwrap()
    };
    let named = Batch {
        samples: (0..IMAGES as u64).collect(),
        ..batch()
    };
    let black = Batch {
        images: vec![0.0; IMAGES * SHAPE.values()].as_slice().into(),
        ..named.clone()
    };
    let expected = loss_of_last(&[named.clone(), named.clone()]);
    let found = loss_of_last(&[named, black]);
    assert_eq!(found.to_bits(), expected.to_bits());
}
