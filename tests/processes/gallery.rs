//! The examples in `deploy/examples/tasks`, each by the commands of its README.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use harness::{Run, binary, say_skipped};
use tempfile::TempDir;

/// A copy of the gallery, in which an example has run.
struct Example {
    folder: PathBuf,
    printed: String,
    _gallery: TempDir,
}

/// Runs an example, whose last evaluation must have `metric` within a range. None without PyTorch.
fn trained(name: &str, metric: &str, range: std::ops::RangeInclusive<f64>) -> Option<Example> {
    if env::var_os("CONVOY_PYTHON").is_none() {
        say_skipped(
            "the gallery; set CONVOY_PYTHON=python3 where that has torch 2.11.0 and Pillow",
        );
        return None;
    }
    let gallery = tempfile::tempdir().unwrap();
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
    let printed = shell(&folder, &commands.join("\n"));
    let last = printed
        .lines()
        .rfind(|line| line.contains("evaluation after step"))
        .unwrap();
    let value = last
        .split_once(&format!(" {metric} "))
        .unwrap()
        .1
        .split([',', ' '])
        .next()
        .unwrap();
    assert!(range.contains(&value.parse().unwrap()), "{printed}");
    println!("{name}: {last}");
    Some(Example {
        folder,
        printed,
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
    // PyTorch itself may be found by that variable.
    let script = script.replace("PYTHONPATH=..", "PYTHONPATH=..:$PYTHONPATH");
    command
        .args(["-eo", "pipefail", "-c", &script])
        .env("PATH", path)
        .current_dir(folder);
    let ended = Run::start(command, folder).wait_long();
    assert_eq!(ended.code, Some(0), "{}", ended.text);
    ended.text
}

#[test]
fn detector_learns_and_has_the_same_weights_and_map_with_any_number_of_workers() {
    let Some(Example {
        folder,
        printed,
        _gallery,
    }) = trained("detection", "map50", 0.9..=1.0)
    else {
        return;
    };
    assert!(folder.join("drawn/0000.objects.png").is_file());
    assert!(!printed.contains("accuracy"), "{printed}");
    let evaluate = "convoy evaluate checkpoints/detection-1 --data data";
    let whole = shell(&folder, evaluate);
    let test = shell(&folder, &format!("{evaluate}/test 2>/dev/null"));
    assert!(whole.contains("measuring data/test;"), "{whole}");
    assert!(whole.contains(test.trim()), "{whole}\n{test}");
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
        results(&printed)
    );
}

#[test]
fn text_is_recognised() {
    trained("text-recognition", "cer", 0.0..=0.05);
}

#[test]
fn texts_without_images_are_classified() {
    if let Some(example) = trained("text-classification", "top1", 0.95..=1.0) {
        assert!(
            example.printed.contains("over 200 samples"),
            "{}",
            example.printed
        );
    }
}

#[test]
#[ignore = "a minute or two"]
fn long_segmentation_under_chaos_ends_with_the_same_bits() {
    if let Some(example) = trained("segmentation", "miou", 0.8..=1.0) {
        shell(
            &example.folder,
            "convoy chaos chaos.toml --plain --json chaos.json",
        );
        let figures: serde_json::Value =
            serde_json::from_slice(&fs::read(example.folder.join("chaos.json")).unwrap()).unwrap();
        let mut checks = figures["checks"].as_array().unwrap().iter();
        assert!(
            checks.any(|check| check["name"] == "weights" && check["passed"] == true),
            "{figures:#}"
        );
    }
}

#[test]
#[ignore = "half a minute"]
fn long_two_shapes_in_a_video_are_two_tracks() {
    if let Some(example) = trained("tracking", "map50", 0.9..=1.0) {
        let lines = example
            .printed
            .lines()
            .filter(|line| line.ends_with(",-1,-1,-1"));
        let tracks: Vec<&str> = lines.filter_map(|line| line.split(',').nth(1)).collect();
        assert!(
            tracks.len() > 30 && tracks.iter().all(|track| ["1", "2"].contains(track)),
            "{}",
            example.printed
        );
    }
}

#[test]
#[ignore = "some minutes"]
fn long_all_other_examples_learn() {
    trained("multi-label", "f1", 0.9..=1.0);
    trained("instances", "pq", 0.8..=1.0);
    trained("image-text", "top1", 0.85..=1.0);
    trained("arcface", "recall@1", 0.9..=1.0);
    trained("triplets", "recall@1", 0.9..=1.0);
    trained("masked-images", "error", 0.0..=0.2);
    trained("simclr", "recall@1", 0.7..=1.0);
    trained("distillation", "top1", 0.9..=1.0);
    trained("attention", "accuracy", 90.0..=100.0);
    trained("ensemble", "top1", 0.9..=1.0);
}
