use std::fs;
use std::path::PathBuf;

use convoy_common::ids::StepIndex;
use convoy_common::spec::{DataFiles, ImagesSpec};
use convoy_common::task::{FieldKind, MISSING};
use image::{GrayImage, Luma, Rgb, RgbImage};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::*;
use crate::{Dataset, Sample, SampleRng};

/// Width and height of the image files.
const SOURCE_SIZE: (u32, u32) = (80, 40);
const INPUT_SHAPE: [usize; 3] = [3, 20, 40];

struct Fixture(TempDir, Files);

fn is_object(x: u32, y: u32) -> bool {
    (20..50).contains(&x) && (10..26).contains(&y)
}

impl Fixture {
    /// Writes the named images, each with the same white rectangle.
    fn new(images: &[&str]) -> Self {
        let fixture = Self(TempDir::new().unwrap(), Files::default());
        let image = RgbImage::from_fn(SOURCE_SIZE.0, SOURCE_SIZE.1, |x, y| {
            Rgb([255 * u8::from(is_object(x, y)); 3])
        });
        images
            .iter()
            .for_each(|name| image.save(fixture.path(name)).unwrap());
        fixture
    }

    fn path(&self, name: &str) -> PathBuf {
        let path = self.0.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        path
    }

    fn with_text(self, name: &str, text: &str) -> Self {
        fs::write(self.path(name), text).unwrap();
        self
    }

    fn with_mask(self, name: &str, value: u8) -> Self {
        let mask = GrayImage::from_fn(SOURCE_SIZE.0, SOURCE_SIZE.1, |x, y| {
            Luma([value * u8::from(is_object(x, y))])
        });
        mask.save(self.path(name)).unwrap();
        self
    }

    fn open(
        &self,
        train: &str,
        task: Value,
        augment: AugmentSpec,
    ) -> Result<Arc<dyn Dataset>, DataError> {
        let task = Task {
            images: INPUT_SHAPE,
            classes: 2,
            ..serde_json::from_value(task).unwrap()
        };
        let files = DataFiles::Images(ImagesSpec::new(self.path(train), Some(self.path(train))));
        let data = DataSpec {
            files,
            mean: vec![0.0; 3],
            std: vec![1.0; 3],
            augment,
        };
        Ok(self.1.open(&data, None, Some(&task))?.train)
    }

    /// Each sample's values for `target`, or the error message.
    fn target_values(&self, train: &str, target: Value) -> Result<Vec<Vec<f32>>, String> {
        let read = self
            .open(train, json!({"targets": [target]}), AugmentSpec::default())
            .and_then(|set| {
                (0..set.len())
                    .map(|index| Ok(set.get(index, None)?.fields.remove(0)))
                    .collect()
            });
        read.map_err(|error| error.to_string())
    }
}

fn boxes_target() -> Value {
    json!({"name": "boxes", "kind": "boxes", "length": 1, "nms_iou": 0.5})
}

fn mask_target(ignore: Option<u16>) -> Value {
    json!({"name": "mask", "kind": "mask", "ignore": ignore})
}

const YOLO: &str = "0 0.4375 0.45 0.375 0.4\r\n";

#[test]
fn voc_coco_yolo_and_manifests_give_the_same_boxes() {
    let voc = "\u{feff}<annotation><object><name>cell</name><bndbox><xmin>20</xmin><ymin> 10 </ymin><xmax>50.0</xmax><ymax>26</ymax></bndbox></object></annotation>";
    let coco = r#"{"images": [{"id": 7, "file_name": "a.png"}], "categories": [{"id": 18, "name": "cell"}],
        "annotations": [{"image_id": 7, "category_id": 18, "bbox": [20, 10, 30, 16]}]}"#;
    let line = r#"{"file_name": "a.png", "objects": {"bbox": [[20, 10, 30, 16]], "categories": ["cell"]}}"#;
    let (list, file) = (
        "ImageSets/Main/train.txt",
        "annotations/instances_val2017.json",
    );
    let layouts = [
        (
            Fixture::new(&["JPEGImages/a.png", "JPEGImages/b.png"])
                .with_text("Annotations/a.xml", voc)
                .with_text(list, "a\r\n"),
            list,
        ),
        (
            Fixture::new(&["set/a.png"]).with_text("set/a.xml", voc),
            "set",
        ),
        (Fixture::new(&["val2017/a.png"]).with_text(file, coco), file),
        (
            Fixture::new(&["set/a.png"]).with_text("set/_annotations.coco.json", coco),
            "set",
        ),
        (
            Fixture::new(&["images/train/a.png"]).with_text("labels/train/a.txt", YOLO),
            "images/train",
        ),
        (
            Fixture::new(&["train/images/a.b.png"]).with_text("train/labels/a.b.txt", YOLO),
            "train",
        ),
        (
            Fixture::new(&["set/a.png"]).with_text("set/metadata.jsonl", line),
            "set",
        ),
    ];
    for (fixture, train) in layouts {
        assert_eq!(
            fixture.target_values(train, boxes_target()).unwrap(),
            [[10.0, 5.0, 25.0, 13.0, 0.0, 0.0]],
            "{train}"
        );
    }
}

#[test]
fn masks_boxes_and_target_images_are_augmented_with_their_image() {
    let fixture = Fixture::new(&["set/images/a.png", "set/clean/a.png"])
        .with_mask("set/masks/a.png", 1)
        .with_text("set/labels/a.txt", YOLO);
    let task = json!({"targets": [mask_target(Some(255)), boxes_target(), {"name": "clean", "kind": "image"}]});
    let augment = AugmentSpec {
        random_resized_crop: Some([0.6, 1.0]),
        flip: true,
        vertical_flip: true,
        rotation: 20.0,
        crop_padding: 2,
        ..AugmentSpec::default()
    };
    let set = fixture.open("set", task, augment).unwrap();
    let mut seen = std::collections::BTreeSet::new();
    for position in 0..50 {
        let Sample { pixels, fields, .. } = set
            .get(0, Some(SampleRng::new(1, 1, StepIndex(0), position)))
            .unwrap();
        let mut bounds = [f32::MAX, f32::MAX, 0.0, 0.0];
        for (offset, (pixel, class)) in pixels.to_bytes().iter().zip(&fields[0]).enumerate() {
            assert!(
                if *class == 1.0 {
                    *pixel > 50
                } else {
                    *pixel < 160
                },
                "{position}: {pixel} is {class}"
            );
            assert_eq!((255.0 * fields[2][offset]).round(), f32::from(*pixel));
            let (x, y) = (
                (offset % INPUT_SHAPE[2]) as f32,
                (offset / INPUT_SHAPE[2]) as f32,
            );
            if *class == 1.0 {
                bounds = [
                    bounds[0].min(x),
                    bounds[1].min(y),
                    bounds[2].max(x + 1.0),
                    bounds[3].max(y + 1.0),
                ];
            }
        }
        assert!(
            bounds
                .iter()
                .zip(&fields[1])
                .all(|(from_mask, from_box)| (from_mask - from_box).abs() <= 1.6),
            "{bounds:?}, {:?}",
            fields[1]
        );
        seen.insert(bounds.map(f32::to_bits));
    }
    assert!(seen.len() > 30);
}

#[test]
fn missing_targets_are_distinct_from_empty_ones() {
    let table = "File Name;Labels;label;text;age\na.png;\"['cat', 'dog']\";1.0;ab;2,5\na.png;[];0.0;b;NA\na.png;;;;\n";
    let fixture = Fixture::new(&["a.png"]).with_text("metadata.csv", table);
    let values = |target| fixture.target_values("metadata.csv", target).unwrap();
    assert_eq!(
        values(json!({"name": "labels", "kind": "classes"})),
        [[1.0; 2], [0.0; 2], [MISSING; 2]]
    );
    assert_eq!(
        values(json!({"name": "label", "kind": "class"})),
        [[1.0], [0.0], [MISSING]]
    );
    assert_eq!(
        values(json!({"name": "text", "kind": "text", "length": 2, "alphabet": "ab"})),
        [[1.0, 2.0], [2.0, 0.0], [MISSING; 2]]
    );
    let ages = values(json!({"name": "age", "kind": "numbers", "length": 1})).concat();
    assert!(ages[0] == 2.5 && ages[1].is_nan() && ages[2].is_nan());

    let fixture = fixture.with_text("metadata.csv", "file_name,Cat,Dog\na.png,,1\n");
    let task =
        json!({"class_names": ["Cat", "Dog"], "targets": [{"name": "labels", "kind": "classes"}]});
    let set = fixture
        .open("metadata.csv", task, AugmentSpec::default())
        .unwrap();
    assert_eq!(set.get(0, None).unwrap().fields, [[MISSING, 1.0]]);
}

#[test]
fn mask_pixels_become_classes_or_are_ignored_or_rejected() {
    let centre_class = |value, ignore| {
        let fixture = Fixture::new(&["set/images/a.png"]).with_mask("set/masks/a.png", value);
        fixture
            .target_values("set", mask_target(ignore))
            .map(|masks| masks[0][10 * INPUT_SHAPE[2] + 20])
    };
    assert_eq!(centre_class(11, Some(11)), Ok(MISSING));
    assert_eq!(centre_class(255, None), Ok(1.0));
    assert!(
        centre_class(11, Some(255))
            .unwrap_err()
            .contains("\"ignore\": 11")
    );
    assert!(
        centre_class(255, Some(255))
            .unwrap_err()
            .contains("hold only 0 and 255")
    );
}

#[test]
fn mask_with_a_palette_gives_its_indexes() {
    let mut bytes = Vec::new();
    let mut encoder = png::Encoder::new(&mut bytes, 3, 1);
    encoder.set_color(png::ColorType::Indexed);
    encoder.set_depth(png::BitDepth::Two);
    encoder.set_palette(vec![0, 0, 0, 128, 0, 0, 0, 128, 0]);
    encoder
        .write_header()
        .unwrap()
        .write_image_data(&[0b1000_0100])
        .unwrap();
    let values = masks::decode_values(
        &bytes,
        (3, 1),
        &FieldKind::Mask { ignore: None },
        &Task {
            classes: 3,
            ..Task::default()
        },
        &MasksSpec::default(),
    );
    assert_eq!(values, Ok(vec![2.0, 0.0, 1.0]));
}

#[test]
fn invalid_targets_are_rejected_with_location_and_hint() {
    let text = json!({"name": "text", "kind": "text", "length": 2, "alphabet": "ab"});
    let cases = [
        (
            "labels/a.txt",
            "0 20 10 30 16",
            boxes_target(),
            "a.txt\" can't be used: line 1 is \"0 20 10 30 16\"; a YOLO label",
        ),
        (
            "labels/a.txt",
            &YOLO.repeat(2),
            boxes_target(),
            "2 boxes, but the model takes at most 1",
        ),
        (
            "labels/a.xml",
            "<annotation><object>",
            boxes_target(),
            "not a Pascal VOC annotation",
        ),
        (
            "masks/a.jpg",
            "JFIF",
            mask_target(None),
            "this is text that begins",
        ),
        (
            "other/a.txt",
            "",
            mask_target(None),
            "needs \"mask\", but the data has only images",
        ),
        (
            "metadata.csv",
            "file_name,text\nimages/a.png,ax",
            text,
            "line 2: text: 'x' is not in",
        ),
        (
            "metadata.csv",
            "file_name,tags\nimages/a.png,a|b|c",
            json!({"name": "tags", "kind": "classes"}),
            "--classes 3",
        ),
    ];
    for (file, content, target, reason) in cases {
        let error = Fixture::new(&["set/images/a.png"])
            .with_text(&format!("set/{file}"), content)
            .target_values("set", target)
            .unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn boxes_are_scaled_for_resized_images_and_rejected_for_rotated_ones() {
    let read = |width: u32, height: u32| {
        let coco = json!({"images": [{"id": 1, "file_name": "a.png", "width": width, "height": height}], "categories": [{"id": 1, "name": "cell"}],
            "annotations": [{"image_id": 1, "category_id": 1, "bbox": [40, 20, 60, 32]}]});
        Fixture::new(&["a.png"])
            .with_text("a.json", &coco.to_string())
            .target_values("a.json", boxes_target())
    };
    assert_eq!(read(160, 80).unwrap(), [[10.0, 5.0, 25.0, 13.0, 0.0, 0.0]]);
    assert!(read(40, 80).unwrap_err().contains("annotated at 40x80"));
}

#[test]
fn classes_are_matched_by_name_and_unknown_names_are_rejected() {
    let class = |yaml: &str, names: &[&str]| {
        let fixture = Fixture::new(&["images/train/a.png"])
            .with_text("labels/train/a.txt", "1 0.5 0.5 0.1 0.1")
            .with_text("data.yaml", yaml);
        let set = fixture.open(
            "images/train",
            json!({"class_names": names, "targets": [boxes_target()]}),
            AugmentSpec::default(),
        );
        set.map(|set| set.get(0, None).unwrap().fields[0][4]).ok()
    };
    assert_eq!(class("nc: 2", &[]), Some(1.0));
    assert_eq!(class("nc: 2", &["dog", "cat"]), Some(1.0));
    assert_eq!(class("names: ['cat', dog]", &["dog", "cat"]), Some(0.0));
    assert_eq!(
        class("names:\n  1: dog\n  0: cat\nnc: 2", &["dog", "cat"]),
        Some(0.0)
    );
    assert_eq!(class("names: [cat, bird]", &["dog", "cat"]), None);
}

#[test]
fn missing_numbers_are_nan_in_targets_and_rejected_in_inputs() {
    let fixture = Fixture::new(&["a.png"])
        .with_text("a.tsv", "file_name\tsize\na.png\t1,,3\na.png\t1,5;2,5\n");
    let size = json!({"name": "size", "kind": "numbers", "length": 3});
    assert_eq!(
        format!(
            "{:?}",
            fixture.target_values("a.tsv", size.clone()).unwrap()
        ),
        "[[1.0, NaN, 3.0], [1.5, 2.5, NaN]]"
    );
    let notes = fixture
        .open("a.tsv", json!({"targets": [size]}), AugmentSpec::default())
        .unwrap()
        .notes();
    assert!(
        notes[0].starts_with("1 of 2 samples have missing values in \"size\"")
            && notes[1].contains("use the same image"),
        "{notes:?}"
    );
    assert!(
        fixture
            .open("a.tsv", json!({"inputs": [size]}), AugmentSpec::default())
            .is_err()
    );
}

#[test]
fn labelled_training_images_exclude_held_out_shares() {
    let names = Vec::from_iter((0..30).map(|number| format!("all/{}/{number}.png", number % 2)));
    let fixture = Fixture::new(&Vec::from_iter(names.iter().map(String::as_str)));
    let images = ImagesSpec {
        test_share: Some(0.3),
        validation_share: Some(0.3),
        ..ImagesSpec::new(fixture.path("all"), None)
    };
    let classes = ["0", "1"].map(str::to_owned);
    let listed = crate::labelled_images(&images, Split::Train, &classes).unwrap();
    let spec = DataSpec {
        files: DataFiles::Images(images),
        mean: vec![0.0; 3],
        std: vec![1.0; 3],
        augment: AugmentSpec::default(),
    };
    let splits = crate::Files::default().open(&spec, None, None).unwrap();
    assert_eq!(listed.len(), splits.train.len());
}

#[test]
fn table_with_only_empty_targets_is_rejected() {
    let fixture =
        Fixture::new(&["a.png", "b.png"]).with_text("a.csv", "file_name,size\na.png,\nb.png,\n");
    let size = json!({"name": "size", "kind": "numbers", "length": 1});
    let strict = Fixture(fixture.0, Files::default().strict(true));
    let error = strict.target_values("a.csv", size).unwrap_err();
    assert!(error.contains("no sample has a target"), "{error}");
}
