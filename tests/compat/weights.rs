//! Jobs end with the same weights on the last release and today.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

use convoy_common::spec::TaskName;
use convoy_data::synthetic::{write_cifar10_dataset, write_idx_dataset};
use convoy_stores::mock::MockBucket;
use harness::python::ScriptJob;
use harness::{Run, TestBench, TestFolder};

use crate::buckets::{STREAMED_SPEC, upload};
use crate::programs::{CURRENT, RELEASED, libtorch_variable};
use crate::release::{Release, read_json, repository, stdout};
use crate::scripts::{HUGGING_FACE_STEP, LIGHTNING_STEP, RANKS, SYNC_BATCH_NORM, StoredScript};

type Variables = BTreeMap<String, OsString>;

/// Runs `script`, which ends with a `convoy run`, in a copy of `project`; returns the weights hash.
fn train(programs: &Path, project: &Path, script: &str, variables: &Variables) -> String {
    let copy = tempfile::tempdir().unwrap();
    stdout(
        Command::new("cp")
            .arg("-r")
            .arg(project.join("."))
            .arg(copy.path()),
    );
    let summary = copy.path().join("summary.json");
    let mut shell = Command::new("bash");
    shell
        .args(["-ec", &format!("{script} --summary \"$SUMMARY\"")])
        .env("SUMMARY", &summary)
        .env(
            "PATH",
            format!("{}:{}", programs.display(), env::var("PATH").unwrap()),
        )
        .env("HF_HUB_OFFLINE", "1")
        .envs([libtorch_variable()])
        .envs(variables)
        .current_dir(&copy);
    let outcome = Run::start(shell, copy.path()).wait_long();
    assert_eq!(outcome.code, Some(0), "{script}: {}", outcome.text);
    read_json(&summary)["weights_sha256"]
        .as_str()
        .unwrap()
        .to_owned()
}

fn assert_same_weights(name: &str, project: &Path, script: &str) {
    assert_same_weights_with(name, project, script, &Variables::new());
}

fn assert_same_weights_with(name: &str, project: &Path, script: &str, variables: &Variables) {
    let [released, current] = std::thread::scope(|scope| {
        [&RELEASED, &CURRENT]
            .map(|programs| scope.spawn(move || train(programs, project, script, variables)))
            .map(|thread| thread.join().unwrap())
    });
    assert_eq!(released, current, "{name}");
    println!("{name}: {current}");
}

#[test]
#[ignore = "builds the last release"]
fn long_example_specs_end_with_the_released_weights() {
    let project = TestFolder::new();
    let datasets = project.path().join(".data");
    write_cifar10_dataset(&datasets.join("cifar-10-batches-bin"), 130, 20, 10, 7).unwrap();
    write_idx_dataset(&datasets.join("fashion-mnist"), 300, 40, 28, 10, 7).unwrap();
    stdout(
        Command::new("gzip")
            .arg("-r")
            .arg(datasets.join("fashion-mnist")),
    );
    fs::create_dir_all(project.path().join("deploy/examples")).unwrap();
    for name in ["fashion-mnist", "fashion-mnist-full", "cifar10-resnet18"] {
        let spec = format!("deploy/examples/{name}.toml");
        fs::copy(repository().join(&spec), project.path().join(&spec)).unwrap();
        let script = format!("convoy run {spec} --workers 2 --set training.epochs=3");
        assert_same_weights(name, project.path(), &script);
    }
}

#[test]
#[ignore = "builds the last release"]
fn long_built_in_tasks_end_with_the_released_weights() {
    for task in [
        TaskName::Detection,
        TaskName::Segmentation,
        TaskName::MultiLabel,
    ] {
        let project = TestBench::new();
        let spec = project.built_in_spec(task, [16, 24], 2);
        let script = format!(
            "convoy run {} --workers 2",
            spec.file_name().unwrap().display()
        );
        assert_same_weights(&task.to_string(), project.folder.path(), &script);
    }
}

const IMAGE_FOLDER_SPEC: &str = r#"
name = "images"
model = { name = "small_cnn" }
training = { epochs = 3, global_batch = 16 }
optimizer = { name = "adamw", learning_rate = 0.003 }
checkpoints = { folder = "checkpoints" }
[data]
format = "images"
train = "train"
test = "test"
image_size = 16
[data.augment]
random_resized_crop = [0.3, 1.0]
flip = true
color_jitter = [0.4, 0.4, 0.4, 0.1]
rotation = 15
gaussian_blur = 0.3
trivial_augment_wide = true
erase = 0.3
mixup = 0.2
cutmix = 1.0
"#;

#[test]
#[ignore = "builds the last release"]
fn long_augmented_image_folder_ends_with_the_released_weights() {
    let project = TestFolder::new();
    for index in 0..60 {
        let split = if index < 48 { "train" } else { "test" };
        let folder = project.path().join(format!("{split}/class-{}", index % 3));
        fs::create_dir_all(&folder).unwrap();
        let image = image::RgbImage::from_fn(30 + index, 48, |x, y| {
            image::Rgb([x * index, y * 5, x * y].map(|value| value.to_le_bytes()[0]))
        });
        let extension = if index % 2 == 0 { "jpg" } else { "png" };
        image
            .save(folder.join(format!("{index}.{extension}")))
            .unwrap();
    }
    fs::write(project.path().join("job.toml"), IMAGE_FOLDER_SPEC).unwrap();
    assert_same_weights(
        "image folder",
        project.path(),
        "convoy run job.toml --workers 2",
    );
}

#[test]
#[ignore = "builds the last release"]
fn long_streamed_shards_end_with_the_released_weights() {
    let bucket = MockBucket::start();
    upload(
        &Release("f4179da").unpack().path().join("work/packed"),
        &bucket,
    );
    let mut spec = format!("{STREAMED_SPEC}[env]\n");
    for (name, value) in bucket.variables() {
        spec += &format!("{name} = {value:?}\n");
    }
    let project = TestFolder::new();
    fs::write(project.path().join("job.toml"), spec).unwrap();
    let script = "convoy run job.toml --workers 2 --set training.epochs=3";
    assert_same_weights("streamed shards", project.path(), script);
}

#[test]
#[ignore = "builds the last release"]
fn long_python_script_ends_with_the_released_weights() {
    let Some(job) = ScriptJob::tiny("") else {
        return;
    };
    let script = "convoy run train.toml --workers 2";
    assert_same_weights("Python script", job.bench.folder.path(), script);
}

/// A continued run can't tell changed numerics from other hardware, and then tolerates other bits.
/// Here both builds run on one machine, so their bits must be equal on any CPU.
fn assert_stored_script_ends_with_the_released_weights(script: &StoredScript) {
    let Some(variables) = script.variables() else {
        return;
    };
    let project = TestFolder::new();
    script.copy_sources(script.release.unpack().path(), project.path());
    let run = "convoy run train.toml --workers 2";
    assert_same_weights_with(script.name, project.path(), run, &variables);
}

#[test]
#[ignore = "builds the last release"]
fn long_scripts_with_ranks_end_with_the_released_weights() {
    assert_stored_script_ends_with_the_released_weights(&RANKS);
    assert_stored_script_ends_with_the_released_weights(&SYNC_BATCH_NORM);
}

#[test]
#[ignore = "builds the last release"]
fn long_trainer_scripts_end_with_the_released_weights() {
    for script in [LIGHTNING_STEP, HUGGING_FACE_STEP] {
        assert_stored_script_ends_with_the_released_weights(&script);
    }
}

/// The commands of an example's README up to its training, with every run shortened to one epoch.
fn training_script(readme: &str) -> String {
    let commands = Vec::from_iter(readme.lines().filter_map(|line| line.strip_prefix("    ")));
    let last = commands
        .iter()
        .rposition(|line| line.starts_with("convoy run"));
    commands[..=last.unwrap()]
        .join("\n")
        .replace("convoy run", "convoy run --set training.epochs=1")
        // PyTorch itself may be found through this variable.
        .replace("PYTHONPATH=..", "PYTHONPATH=..:$PYTHONPATH")
}

#[test]
#[ignore = "builds the last release"]
fn long_task_examples_end_with_the_released_weights() {
    if env::var_os("CONVOY_PYTHON").is_none() {
        harness::report_skipped(
            "the task examples; set CONVOY_PYTHON to a Python with torch and Pillow",
        );
        return;
    }
    let examples = repository().join("deploy/examples/tasks");
    // Only the sources: the tree may also hold the outputs of earlier runs.
    let project = TestFolder::new();
    let copy = "cp --parents *.py */*.py */*.toml \"$0\"";
    stdout(
        Command::new("sh")
            .args(["-c", copy])
            .arg(project.path())
            .current_dir(&examples),
    );
    let files = harness::files_below(project.path());
    for spec in files.iter().filter(|file| file.ends_with("job.toml")) {
        let name = spec.parent().unwrap().to_str().unwrap();
        let readme = fs::read_to_string(examples.join(name).join("README.md")).unwrap();
        let script = format!("cd {name}\n{}", training_script(&readme));
        assert_same_weights(name, project.path(), &script);
    }
}
