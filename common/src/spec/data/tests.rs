//! Tests of the job spec's `[data]` table.

use std::path::Path;

use serde_json::{Map, Value, json};

use super::*;
use crate::spec::{HeldOutSplit, JobSpec, json_schema};

/// A spec whose `[data]` table contains `data`, starting at line 6.
fn source(data: &str) -> String {
    format!(
        r#"name = "pictures"
model = {{ name = "small_cnn", classes = 10 }}
training = {{ epochs = 5, global_batch = 128 }}
optimizer = {{ name = "sgd", learning_rate = 0.1 }}
[data]
{data}
[checkpoints]
folder = "checkpoints"
"#
    )
}

const CIFAR10: &str = r#"format = "cifar10"
folder = "data/cifar-10-batches-bin"
mean = [0.4914, 0.4822, 0.4465]
std = [0.2470, 0.2435, 0.2616]"#;

const IDX: &str = r#"format = "idx"
train_images = "a"
train_labels = "b"
test_images = "c"
test_labels = "d"
mean = [0.3]
std = [0.3]"#;

const IMAGES: &str = r#"format = "images"
train = "photos/train""#;

fn read(data: &str) -> JobSpec {
    JobSpec::parse(&source(data), "job.toml").unwrap()
}

#[track_caller]
fn check(data: &str, expected: &[&str]) {
    let errors = JobSpec::parse(&source(data), "job.toml").unwrap_err();
    assert_eq!(errors.summaries(), expected);
}

#[test]
fn alternative_format_spelling_is_normalized() {
    let spec = read(&CIFAR10.replace("cifar10", "CIFAR-10"));
    assert_eq!(spec, read(CIFAR10));
    assert!(spec.to_json().unwrap().contains("\"cifar10\""));
}

#[test]
fn each_format_reads_its_own_keys() {
    let folder = || "data/cifar-10-batches-bin".into();
    assert_eq!(
        read(CIFAR10).data.unwrap().files,
        DataFiles::Cifar10 { folder: folder() }
    );
    let cifar100 = CIFAR10.replace("cifar10", "cifar100");
    assert_eq!(
        read(&cifar100).data.unwrap().files,
        DataFiles::Cifar100 { folder: folder() }
    );
    let idx = IdxPaths {
        train_images: "a".into(),
        train_labels: "b".into(),
        test_images: "c".into(),
        test_labels: "d".into(),
    };
    assert_eq!(read(IDX).data.unwrap().files, DataFiles::Idx(idx));
}

#[test]
fn images_need_only_train_and_have_default_sizes() {
    let spec = read(IMAGES);
    let DataFiles::Images(images) = &spec.data.as_ref().unwrap().files else {
        panic!("{:?}", spec.data.as_ref().unwrap().files);
    };
    assert_eq!((images.image_size(), images.resize()), (224, 256));
    assert_eq!(images.test_split(), HeldOutSplit::Share(0.1));
    let customized = format!(
        "{IMAGES}\ntest = \"photos/val\"\nimage_size = 32\nresize = 32\ninterpolation = \"bicubic\"\naugment = {{ random_resized_crop = [0.08, 1] }}"
    );
    let spec = read(&customized);
    assert_eq!(JobSpec::from_json(&spec.to_json().unwrap()).unwrap(), spec);
}

#[test]
fn conflicting_image_keys_are_reported() {
    check(
        &format!("{IMAGES}\ntest = \"a\"\ntest_share = 0.2"),
        &["9:14 data.test_share: data.test already defines the test split"],
    );
    check(
        &format!("{IMAGES}\nresize = 200"),
        &[
            "8:10 data.resize: images resized to 200 pixels are too small for the centre crop, since data.image_size is 224",
        ],
    );
    let cifar = read(&format!("{CIFAR10}\naugment = {{ grayscale = 0.1 }}"));
    assert!(cifar.data.as_ref().unwrap().augment.needs_pipeline());
    check(
        &format!("{IMAGES}\naugment = {{ random_resized_crop = [0.5, 0.1] }}"),
        &[
            "8:35 data.augment.random_resized_crop: must be [min, max] with 0.01 <= min <= max <= 1 (got [0.5, 0.1])",
        ],
    );
}

#[test]
fn mean_and_std_default_independently() {
    assert!(
        read(&format!("{IMAGES}\nmean = [0.5]"))
            .data
            .unwrap()
            .std
            .is_empty()
    );
    assert!(
        read(&format!("{IMAGES}\nstd = [0.5]"))
            .data
            .unwrap()
            .mean
            .is_empty()
    );
}

#[test]
fn invalid_pixel_and_mask_settings_are_rejected() {
    let cases = [
        ("pixels = { value_range = [9, 1] }", "in ascending order"),
        ("pixels = { bands = [0] }", "data.pixels.bands[0]"),
        ("pixels = { background = \"white\" }", "six hexadecimal"),
        (
            "pixels = { bands = [1] }\naugment = { preset = \"scratch\" }",
            "trivial_augment_wide only works on 8-bit colours",
        ),
        ("masks = { palette = [\"#ff0000\", \"#FF0000\"] }", "twice"),
        ("masks = { palette = [\"red\"] }", "data.masks.palette[0]"),
        (
            "masks = { levels = [0, 9], threshold = 5 }",
            "can't be used",
        ),
        ("masks = { nearest = true }", "needs data.masks.palette"),
    ];
    for (keys, reason) in cases {
        let errors = JobSpec::parse(&source(&format!("{IMAGES}\n{keys}")), "job.toml").unwrap_err();
        assert!(errors.to_string().contains(reason), "{errors}");
    }
    let keys = "pixels = { value_range = [0, 4095], background = \"#ffffff\" }\naugment = { rotation = 5 }";
    let spec = read(&format!("{IMAGES}\n{keys}"));
    assert_eq!(JobSpec::from_json(&spec.to_json().unwrap()).unwrap(), spec);
}

#[test]
fn required_keys_depend_on_the_format() {
    check(
        &CIFAR10.replace("folder = \"data/cifar-10-batches-bin\"\n", ""),
        &["5:1 data.folder: this key is missing"],
    );
    check(
        &IDX.replace("test_images = \"c\"\n", ""),
        &["5:1 data.test_images: this key is missing"],
    );
}

#[test]
fn misplaced_key_error_names_the_formats_that_allow_it() {
    check(
        &format!("{CIFAR10}\ntrain_images = \"a\""),
        &["10:1 data.train_images: applies to format = \"idx\" or \"images\", not to \"cifar10\""],
    );
    let errors =
        JobSpec::parse(&source(&format!("{IDX}\nfolder = \"a\"")), "job.toml").unwrap_err();
    let expected = r#"error: job.toml:13:1: data.folder: applies to format = "cifar10" or "cifar100", not to "idx" [unknown-key]
  13 | folder = "a"
     | ^^^^^^
  hint: valid keys with format = "idx": augment, format, mean, std, test_images, test_labels, train_images, train_labels"#;
    assert_eq!(errors.render(), expected);
}

#[test]
fn wrong_format_reports_every_mismatched_key() {
    check(
        &IDX.replace("\"idx\"", "\"cifar10\""),
        &[
            "5:1 data.folder: this key is missing",
            "7:1 data.train_images: applies to format = \"idx\" or \"images\", not to \"cifar10\"",
            "8:1 data.train_labels: applies to format = \"idx\" or \"images\", not to \"cifar10\"",
            "9:1 data.test_images: applies to format = \"idx\" or \"images\", not to \"cifar10\"",
            "10:1 data.test_labels: applies to format = \"idx\" or \"images\", not to \"cifar10\"",
        ],
    );
}

#[test]
fn suggestions_are_limited_to_keys_of_the_format() {
    check(
        &CIFAR10.replace("folder", "foldr"),
        &["7:1 data.foldr: unknown key; did you mean `folder`?"],
    );
    check(
        &format!("{CIFAR10}\ntrain_image = \"a\""),
        &["10:1 data.train_image: unknown key"],
    );
}

#[test]
fn invalid_format_suppresses_format_specific_errors() {
    check(
        &CIFAR10.replace("cifar10", "cifar"),
        &["6:10 data.format: unknown name \"cifar\"; did you mean \"cifar10\"?"],
    );
    check(
        &CIFAR10.replace("format = \"cifar10\"\n", ""),
        &["5:1 data.format: this key is missing"],
    );
    check(
        &CIFAR10.replace("\"cifar10\"", "10"),
        &[
            "6:10 data.format: must be a string, one of idx, cifar10, cifar100, images, raw (got a whole number)",
        ],
    );
}

#[test]
fn paths_and_ranges_are_checked_in_every_format() {
    check(
        &CIFAR10.replace("\"data/cifar-10-batches-bin\"", "\"\""),
        &["7:10 data.folder: must not be empty"],
    );
    check(
        &CIFAR10.replace("0.4914", "1.5"),
        &["8:9 data.mean[0]: must be from 0.0 to 1.0 (got 1.5)"],
    );
}

#[test]
fn data_folder_is_relative_to_the_spec() {
    let mut spec = read(CIFAR10);
    spec.resolve_paths(Path::new("/jobs"));
    let folder = "/jobs/data/cifar-10-batches-bin".into();
    assert_eq!(
        spec.data.as_ref().unwrap().files,
        DataFiles::Cifar10 { folder }
    );
}

#[test]
fn json_contains_only_the_keys_of_the_format() {
    for (data, keys) in [
        (CIFAR10, vec!["augment", "folder", "format", "mean", "std"]),
        (
            IDX,
            vec![
                "augment",
                "format",
                "mean",
                "std",
                "test_images",
                "test_labels",
                "train_images",
                "train_labels",
            ],
        ),
    ] {
        let spec = read(data);
        let json = spec.to_json().unwrap();
        assert_eq!(JobSpec::from_json(&json).unwrap(), spec);
        let value: Value = serde_json::from_str(&json).unwrap();
        let mut actual: Vec<_> = value["data"].as_object().unwrap().keys().cloned().collect();
        actual.sort();
        assert_eq!(actual, keys);
    }
}

#[test]
fn json_with_the_keys_of_another_format_is_refused() {
    let json = |change: &dyn Fn(&mut Map<String, Value>)| {
        let mut value: Value = serde_json::from_str(&read(CIFAR10).to_json().unwrap()).unwrap();
        change(value["data"].as_object_mut().unwrap());
        JobSpec::from_json(&value.to_string())
            .unwrap_err()
            .to_string()
    };
    let missing = json(&|data| drop(data.remove("folder")));
    assert!(
        missing.contains("data.folder is missing; format \"cifar10\" requires it"),
        "{missing}"
    );
    let misplaced = json(&|data| drop(data.insert("test_labels".to_owned(), "d".into())));
    assert!(
        misplaced.contains("data.test_labels can't be used with format \"cifar10\""),
        "{misplaced}"
    );
    let empty = json(&|data| drop(data.insert("folder".to_owned(), "".into())));
    assert!(empty.contains("data.folder: must not be empty"), "{empty}");
}

#[test]
fn schema_lists_required_and_forbidden_keys_per_format() {
    let data = &json_schema()["properties"]["data"];
    assert_eq!(data["required"], json!(["format"]));
    assert_eq!(data["additionalProperties"], json!(false));
    let names: Vec<&Value> = data["properties"]["format"]["oneOf"]
        .as_array()
        .unwrap()
        .iter()
        .map(|variant| &variant["const"])
        .collect();
    assert_eq!(names, DataFormat::ALL.map(DataFormat::name));
    assert_eq!(
        data["allOf"][1],
        json!({
            "if": { "properties": { "format": { "const": "cifar10" } }, "required": ["format"] },
            "then": {
                "required": ["folder"],
                "properties": {
                    "train_images": false, "train_labels": false, "test_images": false, "test_labels": false,
                    "train": false, "sources": false, "test": false, "test_share": false, "validation": false, "validation_share": false,
                    "image_size": false, "resize": false, "letterbox": false, "interpolation": false, "on_broken": false,
                    "stream": false, "cache_mb": false, "shuffle_mb": false, "lazy_index": false,
                    "root": false, "layout": false, "validation_images": false, "validation_labels": false,
                    "labels": false, "pixels": false, "masks": false,
                },
            },
        })
    );
}

#[test]
fn preset_expands_and_explicit_keys_override_it() {
    let augment = |lines: &str| {
        let table = format!("{IMAGES}\n[data.augment]\n{lines}");
        read(&table).data.unwrap().augment
    };
    let light = augment("preset = \"changing_light\"\ngrayscale = 0.5");
    assert_eq!(
        light,
        augment(
            "random_resized_crop = [0.5, 1.0]\nflip = true\ncolor_jitter = [0.4, 0.4, 0.4, 0.05]\ngrayscale = 0.5\n\
             gaussian_blur = 0.1\nautocontrast = 0.2"
        )
    );
    let overridden = augment("preset = \"scratch\"\nrand_augment = [2, 9]\nflip = false");
    assert!(!overridden.trivial_augment_wide, "one policy is enough");
    assert!(!overridden.flip && overridden.erase > 0.0);
}
