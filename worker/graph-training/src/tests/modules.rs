//! Checks that each module in `testdata/modules.py` either trains as in PyTorch, or is rejected by
//! the exporter with the offending line.

use convoy_common::task::FieldKind;
use convoy_network::{NetworkFile, TensorRole};
use tch::{Device, Kind, Tensor};
use tempfile::TempDir;

use super::python::{export, has_torch};
use super::*;
use crate::model::Pass;

const MODULES: &str = include_str!("../../testdata/modules.py");
const STEPS: u64 = 4;
const SHAPE: ImageShape = ImageShape {
    channels: 1,
    height: 12,
    width: 12,
};

fn export_class(folder: &TempDir, name: &str, classes: u32) -> Result<NetworkFile, String> {
    let text = format!("{MODULES}\ndef model(classes): return {name}(classes)\n");
    let classes = format!("--classes={classes}");
    export(
        folder.path(),
        &text,
        &[&classes, "--size=12", "--channels=1"],
    )
}

fn export_model(name: &str, classes: u32) -> (TempDir, ModelSpec) {
    let folder = tempfile::tempdir().unwrap();
    export_class(&folder, name, classes).unwrap();
    let model = ModelSpec::from_file(folder.path().join("net.graph"), classes);
    (folder, model)
}

/// Trains for a few steps of 4 data shards, and checks that one member and three reach the same
/// state.
fn train_and_compare(model: &ModelSpec) -> (Snapshot, Vec<StepReport>) {
    let spec = |shape| TrainerSpec {
        loss: crate::LossFunction::CrossEntropy {
            label_smoothing: 0.0,
        },
        ..trainer_spec(model.clone(), shape, sgd(LEARNING_RATE), SEED)
    };
    let [one, three] = [1, 3].map(|members| train(spec, members, STEPS).remove(0));
    assert!(one.0 == three.0, "the members change the result");
    one
}

fn floats(state: &Snapshot, name: &str) -> Vec<f32> {
    let tensor = state
        .tensors
        .iter()
        .find(|entry| entry.name == name)
        .unwrap();
    bytemuck::pod_collect_to_vec(&tensor.bytes)
}

#[test]
fn modules_that_would_train_differently_are_rejected_with_their_line() {
    if !has_torch() {
        return;
    }
    let (folder, mut rejected, mut failures) = (tempfile::tempdir().unwrap(), 0, Vec::new());
    for class in MODULES.split("\nclass ").skip(1) {
        let name = class.split('(').next().unwrap();
        let docstring = class.split("\"\"\"").nth(1).unwrap();
        let Some(reason) = docstring.strip_prefix("Refused: ") else {
            continue;
        };
        let line = class.lines().find(|line| line.ends_with("# here"));
        let error = export_class(&folder, name, 4).err().unwrap_or_default();
        if !error.contains(reason) || !error.contains(line.unwrap_or_default().trim()) {
            failures.push(format!("{name}: {error}"));
        }
        rejected += 1;
    }
    assert!(
        rejected > 0 && failures.is_empty(),
        "{}",
        failures.join("\n")
    );
}

#[test]
fn mean_loss_and_auxiliary_outputs_train_like_a_summed_loss() {
    if !has_torch() {
        return;
    }
    let (_folder, model) = export_model("SumLoss", 4);
    let (expected, expected_reports) = train_and_compare(&model);
    for name in ["MeanLoss", "Auxiliary"] {
        let (folder, model) = export_model(name, 4);
        let (actual, reports) = train_and_compare(&model);
        let [actual, expected] =
            [&actual, &expected].map(|value| floats(value, "model.conv.weight"));
        let is_close = |(value, other): (&f32, &f32)| (value - other).abs() < 1e-6;
        assert!(actual.iter().zip(&expected).all(is_close), "{name}");
        for (actual, expected) in reports.iter().zip(&expected_reports) {
            assert_eq!(actual.correct, expected.correct, "{name}");
        }
        if name == "MeanLoss" {
            let mut trainer = Trainer::new(TrainerSpec {
                loss: crate::LossFunction::CrossEntropy {
                    label_smoothing: 0.0,
                },
                ..trainer_spec(model, SHAPE, sgd(LEARNING_RATE), SEED)
            })
            .unwrap();
            let counts = evaluate(&mut trainer, &data(folder.path()), 13);
            let accuracy = counts.correct as f64 / counts.samples as f64;
            assert!((counts.metrics[0] - accuracy).abs() < 1e-6, "{counts:?}");
        }
    }
}

#[test]
fn counter_and_teacher_advance_once_per_step_for_any_group_size() {
    if !has_torch() {
        return;
    }
    let (_folder, model) = export_model("CounterAndTeacher", 4);
    let (state, _) = train_and_compare(&model);
    assert_eq!(floats(&state, "model.ticks"), [STEPS as f32]);
    let spec = |shape| trainer_spec(model.clone(), shape, sgd(LEARNING_RATE), SEED);
    let [before, after] = [STEPS - 1, STEPS].map(|steps| train(spec, 1, steps).remove(0).0);
    let [teacher, student] = ["model.teacher.weight", "model.head.weight"];
    assert_ne!(floats(&before, teacher), floats(&after, teacher));
    let pairs = floats(&before, teacher)
        .into_iter()
        .zip(floats(&before, student));
    for ((old, student_weight), new) in pairs.zip(floats(&after, teacher)) {
        assert!((old.midpoint(student_weight) - new).abs() < 1e-7);
    }
}

#[test]
fn parameters_without_a_gradient_are_not_exported_as_trainable() {
    if has_torch() {
        let file = export_class(&tempfile::tempdir().unwrap(), "FrozenByNoGrad", 4).unwrap();
        let trained = file
            .network
            .state
            .iter()
            .filter(|entry| entry.role == TensorRole::Parameter);
        let names = Vec::from_iter(trained.map(|entry| entry.name.as_str()));
        assert_eq!(names, ["head.weight", "head.bias"]);
    }
}

#[test]
fn state_and_hooks_that_change_no_result_are_accepted() {
    if has_torch() {
        let (_folder, model) = export_model("Harmless", 4);
        train_and_compare(&model);
    }
}

#[test]
fn single_logit_is_a_binary_classifier_even_for_one_image() {
    if !has_torch() {
        return;
    }
    let (_folder, model) = export_model("OneLogit", 2);
    let model = crate::model::build(&model, SHAPE, 0).unwrap();
    let image = Tensor::ones([1, 1, 12, 12], (Kind::Float, Device::Cpu));
    let scores = model.forward(&image, &[], Pass::Evaluation).unwrap();
    assert_eq!(scores.size(), [1, 2]);
    for label in [0_i64, 1] {
        let labels = [Tensor::from_slice(&[label])];
        let actual = model.loss(&scores, &labels).unwrap().unwrap();
        let expected = crate::loss::evaluation_loss(&scores, &labels[0]).unwrap();
        assert!(
            actual.allclose(&expected, 1e-5, 0.0, false),
            "{actual} {expected}"
        );
    }
}

#[test]
fn module_with_scores_for_each_pixel_is_a_segmenter() {
    if has_torch() {
        let file = export_class(&tempfile::tempdir().unwrap(), "Segmenter", 3).unwrap();
        let task = file.network.task.unwrap();
        assert_eq!(task.targets[0].kind, FieldKind::Mask { ignore: Some(255) });
        assert_eq!(task.predictions[0].values, 12 * 12);
    }
}

#[test]
fn network_of_16_channels_has_a_mean_and_deviation_for_each() {
    if has_torch() {
        let text = "from torch import nn\nmodel = nn.Sequential(nn.Conv2d(16, 3, 4), nn.Flatten())";
        let folder = tempfile::tempdir().unwrap();
        let file = export(folder.path(), text, &["--size=4", "--channels=16"]).unwrap();
        let preprocessing = file.network.preparation;
        assert_eq!(
            (preprocessing.mean.len(), preprocessing.std.len()),
            (16, 16)
        );
    }
}

#[test]
fn older_file_that_squeezes_its_batch_predicts_one_image() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("net.graph");
    let mut description = convoy_network::example::description([1, 12, 12], 4);
    description["evaluation"]["calls"][6] = serde_json::json!(["aten::squeeze", {"at": 15}]);
    convoy_network::example::write_with_description(&path, &description.to_string(), 1, 4).unwrap();
    let model = crate::model::build(&ModelSpec::from_file(path, 4), SHAPE, 0).unwrap();
    let [one, two] = [1, 2].map(|images| {
        let images = Tensor::ones([images, 1, 12, 12], (Kind::Float, Device::Cpu));
        model.predict(&images, &[], None).unwrap().rows
    });
    assert_eq!(one, two[..4]);
}
