//! What `convoy validate` finds in the content of samples, and the sheet of `convoy data show`.
#![expect(clippy::unwrap_used, reason = "a test that can't go on should panic")]

use std::fs;
use std::path::Path;

use convoy_common::order::SplitMix64;
use convoy_data::Drawing;
use convoy_network::example;
use image::{GrayImage, Luma, Rgb, RgbImage};
use serde_json::{Value, json};

use crate::fixture::{Place, Ran};

const SIDE: u32 = 16;
const NAMES: [&str; 3] = ["apple", "lime", "plum"];
const SPLITS: [(&str, std::ops::Range<u32>); 2] = [("train", 0..48), ("test", 48..60)];

#[derive(Clone, Copy, PartialEq)]
enum Target {
    Class,
    Mask,
    Boxes,
}

fn photo(number: u32) -> RgbImage {
    let mut draws = SplitMix64::new(number.into());
    RgbImage::from_fn(SIDE, SIDE, |_, _| Rgb([draws.draw() as u8 % 40; 3]))
}

fn name(number: u32) -> &'static str {
    NAMES[number as usize % 3]
}

/// Writes `train/annotations.json` and that of `test`, with this `bbox` in every image.
fn write_coco(root: &Path, bbox: [u32; 4]) {
    for (split, numbers) in SPLITS {
        let image = |id| json!({"id": id, "file_name": format!("images/{id}.png")});
        let object = |id| json!({"id": id, "image_id": id, "category_id": id % 3, "bbox": bbox});
        let coco = json!({
            "images": Vec::from_iter(numbers.clone().map(image)),
            "annotations": Vec::from_iter(numbers.map(object)),
            "categories": Vec::from_iter((0..3).map(|id| json!({"id": id, "name": name(id)}))),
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

/// 48 training and 12 test images of noise, with nothing to warn of, and `job.toml` for them.
fn clean(target: Target) -> Place {
    let place = Place::new();
    let root = place.path();
    for (split, numbers) in SPLITS {
        fs::create_dir_all(root.join(split).join("images")).unwrap();
        let mut table = "file_name,label\n".to_owned();
        for number in numbers {
            photo(number)
                .save(root.join(format!("{split}/images/{number}.png")))
                .unwrap();
            table += &format!("images/{number}.png,{}\n", name(number));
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
    place
}

fn replace(root: &Path, file: &str, old: &str, new: &str) {
    let text = fs::read_to_string(root.join(file)).unwrap();
    assert!(text.contains(old), "{old} is not in {file}");
    fs::write(root.join(file), text.replacen(old, new, 1)).unwrap();
}

fn validate(place: &Place) -> Ran {
    let mut ran = place.convoy(&["validate", "job.toml"]);
    let root = place.path().canonicalize().unwrap();
    ran.err = ran.err.replace(&format!("{}/", root.display()), "");
    ran
}

fn copy_training_images(root: &Path) {
    for number in 0..12 {
        // In another encoding.
        let copy = image::DynamicImage::from(photo(number)).into_luma8();
        copy.save(root.join(format!("test/images/{}.png", 48 + number)))
            .unwrap();
    }
}

#[test]
fn clean_data_get_no_warning() {
    for target in [Target::Class, Target::Mask, Target::Boxes] {
        let ran = validate(&clean(target));
        assert_eq!((ran.code, ran.err.as_str()), (Some(0), ""));
    }
}

/// A task, what is done to its clean data, and the words of the one warning.
type Case = (Target, fn(&Path), &'static [&'static str]);

const COPIES: &[&str] = &[
    "12 of 12 test samples are copies of training samples",
    "\"test/images/48.png\" and \"train/images/0.png\"",
];

const CASES: [Case; 11] = [
    (Target::Class, copy_training_images, COPIES),
    (Target::Mask, copy_training_images, COPIES),
    (Target::Boxes, copy_training_images, COPIES),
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
        |root| photo(0).save(root.join("train/images/1.png")).unwrap(),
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
        &["warning: 60 of 60 masks hold one value"],
    ),
    (
        Target::Mask,
        |root| write_masks(root, SIDE, |number, x| u8::from(x > 8 && number != 5)),
        &["note: 1 of 60 masks hold one value", "train/images/5.png"],
    ),
    (
        Target::Boxes,
        |root| write_coco(root, [8, 8, 14, 14]),
        &[
            "clipped, 60 in 60 images",
            "data.labels.box_format = \"xyxy\"",
        ],
    ),
];

#[test]
fn suspicious_content_gets_one_warning_with_counts_and_files() {
    for (target, spoil, words) in CASES {
        let place = clean(target);
        spoil(place.path());
        let Ran { code, err, .. } = validate(&place);
        let warnings = err.lines().filter(|line| !line.starts_with(' '));
        assert_eq!((code, warnings.count()), (Some(0), 1), "{words:?}: {err}");
        assert!(
            words.iter().all(|words| err.contains(words)),
            "{words:?}: {err}"
        );
    }
}

#[test]
fn advice_for_boxes_with_corners_ends_the_warning() {
    let place = clean(Target::Boxes).with("[data]", "[data]\nlabels.box_format = 'xyxy'");
    write_coco(place.path(), [8, 8, 14, 14]);
    assert_eq!(validate(&place).err, "");
}

#[test]
fn skipping_is_neither_advised_nor_accepted_where_it_leaves_nothing() {
    let place = clean(Target::Mask);
    write_masks(place.path(), SIDE / 2, |_, x| u8::from(x > 4));
    let ran = validate(&place);
    assert_eq!(ran.code, Some(1));
    assert!(!ran.err.contains("on_broken"), "{}", ran.err);
    let ran = validate(&place.with("[data]", "[data]\non_broken = 'skip'"));
    assert_eq!(ran.code, Some(1));
    for words in [
        "train/masks/0.png",
        "8x16 pixels",
        "nothing of the training split",
    ] {
        assert!(ran.err.contains(words), "{}", ran.err);
    }
}

#[test]
fn test_split_beyond_the_limit_of_workers_is_refused() {
    let place = clean(Target::Boxes);
    fs::remove_file(place.path().join("test/annotations.json")).unwrap();
    let row = r#"{"file_name": "images/48.png", "objects": {"bbox": [[1, 1, 4, 4]], "category": ["lime"]}}"#;
    let rows = format!("{row}\n").repeat(56_000);
    fs::write(place.path().join("test/metadata.jsonl"), rows).unwrap();
    let ran = validate(&place);
    assert_eq!(ran.code, Some(1));
    assert!(
        ran.err.contains("56000 samples") && ran.err.contains("55924"),
        "{}",
        ran.err
    );
}

fn sheet(place: &Place, flags: &[&str]) -> RgbImage {
    let ran = place.convoy(&[&["data", "show", "--out=sheet.png"], flags].concat());
    assert_eq!((ran.code, ran.err.as_str()), (Some(0), ""));
    image::open(place.path().join("sheet.png"))
        .unwrap()
        .into_rgb8()
}

/// Whether `sheet` has `text` in black, pixel by pixel.
fn has_text(place: &Place, sheet: &RgbImage, text: &str) -> bool {
    let (across, down) = Drawing::CHARACTER_PX;
    let mut drawing = Drawing::blank((across * text.len() as u32, down), [255; 3]);
    drawing.write(text, (0, 0), [0; 3]);
    drawing.save(&place.path().join("text.png")).unwrap();
    let text = image::open(place.path().join("text.png"))
        .unwrap()
        .into_rgb8();
    let is_black = |pixel: &Rgb<u8>| pixel.0 == [0; 3];
    let (x, y, _) = text
        .enumerate_pixels()
        .find(|pixel| is_black(pixel.2))
        .unwrap();
    let mut black = sheet.enumerate_pixels().filter(|pixel| is_black(pixel.2));
    black.any(|(left, top, _)| {
        text.enumerate_pixels().all(|(across, down, pixel)| {
            let found = sheet.get_pixel_checked(
                (left + across).wrapping_sub(x),
                (top + down).wrapping_sub(y),
            );
            found.is_some_and(|found| is_black(found) == is_black(pixel))
        })
    })
}

#[test]
fn sheet_names_classes_and_draws_masks_and_boxes_in_their_colours() {
    for target in [Target::Class, Target::Mask, Target::Boxes] {
        let place = clean(target);
        let sheet = sheet(&place, &["job.toml", "--split=test", "--count=6"]);
        let name = if target == Target::Mask { "1" } else { "lime" };
        assert!(has_text(&place, &sheet, name));
        assert!(!has_text(&place, &sheet, "pear"));
        // More than the legend has: the images are dark, and so are the tints of masks.
        let is_blue = |Rgb([red, _, blue]): &&Rgb<u8>| blue.saturating_sub(*red) > 60;
        let blue = sheet.pixels().filter(is_blue).count();
        assert_eq!(blue > 1_000, target != Target::Class, "{blue}");
    }
}

#[test]
fn sheet_follows_seed_and_augmentation_in_idx_and_cifar_files() {
    for (place, spec) in [
        (Place::new(), "job.toml"),
        (Place::of_cifar(), "specs/job.toml"),
    ] {
        let show = |flag| sheet(&place, &[spec, "--count=2", flag]);
        let (plain, test) = (show("--seed=1"), show("--split=test"));
        assert!(plain.height() > 240, "small images are enlarged");
        assert!(plain != show("--seed=2"));
        let augmented = "[data.augment]\ncrop_padding = 4\n[training]";
        replace(place.path(), spec, "[training]", augmented);
        assert!(plain != show("--seed=1") && test == show("--split=test"));
    }
}

#[test]
fn sheet_of_a_missing_split_or_over_another_kind_of_file_is_refused() {
    let place = Place::new();
    for (flag, code, words) in [
        ("--split=validation", 1, "no validation split"),
        ("--out=job.toml", 2, "must end with .png"),
    ] {
        let ran = place.convoy(&["data", "show", "job.toml", flag]);
        assert!(ran.code == Some(code) && ran.err.contains(words), "{ran:?}");
    }
    assert_eq!(place.names(), ["data", "job.toml"]);
}
