//! End-to-end tests of the built-in detection, segmentation and multi-label tasks, from
//! `convoy new` to predictions, without Python.

use std::path::Path;

use convoy_common::spec::TaskName;
use harness::{TestBench, convoy};
use serde_json::{Value, json};

/// `[train, test]` counts: the smallest dataset that `convoy new` accepts, with few training
/// images.
const MIN_IMAGES: [u32; 2] = [16, 24];

fn train_and_compare_after_kill(task: TaskName) -> (TestBench, Value) {
    let bench = TestBench::new();
    let spec = bench.built_in_spec(task, MIN_IMAGES, 2);
    let summary = bench.assert_bit_identical_after_kill(|workers| bench.run(&spec, workers, &[]));
    (bench, summary)
}

/// The output of `convoy COMMAND CHECKPOINT ARGUMENTS`, or its error.
fn run_on_checkpoint(bench: &TestBench, command: &str, arguments: &str) -> Result<Value, String> {
    let checkpoint = bench.summary()["checkpoint"].as_str().unwrap().to_owned();
    let mut program = convoy();
    program
        .args([command, &checkpoint])
        .args(arguments.split(' '));
    let output = program.current_dir(bench.folder.path()).output().unwrap();
    serde_json::from_slice(&output.stdout).map_err(|_| String::from_utf8(output.stderr).unwrap())
}

/// The metric at the network's input size, and at the images' original size.
fn evaluate_metric(bench: &TestBench, name: &str) -> [f64; 2] {
    let evaluation = run_on_checkpoint(bench, "evaluate", "--data shapes -o json").unwrap();
    let metrics = evaluation["metrics"].as_array().unwrap();
    [name.to_owned(), format!("original.{name}")].map(|name| {
        let metric = metrics.iter().find(|metric| metric["name"] == name);
        metric.map_or(f64::NAN, |metric| metric["value"].as_f64().unwrap())
    })
}

fn dimensions(folder: &Path, name: &str) -> (u32, u32) {
    image::image_dimensions(folder.join(name)).unwrap()
}

#[test]
#[ignore = "half a minute"]
fn long_detector_is_bit_identical_after_a_kill_and_writes_coco_in_original_coordinates() {
    let (bench, _) = train_and_compare_after_kill(TaskName::Detection);
    let portrait_image = "shapes/test/images/3.png";
    let arguments = format!("{portrait_image} --min-score 0 --draw drawn -o coco");
    let coco = run_on_checkpoint(&bench, "predict", &arguments).unwrap();
    let image = json!({"id": 1, "file_name": portrait_image, "width": 48, "height": 64});
    assert_eq!(coco["images"], json!([image]));
    assert_eq!(coco["categories"][1], json!({"id": 2, "name": "red"}));
    let boxes = coco["annotations"].as_array().unwrap();
    assert!(!boxes.is_empty());
    for annotation in boxes {
        let [left, top, width, height]: [f64; 4] =
            serde_json::from_value(annotation["bbox"].clone()).unwrap();
        assert!(
            left >= 0.0 && left + width < 48.1 && top >= 0.0 && top + height < 64.1,
            "{annotation}"
        );
    }
    assert_eq!(
        dimensions(bench.folder.path(), "drawn/3.objects.png"),
        (48, 64)
    );
    let error = run_on_checkpoint(
        &bench,
        "predict",
        &format!("{portrait_image} --masks masks"),
    )
    .unwrap_err();
    assert!(error.contains("predicts no masks"), "{error}");
}

#[test]
fn unet_is_bit_identical_after_a_kill_and_writes_masks_at_original_size() {
    let (bench, summary) = train_and_compare_after_kill(TaskName::Segmentation);
    let [at_input_size, at_original_size] = evaluate_metric(&bench, "miou");
    assert!((at_input_size - summary["metrics"]["miou"].as_f64().unwrap()).abs() < 0.01);
    assert!(
        (0.0..=1.0).contains(&at_original_size),
        "{at_original_size}"
    );
    run_on_checkpoint(
        &bench,
        "predict",
        "shapes/test/images/3.png --masks masks --draw masks -o json",
    )
    .unwrap();
    for name in ["masks/3.mask-ids.png", "masks/3.mask.png"] {
        assert_eq!(dimensions(bench.folder.path(), name), (48, 64));
    }
}

#[test]
#[ignore = "some minutes"]
fn long_built_in_networks_learn_from_random_weights() {
    for (task, metric, epochs) in [
        (TaskName::Detection, "map50", 10),
        (TaskName::Segmentation, "miou", 8),
        (TaskName::MultiLabel, "f1", 8),
    ] {
        let bench = TestBench::new();
        let spec = bench.built_in_spec(task, [128, 24], epochs);
        let outcome = bench.run(&spec, 2, &[]).wait_long();
        assert_eq!(outcome.code, Some(0), "{}", outcome.text);
        let [at_input_size, at_original_size] = evaluate_metric(&bench, metric);
        assert!(at_input_size > 0.85, "{task}: {}", outcome.text);
        assert!(
            at_original_size > 0.85 || !task.is_dense(),
            "{task}: {at_original_size}"
        );
    }
}
