//! The losses and predictions of the built-in detector, U-Net and multi-label classifier.

use std::f64::consts::LN_2;

use convoy_common::spec::{Freeze, TaskName};
use convoy_common::task::MISSING;

use super::*;

/// Detector locations for 32x32 images: one at stride 32, 2x2 at stride 16 and 4x4 at stride 8.
const LOCATIONS: i64 = 21;
const NO_BOX: [f32; 6] = [0.0, 0.0, 0.0, 0.0, MISSING, 0.0];

fn spec(task: TaskName) -> ModelSpec {
    ModelSpec {
        task,
        input_shape: Some([3, 32, 32]),
        ..ModelSpec::new(ModelName::Resnet18, 2)
    }
}

/// The loss, and its gradient with respect to the outputs.
fn loss(model: &Model, outputs: &Tensor, target: Tensor) -> (f64, Tensor) {
    let outputs = outputs.detach().set_requires_grad(true);
    let loss = model.loss(&outputs, &[target]).unwrap().unwrap();
    loss.backward();
    (loss.double_value(&[]), outputs.grad())
}

fn rows(rows: [[f32; 6]; 2]) -> Tensor {
    Tensor::from_slice(rows.as_flattened()).view([1, 2, 6])
}

fn is_zero(tensor: &Tensor) -> bool {
    tensor.abs().max().double_value(&[]) == 0.0
}

#[test]
fn detector_loss_fits_large_and_tiny_boxes_and_ignores_unlabelled_regions() {
    let model = build(&spec(TaskName::Detection), RGB_SHAPE, 1).unwrap();
    let start = Tensor::zeros([1, 6, LOCATIONS], (Kind::Float, Device::Cpu));
    // The second box is too small to contain a location.
    let objects = [
        [2.0, 3.0, 22.0, 30.0, 1.0, 0.0],
        [24.5, 1.0, 27.5, 7.0, 0.0, 0.0],
    ];
    let mut outputs = start.copy();
    for step in 0..300 {
        let gradient = loss(&model, &outputs, rows(objects)).1;
        outputs -= gradient.sign() * (0.1 * (1.0 - f64::from(step) / 300.0));
    }
    let predicted = Vec::<f32>::try_from(model.predictions(&outputs).unwrap()).unwrap();
    let detections = convoy_metrics::detections(&predicted, 2, 0.6);
    assert!(
        detections[1].score > 0.5 && detections.get(2).is_none_or(|third| third.score < 0.1),
        "{detections:?}"
    );
    for (actual, object) in detections.iter().zip(objects) {
        let mut edges = actual.edges.iter().zip(object);
        assert!(
            edges.all(|(actual, expected)| (actual - f64::from(expected)).abs() < 1.0),
            "{detections:?}"
        );
        assert_eq!(actual.class, object[4] as usize);
    }

    // 42 scores of 0.5, each with the weight 0.5 squared.
    let (background, _) = loss(&model, &start, rows([NO_BOX; 2]));
    assert!(
        (background - 42.0 * LN_2 / 4.0).abs() < 1e-4,
        "{background}"
    );
    for unknown in [
        [[MISSING; 6]; 2],
        [[0.0, 0.0, 32.0, 32.0, 1.0, 1.0], NO_BOX],
    ] {
        let (value, gradient) = loss(&model, &start, rows(unknown));
        assert!(value == 0.0 && is_zero(&gradient), "{unknown:?}: {value}");
    }
}

#[test]
fn unet_minimises_cross_entropy_and_dice_of_the_labelled_pixels() {
    let model = build(&spec(TaskName::Segmentation), RGB_SHAPE, 1).unwrap();
    let logits = Tensor::zeros([2, 2, 32, 32], (Kind::Float, Device::Cpu));
    let mask = Tensor::full([2, 32, 32], -100, (Kind::Int64, Device::Cpu));
    let (value, gradient) = loss(&model, &logits, mask.copy());
    assert!(value == 0.0 && is_zero(&gradient), "{value}");

    let _ = mask.get(0).fill_(1);
    let (value, gradient) = loss(&model, &logits, mask.copy());
    let dice = (2.0 * 512.0 + 1.0) / (512.0 + 1_024.0 + 1.0);
    assert!(
        (value - 2.0 * (LN_2 + 2.0 * (1.0 - dice))).abs() < 1e-4,
        "{value}"
    );
    assert!(is_zero(&gradient.get(1)));
    let predicted = model.predictions(&(logits - gradient)).unwrap();
    assert_eq!(predicted.sum(Kind::Float).double_value(&[]), 1_024.0);
}

#[test]
fn multi_label_loss_ignores_missing_labels() {
    let model = build(&spec(TaskName::MultiLabel), RGB_SHAPE, 1).unwrap();
    let logits = Tensor::zeros([2, 2], (Kind::Float, Device::Cpu));
    let (value, gradient) = loss(
        &model,
        &logits,
        Tensor::from_slice2(&[[1.0, 0.0], [MISSING, 1.0]]),
    );
    assert!((value - 1.5 * LN_2).abs() < 1e-6, "{value}");
    assert_eq!(
        gradient,
        Tensor::from_slice2(&[[-0.25_f32, 0.25], [0.0, -0.25]])
    );
}

#[test]
fn frozen_first_stage_is_unchanged_and_layers_after_the_resnet_are_the_head() {
    let spec = ModelSpec {
        freeze: Freeze::FirstStage,
        ..spec(TaskName::Segmentation)
    };
    let model = build(&spec, RGB_SHAPE, 1).unwrap();
    let is_first = |name: &str| {
        ["conv1.", "bn1.", "layer1."]
            .iter()
            .any(|start| name.starts_with(start))
    };
    for NamedTensor { name, is_head, .. } in &model.registry.parameters {
        assert!(
            !is_first(name) && *is_head != name.starts_with("layer"),
            "{name}"
        );
    }
    let buffers = &model.registry.buffers;
    let before = Vec::from_iter(buffers.iter().map(|buffer| buffer.tensor.copy()));
    let images = noise(&[2, 3, 32, 32], Kind::Float);
    let outputs = model
        .forward(&images, &[], Pass::Training { seed: 0 })
        .unwrap();
    assert_eq!(outputs.size(), [2, 2, 32, 32]);
    for (NamedTensor { name, tensor, .. }, before) in buffers.iter().zip(before) {
        assert_eq!(*tensor == before, is_first(name), "{name}");
    }
}

#[test]
fn frozen_batch_norm_trains_its_weights_using_running_statistics() {
    let spec = ModelSpec {
        freeze_batch_norm: true,
        ..spec(TaskName::MultiLabel)
    };
    let model = build(&spec, RGB_SHAPE, 1).unwrap();
    let images = noise(&[2, 3, 32, 32], Kind::Float);
    let passes = [
        Pass::Evaluation,
        Pass::Training { seed: 0 },
        Pass::Evaluation,
    ];
    let [before, trained, after] = passes.map(|pass| model.forward(&images, &[], pass).unwrap());
    assert!(before == trained && before == after);
    trained.sum(Kind::Float).backward();
    for NamedTensor { name, tensor, .. } in &model.registry.parameters {
        assert!(tensor.grad().abs().max().double_value(&[]) > 0.0, "{name}");
    }
}
