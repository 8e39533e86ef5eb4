//! From boxes, masks or several labels to predictions, with `convoy new` and no Python.

use std::path::Path;

use convoy_common::spec::TaskName;
use harness::{Bench, convoy};
use serde_json::{Value, json};

/// The fewest that `convoy new` takes, of which few are trained on.
const FEW: [u32; 2] = [16, 24];

fn same_bits(task: TaskName) -> (Bench, Value) {
    let bench = Bench::new();
    let spec = bench.built_in_spec(task, FEW, 2);
    let summary = bench.assert_same_bits_after_a_kill(|workers| bench.run(&spec, workers, &[]));
    (bench, summary)
}

/// The output of `convoy COMMAND CHECKPOINT ARGUMENTS`, or its error.
fn ask(bench: &Bench, command: &str, arguments: &str) -> Result<Value, String> {
    let checkpoint = bench.summary()["checkpoint"].as_str().unwrap().to_owned();
    let mut program = convoy();
    program
        .args([command, &checkpoint])
        .args(arguments.split(' '));
    let output = program.current_dir(bench.folder.path()).output().unwrap();
    serde_json::from_slice(&output.stdout).map_err(|_| String::from_utf8(output.stderr).unwrap())
}

fn evaluated(bench: &Bench, name: &str) -> [f64; 2] {
    let evaluation = ask(bench, "evaluate", "--data shapes -o json").unwrap();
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
fn detector_has_the_same_bits_after_a_kill_and_writes_coco_in_pixels_of_the_files() {
    let (bench, _) = same_bits(TaskName::Detection);
    let upright = "shapes/test/images/3.png";
    let arguments = format!("{upright} --min-score 0 --draw drawn -o coco");
    let coco = ask(&bench, "predict", &arguments).unwrap();
    let image = json!({"id": 1, "file_name": upright, "width": 48, "height": 64});
    assert_eq!(coco["images"], json!([image]));
    assert_eq!(coco["categories"][1], json!({"id": 2, "name": "red"}));
    let boxes = coco["annotations"].as_array().unwrap();
    assert!(!boxes.is_empty());
    for found in boxes {
        let [left, top, width, height]: [f64; 4] =
            serde_json::from_value(found["bbox"].clone()).unwrap();
        assert!(
            left >= 0.0 && left + width < 48.1 && top >= 0.0 && top + height < 64.1,
            "{found}"
        );
    }
    assert_eq!(
        dimensions(bench.folder.path(), "drawn/3.objects.png"),
        (48, 64)
    );
    let refusal = ask(&bench, "predict", &format!("{upright} --masks masks")).unwrap_err();
    assert!(refusal.contains("predicts no masks"), "{refusal}");
}

#[test]
fn unet_has_the_same_bits_after_a_kill_and_writes_masks_at_the_size_of_the_files() {
    let (bench, summary) = same_bits(TaskName::Segmentation);
    let [at_input, original] = evaluated(&bench, "miou");
    assert!((at_input - summary["metrics"]["miou"].as_f64().unwrap()).abs() < 0.01);
    assert!((0.0..=1.0).contains(&original), "{original}");
    ask(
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
        let bench = Bench::new();
        let spec = bench.built_in_spec(task, [128, 24], epochs);
        let ended = bench.run(&spec, 2, &[]).wait_long();
        assert_eq!(ended.code, Some(0), "{}", ended.text);
        let [at_input, original] = evaluated(&bench, metric);
        assert!(at_input > 0.85, "{task}: {}", ended.text);
        assert!(original > 0.85 || !task.is_dense(), "{task}: {original}");
    }
}
