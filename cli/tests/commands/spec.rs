//! Tests of `convoy validate` and `convoy schema`.

use std::fs;
use std::path::Path;

use convoy_common::spec::{ModelName, ModelSpec};
use convoy_data::synthetic::write_idx_dataset;
use convoy_network::BuiltInNetwork;

use crate::fixture::{CommandOutput, TestDir};

const MEMORY_PREFIX: &str = "memory per CPU worker: ";

#[test]
fn valid_spec_is_confirmed_with_its_numbers() {
    let dir = TestDir::new();
    let output = dir.convoy(&["validate", "job.toml", "--workers", "2"]);
    let (summary, memory) = output.stdout.split_once(MEMORY_PREFIX).unwrap();
    assert_eq!(
        summary,
        "job.toml is valid: job shapes, 2 epochs of 5 steps, 2 data shards, 320 training and 40 test samples\n"
    );
    assert!(memory.contains("(weights 677.5 kB, optimizer"), "{memory}");
    assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""));
}

#[test]
fn examples_stay_valid() {
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/examples");
    let mut checked = 0;
    let entries_in = |folder| {
        fs::read_dir(examples.join(folder))
            .unwrap()
            .map(|entry| entry.unwrap().path())
    };
    let task_specs = entries_in("tasks").map(|task| task.join("job.toml"));
    for file in entries_in("")
        .chain(task_specs)
        .filter(|file| file.is_file())
    {
        // These are not job specs; other tests check them.
        if [
            "agent.toml",
            "config.toml",
            "coordinator.toml",
            "fashion_mnist_to_png.py",
        ]
        .iter()
        .any(|name| file.ends_with(name))
        {
            continue;
        }
        let output = TestDir::new().convoy(&[
            "validate",
            file.to_str().unwrap(),
            "--no-data",
            "--workers",
            "2",
        ]);
        assert_eq!(
            (output.code, output.stderr.as_str()),
            (Some(0), ""),
            "{}",
            file.display()
        );
        checked += 1;
    }
    assert!(checked >= 2, "{checked} examples");
}

#[test]
fn relative_paths_are_resolved_against_the_spec_folder() {
    let dir = TestDir::new();
    fs::create_dir(dir.path().join("specs")).unwrap();
    let spec = fs::read_to_string(dir.path().join("job.toml")).unwrap();
    fs::write(
        dir.path().join("specs/job.toml"),
        spec.replace("data/", "../data/"),
    )
    .unwrap();
    let output = dir.convoy(&["validate", "specs/job.toml"]);
    assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""));
}

#[test]
fn no_data_flag_validates_a_spec_without_its_dataset() {
    let dir = TestDir::new();
    fs::remove_dir_all(dir.path().join("data")).unwrap();
    let output = dir.convoy(&["validate", "job.toml", "--no-data"]);
    assert_eq!(
        output.stdout,
        "job.toml is valid: job shapes, 2 epochs, 2 data shards; data not checked\n"
    );
    assert_eq!(output.code, Some(0));
}

#[test]
fn mistyped_key_is_reported_with_location_and_suggestion() {
    let dir = TestDir::new().edit_spec("global_batch = 64", "globl_batch = 64");
    let output = dir.convoy(&["validate", "job.toml"]);
    assert_eq!(output.code, Some(2));
    assert!(
        output
            .stderr
            .starts_with("error: job.toml:18:1: training.globl_batch: "),
        "{}",
        output.stderr
    );
    assert!(
        output
            .stderr
            .contains("18 | globl_batch = 64\n     | ^^^^^^^^^^^"),
        "{}",
        output.stderr
    );
    assert!(output.stderr.contains("global_batch"), "{}", output.stderr);
}

#[test]
fn unknown_model_is_an_error() {
    let dir = TestDir::new().edit_spec("\"small_cnn\"", "\"small_cn\"");
    let output = dir.convoy(&["validate", "job.toml"]);
    assert_eq!(output.code, Some(2));
    assert!(
        output
            .stderr
            .starts_with("error: job.toml:4:8: model.name: "),
        "{}",
        output.stderr
    );
    assert!(output.stderr.contains("small_cnn"), "{}", output.stderr);
}

#[test]
fn missing_spec_is_named() {
    TestDir::new().assert_fails(
        &["validate", "other.toml"],
        1,
        "error: cannot read the job spec other.toml [file-not-found]\n  \
         because: No such file or directory (os error 2)\n  \
         hint: check the path, or write a spec with `convoy new SCRIPT` or `convoy new FOLDER`",
    );
}

#[test]
fn more_workers_than_shards_are_rejected_with_both_numbers() {
    TestDir::new().assert_fails(
        &["validate", "job.toml", "--workers", "3"],
        2,
        "error: more workers than data shards: 3 workers cannot share 2 data shards, since each worker needs at least one \
         [worker-count]\n  hint: use at most 2 workers, or raise training.data_shards and elastic.max_workers",
    );
}

#[test]
fn smallest_possible_batch_works_whatever_the_number_of_samples() {
    // With 80 steps, the smallest would have only 3 samples for 2 shards.
    let dir = TestDir::new().edit_spec("global_batch = 64", "global_batch = 4");
    let images = fs::read(dir.path().join("data/train-images-idx3-ubyte")).unwrap();
    let labels = fs::read(dir.path().join("data/train-labels-idx1-ubyte")).unwrap();
    let shorten = |bytes: &[u8], end: usize| {
        let mut bytes = bytes[..end].to_vec();
        bytes[4..8].copy_from_slice(&319u32.to_be_bytes());
        bytes
    };
    fs::write(
        dir.path().join("data/train-images-idx3-ubyte"),
        shorten(&images, 16 + 319 * 144),
    )
    .unwrap();
    fs::write(
        dir.path().join("data/train-labels-idx1-ubyte"),
        shorten(&labels, 8 + 319),
    )
    .unwrap();
    let output = dir.convoy(&["validate", "job.toml"]);
    assert_eq!(output.code, Some(0), "{}", output.stderr);
    assert!(output.stdout.contains(" of 79 steps"), "{}", output.stdout);
}

#[test]
fn built_in_network_accepts_only_standard_metrics_for_best_by() {
    for (name, code) in [("f1", 0), ("acuracy", 2)] {
        let dir =
            TestDir::new().edit_spec("[training]", &format!("[training]\nbest_by = {name:?}"));
        let output = dir.convoy(&["validate", "job.toml", "--no-data"]);
        assert_eq!(output.code, Some(code), "{}", output.stderr);
        assert_eq!(
            output.stderr.contains("use one of"),
            code == 2,
            "{}",
            output.stderr
        );
    }
}

#[test]
fn best_is_lowest_is_accepted_for_loss_but_not_f1() {
    let ranked_by = |name: &str| {
        let keys = format!("[training]\nbest_by = {name:?}\nbest_is = \"lowest\"");
        TestDir::new().edit_spec("[training]", &keys)
    };
    for (name, code) in [("f1", 2), ("loss", 0)] {
        let output = ranked_by(name).convoy(&["validate", "job.toml", "--no-data"]);
        assert_eq!(output.code, Some(code), "{}", output.stderr);
        assert_eq!(
            output.stderr.contains("higher is always better for f1"),
            code == 2,
            "{}",
            output.stderr
        );
    }
}

#[test]
fn missing_data_file_is_named_with_its_key() {
    let dir = TestDir::new();
    let file = dir.path().join("data/train-labels-idx1-ubyte");
    fs::remove_file(&file).unwrap();
    dir.assert_fails(
        &["validate", "job.toml"],
        1,
        &format!(
            "error: data.train_labels = {file:?}: the file does not exist [file-not-found]\n  \
             hint: correct the path; for the examples, `cargo xtask quickstart` downloads the dataset"
        ),
    );
}

#[test]
fn cifar_is_read_from_a_folder_beside_the_spec() {
    let output = TestDir::with_cifar().convoy(&["validate", "specs/job.toml"]);
    assert_eq!(
        output.stdout.split_once(MEMORY_PREFIX).unwrap().0,
        "specs/job.toml is valid: job shapes, 2 epochs of 5 steps, 2 data shards, 320 training and 40 test samples\n"
    );
    assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""));
}

#[test]
fn truncated_cifar_file_is_named_with_both_lengths() {
    let dir = TestDir::with_cifar();
    let file = dir.path().join("specs/cifar/data_batch_2.bin");
    let bytes = fs::read(&file).unwrap();
    fs::write(&file, &bytes[..bytes.len() - 100]).unwrap();
    let file = file.canonicalize().unwrap();
    dir.assert_fails(
        &["validate", "specs/job.toml"],
        1,
        &format!(
            "error: {file:?} (in data.folder): truncated: expected 196672 bytes (64 records of 3073 bytes), but the \
             file has 196572 [invalid-data]\n  hint: download it again"
        ),
    );
}

#[test]
fn keys_of_another_data_format_are_reported_with_their_location() {
    let dir = TestDir::new().edit_spec("format = \"idx\"", "format = \"cifar10\"");
    let output = dir.convoy(&["validate", "job.toml"]);
    assert_eq!(output.code, Some(2));
    for part in [
        "data.folder: this key is missing",
        "9 | train_images = \"data/train-images-idx3-ubyte\"\n    | ^^^^^^^^^^^^",
        "hint: valid keys with format = \"cifar10\": augment, folder, format, mean, std",
    ] {
        assert!(output.stderr.contains(part), "{}", output.stderr);
    }
}

#[test]
fn truncated_images_are_rejected() {
    let dir = TestDir::new();
    let file = dir.path().join("data/t10k-images-idx3-ubyte");
    let bytes = fs::read(&file).unwrap();
    fs::write(&file, &bytes[..bytes.len() - 100]).unwrap();
    dir.assert_fails(
        &["validate", "job.toml"],
        1,
        &format!(
            "error: data.test_images = {file:?}: truncated: the header declares 5776 bytes, but the file has 5676 [invalid-data]\n  hint: download it again"
        ),
    );
}

#[test]
fn out_of_range_labels_are_rejected() {
    let dir = TestDir::new().edit_spec("classes = 10", "classes = 9");
    let file = dir.path().join("data/train-labels-idx1-ubyte");
    dir.assert_fails(
        &["validate", "job.toml"],
        1,
        &format!(
            "error: data.train_labels = {file:?}: label 9 of sample 9 is out of range: model.classes = 9 allows 0 to 8 \
             [invalid-data]\n  hint: set model.classes to the number of classes in the data, or correct the file"
        ),
    );
}

#[test]
fn crop_padding_as_large_as_the_image_is_rejected() {
    TestDir::new()
        .edit_spec("std = [0.25]", "std = [0.25]\naugment = { crop_padding = 12 }")
        .assert_fails(
            &["validate", "job.toml"],
            1,
            "error: data.augment.crop_padding = 12 must be smaller than the height and width of the images (1 x 12 x 12), or a crop could miss \
             the image entirely [invalid-value]\n  hint: lower it",
        );
}

#[test]
fn images_too_small_for_the_network_are_rejected() {
    let dir = TestDir::new();
    write_idx_dataset(&dir.path().join("data"), 320, 40, 3, 10, 7).unwrap();
    dir.assert_fails(
        &["validate", "job.toml"],
        1,
        "error: small_cnn needs images of at least 4x4 pixels, but the dataset has 3x3 [invalid-model]\n  \
         hint: use a dataset with larger images or another model.name",
    );
}

/// A safetensors file of a `small_cnn` for 7 classes and 12 x 12 grey images, as a user's script
/// would save it.
fn weights_for_7_classes() -> Vec<u8> {
    let network = {
        let name = ModelName::SmallCnn;
        BuiltInNetwork::new(name, &ModelSpec::new(name, 7), [1, 12, 12])
    };
    let state = network.state().into_iter();
    let tensors = state.filter_map(|entry| Some((format!("model.{}", entry.name), entry.shape?)));
    let mut end = 0;
    let entries: Vec<String> = tensors
        .chain([("epoch".to_owned(), vec![1])])
        .map(|(name, shape)| {
            let start = end;
            end += 4 * shape.iter().product::<usize>();
            format!(
                r#""{name}":{{"dtype":"F32","shape":{shape:?},"data_offsets":[{start},{end}]}}"#
            )
        })
        .collect();
    let header = format!("{{{}}}", entries.join(","));
    let mut bytes = (header.len() as u64).to_le_bytes().to_vec();
    bytes.extend(header.as_bytes());
    bytes.resize(bytes.len() + end, 0);
    bytes
}

#[test]
fn starting_weights_summary_lists_reinitialised_and_ignored_tensors() {
    let dir = TestDir::new().edit_spec("classes = 10", "classes = 10\ninit = \"w.safetensors\"");
    let file = dir.path().join("w.safetensors");
    fs::write(&file, weights_for_7_classes()).unwrap();
    let output = dir.convoy(&["validate", "job.toml"]);
    let expected = format!(
        "weights: starting from {}, 12 tensors; the last layer is newly initialised, as the file has 7 classes and model.classes is 10; left \
         out: epoch\n",
        file.canonicalize().unwrap().display()
    );
    assert_eq!(output.stderr, "");
    assert!(output.stdout.contains(&expected), "{}", output.stdout);
}

#[test]
fn starting_weights_of_another_network_are_rejected() {
    let resnet = "\"resnet18\"\ninit = \"w.safetensors\"";
    let dir = TestDir::new().edit_spec("\"small_cnn\"", resnet);
    fs::write(dir.path().join("w.safetensors"), weights_for_7_classes()).unwrap();
    let output = dir.convoy(&["validate", "job.toml"]);
    assert_eq!(output.code, Some(1));
    for part in [
        "w.safetensors does not fit model.name resnet18 with 10 classes",
        "[invalid-model]",
        "because: conv1.weight (model.conv1.weight) is F32 [32, 1, 3, 3] in the file",
        "hint: these are small_cnn weights, so set model.name = \"small_cnn\" and leave model.stem unset",
    ] {
        assert!(output.stderr.contains(part), "{}", output.stderr);
    }
}

#[test]
fn unreadable_starting_weights_are_rejected() {
    let dir = TestDir::new().edit_spec("classes = 10", "classes = 10\ninit = \"w.safetensors\"");
    let file = dir.path().join("w.safetensors");
    let path = dir.path().canonicalize().unwrap().join("w.safetensors");
    let path = path.display();
    dir.assert_fails(
        &["validate", "job.toml"],
        1,
        &format!(
            "error: model.init can't be used [file-not-found]\n  because: cannot read weights {path}: No such file or directory (os error 2)"
        ),
    );
    let bytes = weights_for_7_classes();
    let (full_length, truncated_length) = (bytes.len(), bytes.len() - 100);
    fs::write(&file, &bytes[..truncated_length]).unwrap();
    dir.assert_fails(
        &["validate", "job.toml"],
        1,
        &format!(
            "error: model.init can't be used [invalid-model]\n  because: {path} is not a usable safetensors file: file size mismatch: its header describes {full_length} \
             bytes, but the file has {truncated_length} bytes"
        ),
    );
    let output = dir.convoy(&["validate", "job.toml", "--no-data"]);
    assert_eq!(output.code, Some(0), "{}", output.stderr);
}

#[test]
fn tilde_expands_to_the_home_folder() {
    let dir = TestDir::new();
    let spec = fs::read_to_string(dir.path().join("job.toml")).unwrap();
    fs::create_dir(dir.path().join("specs")).unwrap();
    let spec = spec.replace("\"data/", "\"~/data/");
    fs::write(dir.path().join("specs/job.toml"), spec).unwrap();
    let mut command = dir.command(&["validate", "specs/job.toml"]);
    let output = CommandOutput::capture(command.env("HOME", dir.path()));
    assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""));
}

#[test]
fn schema_describes_every_section() {
    let output = TestDir::new().convoy(&["schema"]);
    assert_eq!(output.code, Some(0));
    let schema: serde_json::Value = serde_json::from_str(&output.stdout).unwrap();
    let sections = schema["properties"].as_object().unwrap();
    for section in [
        "name",
        "model",
        "data",
        "training",
        "optimizer",
        "schedule",
        "elastic",
        "checkpoints",
        "checks",
        "env",
    ] {
        assert!(sections.contains_key(section), "{section}");
    }
    assert_eq!(schema["additionalProperties"], false);
}

#[test]
fn large_job_without_spares_is_told_what_a_loss_costs() {
    let dir = TestDir::new();
    let validate = |flags: &str| {
        let line = format!(
            "validate job.toml --no-data --set training.data_shards=32 --set elastic.max_workers=32 {flags}"
        );
        dir.convoy(&Vec::from_iter(line.split_whitespace()))
    };
    let note = "if 1 of 32 workers is lost, the job drops to 50% capacity";
    for flags in ["", "--spares 0 --set elastic.spares=2"] {
        assert!(validate(flags).stdout.contains(note), "{flags}");
    }
    for flags in ["--spares 1", "--workers 17", "--workers 4"] {
        let output = validate(flags);
        assert_eq!(output.stdout.lines().count(), 1, "{output:?}");
    }
    assert_eq!(validate("--spares 257").code, Some(2));
}
