//! Tests of the dataset content warnings of `convoy validate`, and of the contact sheet of
//! `convoy data show`.
#![expect(clippy::unwrap_used, reason = "a test that can't go on should panic")]

use std::fs;
use std::path::Path;

use convoy_common::order::SplitMix64;
use convoy_data::Drawing;
use convoy_network::example;
use image::{GrayImage, Luma, Rgb, RgbImage};
use serde_json::{Value, json};

use crate::fixture::{CommandOutput, TestDir};

const SIDE: u32 = 16;
const CLASS_NAMES: [&str; 3] = ["apple", "lime", "plum"];
const SPLITS: [(&str, std::ops::Range<u32>); 2] = [("train", 0..48), ("test", 48..60)];

#[derive(Clone, Copy, PartialEq)]
enum Target {
    Class,
    Mask,
    Boxes,
}

fn noise_image(number: u32) -> RgbImage {
    let mut rng = SplitMix64::new(number.into());
    RgbImage::from_fn(SIDE, SIDE, |_, _| Rgb([rng.draw() as u8 % 40; 3]))
}

fn class_name(number: u32) -> &'static str {
    CLASS_NAMES[number as usize % 3]
}

/// Writes `annotations.json` for both splits, with this `bbox` in every image.
fn write_coco(root: &Path, bbox: [u32; 4]) {
    for (split, numbers) in SPLITS {
        let image = |id| json!({"id": id, "file_name": format!("images/{id}.png")});
        let object = |id| json!({"id": id, "image_id": id, "category_id": id % 3, "bbox": bbox});
        let coco = json!({
            "images": Vec::from_iter(numbers.clone().map(image)),
            "annotations": Vec::from_iter(numbers.map(object)),
            "categories": Vec::from_iter((0..3).map(|id| json!({"id": id, "name": class_name(id)}))),
        });
        fs::write(root.join(split).join("annotations.json"), coco.to_string()).unwrap();
    }
}

fn write_masks(root: &Path, width: u32, value: fn(u32, u32) -> u8) {
    for (split, numbers) in SPLITS {
        fs::create_dir_all(root.join(split).join("masks")).unwrap();
        for number in numbers {
            let mask = GrayImage::from_fn(width, SIDE, |x, _| Luma([value(number, x)]));
            mask.save(root.join(format!("{split}/masks/{number}.png")))
                .unwrap();
        }
    }
}

fn write_network(root: &Path, task: Value) {
    let mut network = example::description([3, SIDE as usize, SIDE as usize], 3);
    if task.get("predictions").is_some() {
        network["prediction"] = json!({"inputs": [null], "calls": [], "output": 0});
    }
    network["task"] = task;
    network["loss"] = json!({"inputs": [null, null], "calls": [], "output": 0});
    example::write_with_description(&root.join("net.graph"), &network.to_string(), 3, 3).unwrap();
}

/// Creates 48 training and 12 test images of noise that cause no warning, and a `job.toml` for
/// them.
fn clean_dataset(target: Target) -> TestDir {
    let dir = TestDir::new();
    let root = dir.path();
    for (split, numbers) in SPLITS {
        fs::create_dir_all(root.join(split).join("images")).unwrap();
        let mut table = "file_name,label\n".to_owned();
        for number in numbers {
            noise_image(number)
                .save(root.join(format!("{split}/images/{number}.png")))
                .unwrap();
            table += &format!("images/{number}.png,{}\n", class_name(number));
        }
        if target == Target::Class {
            fs::write(root.join(split).join("metadata.csv"), table).unwrap();
        }
    }
    let (model, size) = match target {
        Target::Class => ("name = 'small_cnn'", "image_size = 16\nresize = 16"),
        Target::Mask => {
            write_masks(root, SIDE, |number, x| {
                u8::from(x >= 8) * (1 + number as u8 % 2)
            });
            write_network(root, json!({"targets": [{"name": "mask", "kind": "mask"}]}));
            ("file = 'net.graph'", "")
        }
        Target::Boxes => {
            write_coco(root, [8, 8, 6, 6]);
            write_network(
                root,
                json!({
                    "targets": [{"name": "objects", "kind": "boxes", "length": 4, "nms_iou": 0.5}],
                    "predictions": [{"name": "objects", "values": 6}],
                }),
            );
            ("file = 'net.graph'", "")
        }
    };
    let spec = format!(
        "name = 'fruit'\nmodel.{model}\ncheckpoints.folder = 'c'\n\
         training = {{ epochs = 1, global_batch = 32, data_shards = 1 }}\n\
         optimizer = {{ name = 'sgd', learning_rate = 0.1 }}\n\
         [data]\nformat = 'images'\ntrain = 'train'\ntest = 'test'\n{size}\n"
    );
    fs::write(root.join("job.toml"), spec).unwrap();
    dir
}

fn replace(root: &Path, file: &str, old: &str, new: &str) {
    let text = fs::read_to_string(root.join(file)).unwrap();
    assert!(text.contains(old), "{old} is not in {file}");
    fs::write(root.join(file), text.replacen(old, new, 1)).unwrap();
}

fn validate(dir: &TestDir) -> CommandOutput {
    let mut output = dir.convoy(&["validate", "job.toml"]);
    let root = dir.path().canonicalize().unwrap();
    output.stderr = output.stderr.replace(&format!("{}/", root.display()), "");
    output
}

fn copy_training_images(root: &Path) {
    for number in 0..12 {
        // Re-encode, so that only the pixels are equal.
        let copy = image::DynamicImage::from(noise_image(number)).into_luma8();
        copy.save(root.join(format!("test/images/{}.png", 48 + number)))
            .unwrap();
    }
}

#[test]
fn clean_data_get_no_warning() {
    for target in [Target::Class, Target::Mask, Target::Boxes] {
        let output = validate(&clean_dataset(target));
        assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""));
    }
}

/// A target kind, a function that corrupts its clean dataset, and parts of the expected warning.
type Case = (Target, fn(&Path), &'static [&'static str]);

const COPY_WARNING: &[&str] = &[
    "12 of 12 test samples are copies of training samples",
    "\"test/images/48.png\" and \"train/images/0.png\"",
];

const CASES: [Case; 11] = [
    (Target::Class, copy_training_images, COPY_WARNING),
    (Target::Mask, copy_training_images, COPY_WARNING),
    (Target::Boxes, copy_training_images, COPY_WARNING),
    (
        Target::Class,
        |root| {
            replace(
                root,
                "train/metadata.csv",
                "label\n",
                "label\nimages/0.png,plum\n",
            )
        },
        &[
            "conflicting labels for 1 sample",
            "\"train/images/0.png\", listed more than once",
        ],
    ),
    (
        Target::Mask,
        |root| {
            noise_image(0)
                .save(root.join("train/images/1.png"))
                .unwrap()
        },
        &[
            "conflicting labels for 1 sample",
            "\"train/images/0.png\" and \"train/images/1.png\"",
        ],
    ),
    (
        Target::Class,
        |root| replace(root, "train/metadata.csv", "apple", "Apple"),
        &["\"Apple\" (1 sample) and \"apple\" (19 samples)"],
    ),
    (
        Target::Class,
        |root| replace(root, "train/metadata.csv", "apple", "appel"),
        &["\"appel\" (1 sample) and \"apple\" (19 samples)"],
    ),
    (
        Target::Class,
        |root| {
            for file in ["train/images/1.png", "test/images/48.png"] {
                RgbImage::from_pixel(9, 9, Rgb([7, 0, 200]))
                    .save(root.join(file))
                    .unwrap();
            }
        },
        &["2 of 60 images are blank", "train/images/1.png"],
    ),
    (
        Target::Mask,
        |root| write_masks(root, SIDE, |_, _| 0),
        &["warning: 60 of 60 masks have a single value"],
    ),
    (
        Target::Mask,
        |root| write_masks(root, SIDE, |number, x| u8::from(x > 8 && number != 5)),
        &[
            "note: 1 of 60 masks have a single value",
            "train/images/5.png",
        ],
    ),
    (
        Target::Boxes,
        |root| write_coco(root, [8, 8, 14, 14]),
        &[
            "clipped (60 in 60 images)",
            "data.labels.box_format = \"xyxy\"",
        ],
    ),
];

#[test]
fn suspicious_content_gets_one_warning_with_counts_and_files() {
    for (target, corrupt, expected) in CASES {
        let dir = clean_dataset(target);
        corrupt(dir.path());
        let CommandOutput { code, stderr, .. } = validate(&dir);
        let warnings = stderr.lines().filter(|line| !line.starts_with(' '));
        assert_eq!(
            (code, warnings.count()),
            (Some(0), 1),
            "{expected:?}: {stderr}"
        );
        assert!(
            expected.iter().all(|expected| stderr.contains(expected)),
            "{expected:?}: {stderr}"
        );
    }
}

#[test]
fn suggested_xyxy_box_format_removes_the_warning() {
    let dir =
        clean_dataset(Target::Boxes).edit_spec("[data]", "[data]\nlabels.box_format = 'xyxy'");
    write_coco(dir.path(), [8, 8, 14, 14]);
    assert_eq!(validate(&dir).stderr, "");
}

#[test]
fn skipping_is_neither_suggested_nor_accepted_if_no_sample_would_remain() {
    let dir = clean_dataset(Target::Mask);
    write_masks(dir.path(), SIDE / 2, |_, x| u8::from(x > 4));
    let output = validate(&dir);
    assert_eq!(output.code, Some(1));
    assert!(!output.stderr.contains("on_broken"), "{}", output.stderr);
    let output = validate(&dir.edit_spec("[data]", "[data]\non_broken = 'skip'"));
    assert_eq!(output.code, Some(1));
    for expected in [
        "train/masks/0.png",
        "8x16 pixels",
        "the training split empty",
    ] {
        assert!(output.stderr.contains(expected), "{}", output.stderr);
    }
}

#[test]
fn test_split_too_large_for_workers_is_rejected() {
    let dir = clean_dataset(Target::Boxes);
    fs::remove_file(dir.path().join("test/annotations.json")).unwrap();
    let row = r#"{"file_name": "images/48.png", "objects": {"bbox": [[1, 1, 4, 4]], "category": ["lime"]}}"#;
    let rows = format!("{row}\n").repeat(56_000);
    fs::write(dir.path().join("test/metadata.jsonl"), rows).unwrap();
    let output = validate(&dir);
    assert_eq!(output.code, Some(1));
    assert!(
        output.stderr.contains("56000 samples") && output.stderr.contains("55924"),
        "{}",
        output.stderr
    );
}

#[test]
fn new_asks_for_the_format_of_boxes_that_fit_several() {
    let dir = clean_dataset(Target::Boxes);
    for (split, numbers) in SPLITS {
        let folder = dir.path().join(split);
        fs::remove_file(folder.join("annotations.json")).unwrap();
        let mut table = "file_name,label,bbox\n".to_owned();
        for number in numbers {
            table += &format!("images/{number}.png,{},4 4 6 6\n", class_name(number));
        }
        fs::write(folder.join("metadata.csv"), table).unwrap();
    }
    let new = ["new", ".", "--network=net.graph", "--out=new.toml"];
    let output = dir.convoy(&new);
    assert_eq!(output.code, Some(1), "{}", output.stderr);
    assert!(output.stderr.contains("--box-format"), "{}", output.stderr);

    let output = dir.convoy(&[&new[..], &["--box-format=cxcywh"]].concat());
    assert_eq!(output.code, Some(0), "{}", output.stderr);
    let spec = fs::read_to_string(dir.path().join("new.toml")).unwrap();
    assert!(spec.contains("box_format = \"cxcywh\""), "{spec}");
}

fn render_sheet(dir: &TestDir, flags: &[&str]) -> RgbImage {
    let output = dir.convoy(&[&["data", "show", "--out=sheet.png"], flags].concat());
    assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""));
    image::open(dir.path().join("sheet.png"))
        .unwrap()
        .into_rgb8()
}

/// Whether `sheet` contains `text` in black, compared pixel by pixel.
fn has_text(dir: &TestDir, sheet: &RgbImage, text: &str) -> bool {
    let (dx, dy) = Drawing::CHARACTER_PX;
    let mut drawing = Drawing::blank((dx * text.len() as u32, dy), [255; 3]);
    drawing.write(text, (0, 0), [0; 3]);
    drawing.save(&dir.path().join("text.png")).unwrap();
    let text = image::open(dir.path().join("text.png"))
        .unwrap()
        .into_rgb8();
    let is_black = |pixel: &Rgb<u8>| pixel.0 == [0; 3];
    let (x, y, _) = text
        .enumerate_pixels()
        .find(|pixel| is_black(pixel.2))
        .unwrap();
    let mut black = sheet.enumerate_pixels().filter(|pixel| is_black(pixel.2));
    black.any(|(left, top, _)| {
        text.enumerate_pixels().all(|(dx, dy, pixel)| {
            let actual =
                sheet.get_pixel_checked((left + dx).wrapping_sub(x), (top + dy).wrapping_sub(y));
            actual.is_some_and(|actual| is_black(actual) == is_black(pixel))
        })
    })
}

#[test]
fn sheet_names_classes_and_draws_masks_and_boxes_in_their_colours() {
    for target in [Target::Class, Target::Mask, Target::Boxes] {
        let dir = clean_dataset(target);
        let sheet = render_sheet(&dir, &["job.toml", "--split=test", "--count=6"]);
        let name = if target == Target::Mask { "1" } else { "lime" };
        assert!(has_text(&dir, &sheet, name));
        assert!(!has_text(&dir, &sheet, "pear"));
        // Require more blue than the legend has. The threshold is low because images and mask tints
        // are dark.
        let is_blue = |Rgb([red, _, blue]): &&Rgb<u8>| blue.saturating_sub(*red) > 60;
        let blue = sheet.pixels().filter(is_blue).count();
        assert_eq!(blue > 1_000, target != Target::Class, "{blue}");
    }
}

#[test]
fn sheet_follows_seed_and_augmentation_in_idx_and_cifar_files() {
    for (dir, spec) in [
        (TestDir::new(), "job.toml"),
        (TestDir::with_cifar(), "specs/job.toml"),
    ] {
        let show = |flag| render_sheet(&dir, &[spec, "--count=2", flag]);
        let (plain, test) = (show("--seed=1"), show("--split=test"));
        assert!(plain.height() > 240, "small images are enlarged");
        assert!(plain != show("--seed=2"));
        let augmented = "[data.augment]\ncrop_padding = 4\n[training]";
        replace(dir.path(), spec, "[training]", augmented);
        assert!(plain != show("--seed=1") && test == show("--split=test"));
    }
}

#[test]
fn data_show_rejects_missing_split_and_non_png_output() {
    let dir = TestDir::new();
    for (flag, code, expected) in [
        ("--split=validation", 1, "no validation split"),
        ("--out=job.toml", 2, "must end with .png"),
    ] {
        let output = dir.convoy(&["data", "show", "job.toml", flag]);
        assert!(
            output.code == Some(code) && output.stderr.contains(expected),
            "{output:?}"
        );
    }
    assert_eq!(dir.file_names(), ["data", "job.toml"]);
}
