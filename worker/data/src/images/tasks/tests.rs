use std::fs;
use std::path::PathBuf;

use convoy_common::ids::StepIndex;
use convoy_common::spec::ImagesSpec;
use convoy_common::task::{FieldKind, MISSING};
use image::{GrayImage, Luma, Rgb, RgbImage};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::*;
use crate::{Dataset, Draws, Sample};

/// Of files, and of what the network gets.
const SOURCE: (u32, u32) = (80, 40);
const IMAGES: [usize; 3] = [3, 20, 40];

struct Data(TempDir);

fn is_object(x: u32, y: u32) -> bool {
    (20..50).contains(&x) && (10..26).contains(&y)
}

impl Data {
    /// With a white rectangle in each of these images.
    fn new(images: &[&str]) -> Self {
        let data = Self(TempDir::new().unwrap());
        let image = RgbImage::from_fn(SOURCE.0, SOURCE.1, |x, y| {
            Rgb([255 * u8::from(is_object(x, y)); 3])
        });
        images
            .iter()
            .for_each(|name| image.save(data.path(name)).unwrap());
        data
    }

    fn path(&self, name: &str) -> PathBuf {
        let path = self.0.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        path
    }

    fn text(self, name: &str, text: &str) -> Self {
        fs::write(self.path(name), text).unwrap();
        self
    }

    fn mask(self, name: &str, value: u8) -> Self {
        let mask = GrayImage::from_fn(SOURCE.0, SOURCE.1, |x, y| {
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
            images: IMAGES,
            classes: 2,
            ..serde_json::from_value(task).unwrap()
        };
        let files = DataFiles::Images(ImagesSpec::new(self.path(train), Some(self.path(train))));
        Ok(open(
            &DataSpec {
                files,
                mean: vec![0.0; 3],
                std: vec![1.0; 3],
                augment,
            },
            &task,
        )?
        .train)
    }

    /// Of each sample, or why not.
    fn values(&self, train: &str, target: Value) -> Result<Vec<Vec<f32>>, String> {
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

fn boxes() -> Value {
    json!({"name": "boxes", "kind": "boxes", "length": 1, "nms_iou": 0.5})
}

fn mask(ignore: Option<u16>) -> Value {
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
            Data::new(&["JPEGImages/a.png", "JPEGImages/b.png"])
                .text("Annotations/a.xml", voc)
                .text(list, "a\r\n"),
            list,
        ),
        (Data::new(&["set/a.png"]).text("set/a.xml", voc), "set"),
        (Data::new(&["val2017/a.png"]).text(file, coco), file),
        (
            Data::new(&["set/a.png"]).text("set/_annotations.coco.json", coco),
            "set",
        ),
        (
            Data::new(&["images/train/a.png"]).text("labels/train/a.txt", YOLO),
            "images/train",
        ),
        (
            Data::new(&["train/images/a.b.png"]).text("train/labels/a.b.txt", YOLO),
            "train",
        ),
        (
            Data::new(&["set/a.png"]).text("set/metadata.jsonl", line),
            "set",
        ),
    ];
    for (data, train) in layouts {
        assert_eq!(
            data.values(train, boxes()).unwrap(),
            [[10.0, 5.0, 25.0, 13.0, 0.0, 0.0]],
            "{train}"
        );
    }
}

#[test]
fn masks_boxes_and_second_images_follow_every_move_of_their_image() {
    let data = Data::new(&["set/images/a.png", "set/clean/a.png"])
        .mask("set/masks/a.png", 1)
        .text("set/labels/a.txt", YOLO);
    let task = json!({"targets": [mask(Some(255)), boxes(), {"name": "clean", "kind": "image"}]});
    let augment = AugmentSpec {
        random_resized_crop: Some([0.6, 1.0]),
        flip: true,
        vertical_flip: true,
        rotation: 20.0,
        crop_padding: 2,
        ..AugmentSpec::default()
    };
    let set = data.open("set", task, augment).unwrap();
    let mut seen = std::collections::BTreeSet::new();
    for position in 0..50 {
        let Sample { pixels, fields, .. } = set
            .get(0, Some(Draws::of(1, 1, StepIndex(0), position)))
            .unwrap();
        let mut around = [f32::MAX, f32::MAX, 0.0, 0.0];
        for (place, (pixel, class)) in pixels.to_bytes().iter().zip(&fields[0]).enumerate() {
            assert!(
                if *class == 1.0 {
                    *pixel > 50
                } else {
                    *pixel < 160
                },
                "{position}: {pixel} is {class}"
            );
            assert_eq!((255.0 * fields[2][place]).round(), f32::from(*pixel));
            let (x, y) = ((place % IMAGES[2]) as f32, (place / IMAGES[2]) as f32);
            if *class == 1.0 {
                around = [
                    around[0].min(x),
                    around[1].min(y),
                    around[2].max(x + 1.0),
                    around[3].max(y + 1.0),
                ];
            }
        }
        assert!(
            around
                .iter()
                .zip(&fields[1])
                .all(|(one, other)| (one - other).abs() <= 1.6),
            "{around:?}, {:?}",
            fields[1]
        );
        seen.insert(around.map(f32::to_bits));
    }
    assert!(seen.len() > 30);
}

#[test]
fn what_is_missing_is_not_taken_for_nothing() {
    let table = "File Name;Labels;label;text;age\na.png;\"['cat', 'dog']\";1.0;ab;2,5\na.png;[];0.0;b;NA\na.png;;;;\n";
    let data = Data::new(&["a.png"]).text("metadata.csv", table);
    let values = |target| data.values("metadata.csv", target).unwrap();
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

    let data = data.text("metadata.csv", "file_name,Cat,Dog\na.png,,1\n");
    let task =
        json!({"class_names": ["Cat", "Dog"], "targets": [{"name": "labels", "kind": "classes"}]});
    let set = data
        .open("metadata.csv", task, AugmentSpec::default())
        .unwrap();
    assert_eq!(set.get(0, None).unwrap().fields, [[MISSING, 1.0]]);
}

#[test]
fn pixels_of_masks_are_classes_or_ignored_or_refused() {
    let middle = |value, ignore| {
        let data = Data::new(&["set/images/a.png"]).mask("set/masks/a.png", value);
        data.values("set", mask(ignore))
            .map(|masks| masks[0][10 * IMAGES[2] + 20])
    };
    assert_eq!(middle(11, Some(11)), Ok(MISSING));
    assert_eq!(middle(255, None), Ok(1.0));
    assert!(
        middle(11, Some(255))
            .unwrap_err()
            .contains("\"ignore\": 11")
    );
    assert!(
        middle(255, Some(255))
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
    let values = masks::values(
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
fn wrong_targets_are_refused_with_their_place_and_the_cure() {
    let text = json!({"name": "text", "kind": "text", "length": 2, "alphabet": "ab"});
    let cases = [
        (
            "labels/a.txt",
            "0 20 10 30 16",
            boxes(),
            "a.txt\" can't be used: line 1 is \"0 20 10 30 16\"; YOLO's lines",
        ),
        (
            "labels/a.txt",
            &YOLO.repeat(2),
            boxes(),
            "2 boxes, and the network takes 1",
        ),
        (
            "labels/a.xml",
            "<annotation><object>",
            boxes(),
            "no annotation of Pascal VOC",
        ),
        (
            "masks/a.jpg",
            "JFIF",
            mask(None),
            "this is text that begins",
        ),
        (
            "other/a.txt",
            "",
            mask(None),
            "takes \"mask\", and the data have nothing but images",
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
        let said = Data::new(&["set/images/a.png"])
            .text(&format!("set/{file}"), content)
            .values("set", target)
            .unwrap_err();
        assert!(said.contains(reason), "{said}");
    }
}

#[test]
fn boxes_of_an_image_that_was_scaled_are_scaled_and_those_of_a_turned_one_refused() {
    let read = |width: u32, height: u32| {
        let coco = json!({"images": [{"id": 1, "file_name": "a.png", "width": width, "height": height}], "categories": [{"id": 1, "name": "cell"}],
            "annotations": [{"image_id": 1, "category_id": 1, "bbox": [40, 20, 60, 32]}]});
        Data::new(&["a.png"])
            .text("a.json", &coco.to_string())
            .values("a.json", boxes())
    };
    assert_eq!(read(160, 80).unwrap(), [[10.0, 5.0, 25.0, 13.0, 0.0, 0.0]]);
    assert!(
        read(40, 80)
            .unwrap_err()
            .contains("its boxes are for 40x80")
    );
}

#[test]
fn classes_go_by_their_names_and_never_become_others() {
    let class = |yaml: &str, names: &[&str]| {
        let data = Data::new(&["images/train/a.png"])
            .text("labels/train/a.txt", "1 0.5 0.5 0.1 0.1")
            .text("data.yaml", yaml);
        let set = data.open(
            "images/train",
            json!({"class_names": names, "targets": [boxes()]}),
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
fn gaps_in_numbers_keep_their_places_and_are_told_or_refused() {
    let data =
        Data::new(&["a.png"]).text("a.tsv", "file_name\tsize\na.png\t1,,3\na.png\t1,5;2,5\n");
    let size = json!({"name": "size", "kind": "numbers", "length": 3});
    assert_eq!(
        format!("{:?}", data.values("a.tsv", size.clone()).unwrap()),
        "[[1.0, NaN, 3.0], [1.5, 2.5, NaN]]"
    );
    let notes = data
        .open("a.tsv", json!({"targets": [size]}), AugmentSpec::default())
        .unwrap()
        .notes();
    assert!(
        notes[0].starts_with("1 of 2 samples lack \"size\"")
            && notes[1].contains("repeat the image"),
        "{notes:?}"
    );
    assert!(
        data.open("a.tsv", json!({"inputs": [size]}), AugmentSpec::default())
            .is_err()
    );
}

#[test]
fn training_split_for_a_model_lacks_the_shares_that_training_left_out() {
    let names = Vec::from_iter((0..30).map(|number| format!("all/{}/{number}.png", number % 2)));
    let data = Data::new(&Vec::from_iter(names.iter().map(String::as_str)));
    let images = ImagesSpec {
        test_share: Some(0.3),
        validation_share: Some(0.3),
        ..ImagesSpec::new(data.path("all"), None)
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
fn table_whose_targets_are_all_empty_is_refused() {
    let data = Data::new(&["a.png", "b.png"]).text("a.csv", "file_name,size\na.png,\nb.png,\n");
    let size = json!({"name": "size", "kind": "numbers", "length": 1});
    let strict = crate::Files::default().strict(true);
    let error = strict.scope(|| data.values("a.csv", size)).unwrap_err();
    assert!(error.contains("no sample has a target"), "{error}");
}
