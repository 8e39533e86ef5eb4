//! Runs the commands in the README of each example in `deploy/examples/tasks` (the gallery), and
//! checks that the example learns.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use harness::{Run, TestFolder, binary, report_skipped};

/// A copy of the gallery, in which an example has run.
struct Example {
    folder: PathBuf,
    output: String,
    _gallery: TestFolder,
}

/// Runs an example and asserts that its final `metric` is in `range`. Returns `None` and reports a
/// skip if PyTorch is unavailable.
fn run_example(name: &str, metric: &str, range: std::ops::RangeInclusive<f64>) -> Option<Example> {
    if env::var_os("CONVOY_PYTHON").is_none() {
        report_skipped(
            "the gallery; set CONVOY_PYTHON=python3 where that has torch 2.11.0 and Pillow",
        );
        return None;
    }
    let gallery = TestFolder::new();
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/examples/tasks");
    shell(
        gallery.path(),
        &format!("to=$PWD; cd {source:?}; cp --parents *.py */*.py */*.toml */*.md \"$to\""),
    );
    let folder = gallery.path().join(name);
    let readme = fs::read_to_string(folder.join("README.md")).unwrap();
    let commands: Vec<&str> = readme
        .lines()
        .filter(|line| line.starts_with("    "))
        .collect();
    let output = shell(&folder, &commands.join("\n"));
    let last_evaluation = output
        .lines()
        .rfind(|line| line.contains("evaluation after step"))
        .unwrap();
    let value = last_evaluation
        .split_once(&format!(" {metric} "))
        .unwrap()
        .1
        .split([',', ' ', '%'])
        .next()
        .unwrap();
    assert!(range.contains(&value.parse().unwrap()), "{output}");
    println!("{name}: {last_evaluation}");
    Some(Example {
        folder,
        output,
        _gallery: gallery,
    })
}

fn shell(folder: &Path, script: &str) -> String {
    let mut command = Command::new("bash");
    let path = format!(
        "{}:{}",
        binary("convoy").parent().unwrap().display(),
        env::var("PATH").unwrap()
    );
    // Keep the inherited `PYTHONPATH`, which may be needed to find PyTorch.
    let script = script.replace("PYTHONPATH=..", "PYTHONPATH=..:$PYTHONPATH");
    command
        .args(["-eo", "pipefail", "-c", &script])
        .env("PATH", path)
        .current_dir(folder);
    let outcome = Run::start(command, folder).wait_long();
    assert_eq!(outcome.code, Some(0), "{}", outcome.text);
    outcome.text
}

#[test]
#[ignore = "half a minute"]
fn long_detector_learns_and_has_the_same_weights_and_map_with_any_number_of_workers() {
    let Some(Example {
        folder,
        output,
        _gallery,
    }) = run_example("detection", "map50", 0.9..=1.0)
    else {
        return;
    };
    assert!(folder.join("drawn/0000.objects.png").is_file());
    assert!(!output.contains("accuracy"), "{output}");
    let evaluate = "convoy evaluate checkpoints/detection-1 --data data";
    // Through one pipe, so that no warning lands in the middle of the table.
    let dataset_output = shell(&folder, &format!("{evaluate} 2>&1"));
    let test_split_output = shell(&folder, &format!("{evaluate}/test 2>/dev/null"));
    assert!(
        dataset_output.contains("evaluating data/test\n"),
        "{dataset_output}"
    );
    assert!(
        dataset_output.contains(test_split_output.trim()),
        "{dataset_output}\n{test_split_output}"
    );
    let results = |text: &str| -> Vec<String> {
        let lines = text.lines().filter_map(|line| {
            line.split_once("evaluation after")
                .or(line.split_once("SHA-256"))
        });
        lines
            .map(|(_, rest)| rest.trim_end_matches([' ', '│']).to_owned())
            .collect()
    };
    assert_eq!(
        results(&shell(&folder, "convoy run job.toml --workers 1")),
        results(&output)
    );
}

#[test]
#[ignore = "over ten seconds"]
fn long_text_is_recognised() {
    run_example("text-recognition", "cer", 0.0..=0.05);
}

#[test]
fn texts_without_images_are_classified() {
    if let Some(example) = run_example("text-classification", "top1", 0.95..=1.0) {
        assert!(
            example.output.contains("over 200 samples"),
            "{}",
            example.output
        );
    }
}

#[test]
#[ignore = "a minute or two"]
fn long_segmentation_is_bit_identical_under_chaos() {
    if let Some(example) = run_example("segmentation", "miou", 0.8..=1.0) {
        shell(
            &example.folder,
            "convoy chaos chaos.toml --plain --json chaos.json",
        );
        let report: serde_json::Value =
            serde_json::from_slice(&fs::read(example.folder.join("chaos.json")).unwrap()).unwrap();
        let mut checks = report["checks"].as_array().unwrap().iter();
        assert!(
            checks.any(|check| check["name"] == "weights" && check["passed"] == true),
            "{report:#}"
        );
    }
}

#[test]
#[ignore = "half a minute"]
fn long_two_shapes_in_a_video_are_two_tracks() {
    if let Some(example) = run_example("tracking", "map50", 0.9..=1.0) {
        let lines = example
            .output
            .lines()
            .filter(|line| line.ends_with(",-1,-1,-1"));
        let tracks: Vec<&str> = lines.filter_map(|line| line.split(',').nth(1)).collect();
        assert!(
            tracks.len() > 30 && tracks.iter().all(|track| ["1", "2"].contains(track)),
            "{}",
            example.output
        );
    }
}

#[test]
#[ignore = "some minutes"]
fn long_all_other_examples_learn() {
    run_example("multi-label", "f1", 0.9..=1.0);
    run_example("instances", "pq", 0.8..=1.0);
    run_example("image-text", "top1", 0.85..=1.0);
    run_example("arcface", "recall@1", 0.9..=1.0);
    run_example("triplets", "recall@1", 0.9..=1.0);
    run_example("masked-images", "error", 0.0..=0.2);
    run_example("simclr", "recall@1", 0.7..=1.0);
    run_example("distillation", "top1", 0.9..=1.0);
    run_example("attention", "accuracy", 90.0..=100.0);
    run_example("ensemble", "top1", 0.9..=1.0);
}
