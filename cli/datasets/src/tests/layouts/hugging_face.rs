//! Tests recognising and reading Parquet files with embedded images, as published on Hugging Face.

use convoy_common::spec::TaskName;
use serde_json::Value;

use super::parquet_writer::parquet_file;
use super::*;
use crate::tests::RED;

impl TestDataset<'_> {
    /// Writes one row per example, adding an `image` column with a red image.
    pub(super) fn write_parquet(
        &self,
        name: &str,
        features: &Value,
        row: impl Fn(&Example) -> Value,
    ) {
        let png = encode_image(
            &RgbImage::from_pixel(WIDTH, HEIGHT, RED).into(),
            ImageFormat::Png,
        );
        let rows = Vec::from_iter(self.examples.iter().map(|example| {
            let mut row = row(example);
            row["image"] = json!({"bytes": png, "path": "a.png"});
            row
        }));
        self.write(
            &format!("data/{name}.parquet"),
            parquet_file(&rows, features).unwrap(),
        );
    }

    fn write_parquet_splits(&self, features: &Value, row: impl Fn(&Example) -> Value) {
        self.train().write_parquet("train", features, &row);
        self.test().write_parquet("validation", features, &row);
    }

    fn class_label(&self) -> Value {
        json!({"_type": "ClassLabel", "names": self.class_names})
    }

    /// Asserts that every example is in its split with its image and target. Returns the notes.
    #[track_caller]
    fn assert_read(&self, target: Target, choices: &LayoutChoices) -> String {
        let read = self.read(self.root, target, choices).unwrap();
        for (test_dataset, split) in [
            (self.train(), &read.splits.train),
            (self.test(), &read.splits.test),
        ] {
            assert_eq!(split.len(), test_dataset.examples.len());
            assert!(target == Target::Mask || split.class_names() == self.class_names);
            for (index, example) in test_dataset.examples.iter().enumerate() {
                let mut sample = split.get(index, None).unwrap();
                assert_eq!(sample.pixels.to_bytes()[0], RED[0]);
                let values = sample
                    .fields
                    .pop()
                    .unwrap_or_else(|| vec![sample.label.unwrap() as f32]);
                assert_eq!(
                    Vec::from_iter(values.into_iter().map(f32::round)),
                    self.expected(example, target)
                );
            }
        }
        assert_eq!(self.streaming_mismatch(&read, target, choices), None);
        read.notes
    }

    fn chosen_task(&self, choices: &LayoutChoices) -> Option<TaskName> {
        let recognised = crate::recognise_task(&Files::default(), self.root, None, None, choices);
        recognised.unwrap().1.map(|stats| stats.task)
    }

    fn read_without_layout(&self, test: &str, target: Target) -> Result<ReadResult, String> {
        let [train, test] =
            ["train", test].map(|name| self.root.join(format!("data/{name}.parquet")));
        self.read_spec(ImagesSpec::new(train, Some(test)), target)
    }
}

pub(super) fn label_row(example: &Example) -> Value {
    json!({"label": example.class()})
}

pub(super) fn mask(example: &Example) -> Value {
    json!({"bytes": encode_image(&example.mask().into(), ImageFormat::Png)})
}

fn classes(example: &Example) -> Value {
    example.objects.iter().map(|object| object[0]).collect()
}

type Convention = fn([f64; 4]) -> [f64; 4];
const CORNERS: Convention = |[x, y, w, h]| [x, y, x + w, y + h];

fn boxes(example: &Example, convention: impl Fn([f64; 4]) -> [f64; 4]) -> Value {
    let numbers = |[_, numbers @ ..]: &[u32; 5]| json!(convention(numbers.map(f64::from)));
    example.objects.iter().map(numbers).collect()
}

fn choose_column(name: &str) -> LayoutChoices {
    LayoutChoices {
        columns: vec![name.to_owned()],
        ..LayoutChoices::default()
    }
}

#[test]
fn image_column_is_chosen_by_name_and_other_image_columns_are_reported() {
    for mask_column in ["a_mask", "mask"] {
        with_dataset(|test_dataset| {
            test_dataset.write_parquet_splits(
                &json!({"label": test_dataset.class_label()}),
                |example| json!({mask_column: mask(example), "label": example.class()}),
            );
            assert!(
                test_dataset
                    .assert_read(Target::Class, &LayoutChoices::default())
                    .contains(mask_column)
            );
            assert!(
                test_dataset
                    .read_without_layout("validation", Target::Class)
                    .unwrap()
                    .notes
                    .contains(mask_column)
            );
            assert_eq!(
                test_dataset.chosen_task(&choose_column(mask_column)),
                Some(TaskName::Segmentation)
            );
            test_dataset.assert_read(Target::Mask, &choose_column(mask_column));
        });
    }
}

#[test]
fn unlabelled_test_split_is_replaced_by_the_validation_split() {
    with_dataset(|test_dataset| {
        let features = json!({"label": test_dataset.class_label()});
        test_dataset.write_parquet_splits(&features, label_row);
        test_dataset.write_parquet("test", &features, |_| json!({"label": -1}));
        let notes = test_dataset.assert_read(Target::Class, &LayoutChoices::default());
        assert!(
            notes.contains("test.parquet\" is skipped, because it has no labels"),
            "{notes}"
        );
        let error = test_dataset
            .read_without_layout("test", Target::Class)
            .err()
            .unwrap();
        assert!(error.contains("none of its 33 rows has a label"), "{error}");
    });
}

#[test]
fn several_label_columns_are_offered_and_one_is_chosen() {
    with_dataset(|test_dataset| {
        let features = json!({"fine": test_dataset.class_label(), "coarse": {"names": ["a", "b"]}});
        test_dataset.write_parquet_splits(
            &features,
            |example| json!({"fine": example.class(), "coarse": example.class() % 2}),
        );
        for path in [
            test_dataset.root,
            &test_dataset.root.join("data/train.parquet"),
        ] {
            let error = test_dataset
                .read(path, Target::Class, &LayoutChoices::default())
                .err()
                .unwrap();
            assert!(
                error.contains("--column fine") && error.contains("--column coarse"),
                "{error}"
            );
        }
        test_dataset.assert_read(Target::Class, &choose_column("fine"));
    });
}

#[test]
fn boxes_are_read_in_each_convention() {
    let conventions: [Convention; 3] = [
        |xywh| xywh,
        CORNERS,
        |[x, y, w, h]| [x + w / 2.0, y + h / 2.0, w, h],
    ];
    for convention in conventions {
        for [unit_x, unit_y] in [[1.0; 2], [WIDTH, HEIGHT].map(f64::from)] {
            with_dataset(|test_dataset| {
                let mut test_dataset = test_dataset.clone();
                // Only boxes that touch the image's edge distinguish the conventions.
                test_dataset
                    .examples
                    .iter_mut()
                    .step_by(2)
                    .for_each(|example| example.objects[0][2] = HEIGHT - example.objects[0][4]);
                let scaled = |[x, y, w, h]: [f64; 4]| {
                    convention([x / unit_x, y / unit_y, w / unit_x, h / unit_y])
                };
                let features =
                    json!({"objects": {"feature": {"category": test_dataset.class_label()}}});
                test_dataset.write_parquet_splits(&features, |example| json!({"objects": {"bbox": boxes(example, scaled), "category": classes(example)}}));
                assert_eq!(
                    test_dataset.chosen_task(&LayoutChoices::default()),
                    Some(TaskName::Detection)
                );
                test_dataset.assert_read(Target::Boxes, &LayoutChoices::default());
            });
        }
    }
}

#[test]
fn boxes_may_be_an_object_list_or_have_a_separate_class_column() {
    let rows: [fn(&Example) -> Value; 2] = [
        |example| json!({"bboxes": boxes(example, CORNERS), "labels": classes(example)}),
        |example| json!({"fruit": Value::from_iter(example.objects.iter().map(|object| json!({"bbox": object[1..], "label": object[0]})))}),
    ];
    for row in rows {
        with_dataset(|test_dataset| {
            test_dataset.write_parquet_splits(&json!({"labels": {"feature": test_dataset.class_label()}, "fruit": [{"label": test_dataset.class_label()}]}), row);
            assert_eq!(
                test_dataset.chosen_task(&LayoutChoices::default()),
                Some(TaskName::Detection)
            );
            test_dataset.assert_read(Target::Boxes, &LayoutChoices::default());
        });
    }
}

#[test]
fn xyxy_boxes_read_as_xywh_get_a_warning() {
    with_dataset(|test_dataset| {
        test_dataset.write_parquet_splits(
            &json!({}),
            |example| json!({"objects": {"bbox": boxes(example, CORNERS), "category": classes(example)}}),
        );
        let notes = test_dataset
            .read_without_layout("validation", Target::Boxes)
            .unwrap()
            .notes;
        assert!(notes.contains("box_format = \"xyxy\""), "{notes}");
    });
}

#[test]
fn labels_that_are_images_are_masks() {
    with_dataset(|test_dataset| {
        test_dataset.write_parquet_splits(&json!({}), |example| json!({"label": mask(example)}));
        test_dataset.write_parquet("test", &json!({}), |_| json!({"label": {"bytes": null}}));
        assert_eq!(
            test_dataset.chosen_task(&LayoutChoices::default()),
            Some(TaskName::Segmentation)
        );
        assert!(
            test_dataset
                .assert_read(Target::Mask, &LayoutChoices::default())
                .contains("has no labels")
        );
        assert_eq!(
            test_dataset
                .read_without_layout("validation", Target::Mask)
                .unwrap()
                .notes,
            ""
        );
        assert!(
            test_dataset
                .read_without_layout("validation", Target::Class)
                .err()
                .unwrap()
                .contains("holds images, not classes")
        );
    });
}

#[test]
fn class_lists_select_the_multi_label_task() {
    with_dataset(|test_dataset| {
        test_dataset.write_parquet_splits(
            &json!({"fruit": {"feature": test_dataset.class_label()}}),
            |example| json!({"fruit": classes(example)}),
        );
        assert_eq!(
            test_dataset.chosen_task(&LayoutChoices::default()),
            Some(TaskName::MultiLabel)
        );
        test_dataset.assert_read(Target::Tags, &LayoutChoices::default());
    });
}

#[test]
fn shards_with_different_class_lists_and_a_split_column_are_matched_by_name() {
    with_dataset(|test_dataset| {
        let split = |example: &Example| test_dataset.expand("{s}", example);
        let (first, second) = (
            test_dataset.filter(|example| *example.id < *"im010"),
            test_dataset.filter(|example| *example.id >= *"im010"),
        );
        first.write_parquet(
            "part-0",
            &json!({"label": test_dataset.class_label()}),
            |example| json!({"label": example.class(), "split": split(example)}),
        );
        second.write_parquet(
            "part-1",
            &json!({"label": {"names": ["plum", "lime", "apple"]}}),
            |example| json!({"label": 2 - example.class(), "split": split(example)}),
        );
        assert!(
            test_dataset
                .assert_read(Target::Class, &LayoutChoices::default())
                .contains("a different class list")
        );
        let result = test_dataset.read_spec(
            ImagesSpec::new(test_dataset.root.into(), None),
            Target::Class,
        );
        assert!(result.unwrap().notes.contains("split_column = \"split\""));
    });
}
