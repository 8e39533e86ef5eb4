//! Tests of computations that must keep their precision in 16-bit training, on a CPU and on the GPU
//! stand-in.

use convoy_common::spec::Freeze;
use convoy_gpu_stand_in::rerun_with_gpu;
use convoy_network::example;
use serde_json::{Value, json};

use super::*;
use crate::model::Pass;

#[test]
fn f16_attack_perturbs_images_with_tiny_gradients() {
    check_attack(DeviceType::Cpu);
}

#[test]
fn f16_attack_perturbs_images_with_tiny_gradients_on_a_gpu() {
    if !rerun_with_gpu() {
        check_attack(DeviceType::Gpu);
    }
}

fn check_attack(device_type: DeviceType) {
    let folder = tempfile::tempdir().unwrap();
    let (spec, splits) = data(folder.path());
    let mut trainer = Trainer::new(TrainerSpec {
        precision: Precision::F16,
        class_weights: vec![1e-6; 4],
        device_type,
        ..trainer_spec(small_cnn(), splits.train.shape(), sgd(LEARNING_RATE), SEED)
    })
    .unwrap();
    // Black and white are far from every pixel, so that nothing is clamped.
    trainer.train_adversarially(0.001, &[0.5], &[0.01]).unwrap();
    let batch = batches(&spec, &splits, &[ShardIndex(0)], 1)
        .next_batch()
        .unwrap();
    let pass = Pass::Training { seed: SEED };
    let mut perturbed_fraction = |divisor: f64| {
        let mut inputs = trainer.prepare_inputs(&batch, pass).unwrap();
        let before = inputs.images.copy();
        trainer
            .perturb_images(&batch, &mut inputs, pass, divisor)
            .unwrap();
        let perturbed = inputs.images.ne_tensor(&before);
        perturbed.mean(tch::Kind::Double).double_value(&[])
    };
    let (unscaled, scaled) = (perturbed_fraction(1.0), perturbed_fraction(40.0 / 65_536.0));
    assert!(unscaled < 0.5 && scaled > 0.9, "{unscaled} and {scaled}");
}

#[test]
fn regions_without_autocast_stay_in_f32_when_fused_and_split() {
    check_regions(DeviceType::Cpu);
}

#[test]
fn regions_without_autocast_stay_in_f32_when_fused_and_split_on_a_gpu() {
    if !rerun_with_gpu() {
        check_regions(DeviceType::Gpu);
    }
}

/// A graph over the tensors of [`example`] with two autocast regions. The first ends between a
/// BatchNorm and the ReLU that it would be fused with; the second spans the end of the backbone and
/// the last layer.
fn calls_with_regions(is_training: bool, autocast: [bool; 2]) -> Value {
    let at = |index: usize| json!({ "at": index });
    let number = |text: &str| json!({ "float": text });
    json!([
        ["autocast::enable", autocast[0]],
        [
            "aten::conv2d",
            at(0),
            at(1),
            null,
            [1, 1],
            [1, 1],
            [1, 1],
            1
        ],
        [
            "aten::batch_norm",
            at(11),
            at(2),
            at(3),
            at(4),
            at(5),
            is_training,
            number("0.1"),
            number("1e-05"),
            true
        ],
        ["autocast::enable", true],
        ["aten::relu", at(12)],
        ["autocast::enable", autocast[1]],
        ["aten::to.dtype", at(14), 6, false, false, null],
        ["aten::mean.dim", at(16), [2, 3], false, null],
        ["aten::linear", at(17), at(8), at(9)],
        ["autocast::enable", true],
    ])
}

fn check_regions(device_type: DeviceType) {
    let folder = tempfile::tempdir().unwrap();
    let (spec, splits) = data(folder.path());
    let batch = batches(&spec, &splits, &[ShardIndex(0)], 1)
        .next_batch()
        .unwrap();
    let scores = |precision, freeze, autocast| {
        let mut description = example::description([1, 12, 12], 4);
        for (name, is_training) in [("training", true), ("evaluation", false)] {
            description[name]["calls"] = calls_with_regions(is_training, autocast);
            description[name]["output"] = json!(18);
        }
        let path = folder.path().join("net.graph");
        example::write_with_description(&path, &description.to_string(), 1, 4).unwrap();
        let model = ModelSpec {
            freeze,
            ..ModelSpec::from_file(path, 4)
        };
        let mut trainer = Trainer::new(TrainerSpec {
            precision,
            device_type,
            ..trainer_spec(model, splits.train.shape(), sgd(LEARNING_RATE), SEED)
        })
        .unwrap();
        trainer.cache_features(batch.len()).unwrap();
        let pass = Pass::Training { seed: SEED };
        let inputs = trainer.prepare_inputs(&batch, pass).unwrap();
        trainer.forward(&batch, &inputs, pass).unwrap().outputs
    };
    for freeze in [Freeze::None, Freeze::Backbone] {
        let expected = scores(Precision::F32, freeze, [true, true]);
        for autocast in [[false, false], [false, true], [true, false]] {
            let actual = scores(Precision::Bf16, freeze, autocast);
            let error = (actual - &expected).abs().max().double_value(&[]);
            assert_eq!(
                error < 2e-6,
                autocast == [false, false],
                "{freeze:?}, {autocast:?}: {error}"
            );
        }
    }
}
