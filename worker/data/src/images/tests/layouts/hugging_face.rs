//! Parquet files with images, as Hugging Face publishes them.

use convoy_common::spec::TaskName;
use serde_json::Value;

use super::parquet_writer::parquet_file;
use super::*;
use crate::images::tests::RED;

impl Set<'_> {
    /// Adds the column `image`, which is red, to each row.
    pub(super) fn parquet(&self, name: &str, features: &Value, row: impl Fn(&Scene) -> Value) {
        let photo = encoded(
            &RgbImage::from_pixel(WIDTH, HEIGHT, RED).into(),
            ImageFormat::Png,
        );
        let rows = Vec::from_iter(self.scenes.iter().map(|scene| {
            let mut row = row(scene);
            row["image"] = json!({"bytes": photo, "path": "a.png"});
            row
        }));
        self.put(
            &format!("data/{name}.parquet"),
            parquet_file(&rows, features).unwrap(),
        );
    }

    fn parquet_splits(&self, features: &Value, row: impl Fn(&Scene) -> Value) {
        self.train().parquet("train", features, &row);
        self.test().parquet("validation", features, &row);
    }

    fn class_label(&self) -> Value {
        json!({"_type": "ClassLabel", "names": self.names})
    }

    /// Every scene is in its split with its photo and target. Returns the notes.
    #[track_caller]
    fn assert_read(&self, target: Target, choices: &Choices) -> String {
        let read = self.read(self.root, target, choices).unwrap();
        for (set, split) in [
            (self.train(), &read.splits.train),
            (self.test(), &read.splits.test),
        ] {
            assert_eq!(split.len(), set.scenes.len());
            assert!(target == Target::Mask || split.class_names() == self.names);
            for (index, scene) in set.scenes.iter().enumerate() {
                let mut sample = split.get(index, None).unwrap();
                assert_eq!(sample.pixels.to_bytes()[0], RED[0]);
                let values = sample
                    .fields
                    .pop()
                    .unwrap_or_else(|| vec![sample.label.unwrap() as f32]);
                assert_eq!(
                    Vec::from_iter(values.into_iter().map(f32::round)),
                    self.expected(scene, target)
                );
            }
        }
        read.notes
    }

    fn chosen_task(&self, choices: &Choices) -> Option<TaskName> {
        let found = Files::default().recognise_task(self.root, None, None, choices);
        found.unwrap().1.map(|data| data.task)
    }

    fn by_hand(&self, test: &str, target: Target) -> Result<Read, String> {
        let [train, test] =
            ["train", test].map(|name| self.root.join(format!("data/{name}.parquet")));
        self.read_spec(ImagesSpec::new(train, Some(test)), target)
    }
}

pub(super) fn label(scene: &Scene) -> Value {
    json!({"label": scene.class()})
}

fn mask(scene: &Scene) -> Value {
    json!({"bytes": encoded(&scene.mask().into(), ImageFormat::Png)})
}

fn classes(scene: &Scene) -> Value {
    scene.objects.iter().map(|object| object[0]).collect()
}

type Convention = fn([f64; 4]) -> [f64; 4];
const CORNERS: Convention = |[x, y, w, h]| [x, y, x + w, y + h];

fn boxes(scene: &Scene, convention: impl Fn([f64; 4]) -> [f64; 4]) -> Value {
    let numbers = |[_, numbers @ ..]: &[u32; 5]| json!(convention(numbers.map(f64::from)));
    scene.objects.iter().map(numbers).collect()
}

fn column(name: &str) -> Choices {
    Choices {
        columns: vec![name.to_owned()],
        ..Choices::default()
    }
}

#[test]
fn photos_are_chosen_by_name_and_other_images_are_named() {
    for other in ["a_mask", "mask"] {
        with_fruit(|set| {
            set.parquet_splits(
                &json!({"label": set.class_label()}),
                |scene| json!({other: mask(scene), "label": scene.class()}),
            );
            assert!(
                set.assert_read(Target::Class, &Choices::default())
                    .contains(other)
            );
            assert!(
                set.by_hand("validation", Target::Class)
                    .unwrap()
                    .notes
                    .contains(other)
            );
            assert_eq!(
                set.chosen_task(&column(other)),
                Some(TaskName::Segmentation)
            );
            set.assert_read(Target::Mask, &column(other));
        });
    }
}

#[test]
fn test_split_without_labels_gives_way_to_the_validation_split() {
    with_fruit(|set| {
        let features = json!({"label": set.class_label()});
        set.parquet_splits(&features, label);
        set.parquet("test", &features, |_| json!({"label": -1}));
        let notes = set.assert_read(Target::Class, &Choices::default());
        assert!(notes.contains("test.parquet\" has no labels"), "{notes}");
        let error = set.by_hand("test", Target::Class).err().unwrap();
        assert!(error.contains("none of its 33 rows has a label"), "{error}");
    });
}

#[test]
fn several_label_columns_are_offered_and_one_is_chosen() {
    with_fruit(|set| {
        let features = json!({"fine": set.class_label(), "coarse": {"names": ["a", "b"]}});
        set.parquet_splits(
            &features,
            |scene| json!({"fine": scene.class(), "coarse": scene.class() % 2}),
        );
        for path in [set.root, &set.root.join("data/train.parquet")] {
            let error = set
                .read(path, Target::Class, &Choices::default())
                .err()
                .unwrap();
            assert!(
                error.contains("--column fine") && error.contains("--column coarse"),
                "{error}"
            );
        }
        set.assert_read(Target::Class, &column("fine"));
    });
}

#[test]
fn boxes_are_read_in_each_convention() {
    let conventions: [Convention; 3] = [
        |same| same,
        CORNERS,
        |[x, y, w, h]| [x + w / 2.0, y + h / 2.0, w, h],
    ];
    for convention in conventions {
        for [across, down] in [[1.0; 2], [WIDTH, HEIGHT].map(f64::from)] {
            with_fruit(|set| {
                let mut set = set.clone();
                // Only boxes at the edges tell the conventions apart.
                set.scenes
                    .iter_mut()
                    .step_by(2)
                    .for_each(|scene| scene.objects[0][2] = HEIGHT - scene.objects[0][4]);
                let scaled = |[x, y, w, h]: [f64; 4]| {
                    convention([x / across, y / down, w / across, h / down])
                };
                let features = json!({"objects": {"feature": {"category": set.class_label()}}});
                set.parquet_splits(&features, |scene| json!({"objects": {"bbox": boxes(scene, scaled), "category": classes(scene)}}));
                assert_eq!(
                    set.chosen_task(&Choices::default()),
                    Some(TaskName::Detection)
                );
                set.assert_read(Target::Boxes, &Choices::default());
            });
        }
    }
}

#[test]
fn boxes_may_be_a_list_of_objects_or_lie_beside_their_classes() {
    let rows: [fn(&Scene) -> Value; 2] = [
        |scene| json!({"bboxes": boxes(scene, CORNERS), "labels": classes(scene)}),
        |scene| json!({"fruit": Value::from_iter(scene.objects.iter().map(|one| json!({"bbox": one[1..], "label": one[0]})))}),
    ];
    for row in rows {
        with_fruit(|set| {
            set.parquet_splits(&json!({"labels": {"feature": set.class_label()}, "fruit": [{"label": set.class_label()}]}), row);
            assert_eq!(
                set.chosen_task(&Choices::default()),
                Some(TaskName::Detection)
            );
            set.assert_read(Target::Boxes, &Choices::default());
        });
    }
}

#[test]
fn corners_that_a_spec_reads_as_sizes_get_a_warning() {
    with_fruit(|set| {
        set.parquet_splits(
            &json!({}),
            |scene| json!({"objects": {"bbox": boxes(scene, CORNERS), "category": classes(scene)}}),
        );
        let notes = set.by_hand("validation", Target::Boxes).unwrap().notes;
        assert!(notes.contains("box_format = \"xyxy\""), "{notes}");
    });
}

#[test]
fn labels_that_are_images_are_masks() {
    with_fruit(|set| {
        set.parquet_splits(&json!({}), |scene| json!({"label": mask(scene)}));
        set.parquet("test", &json!({}), |_| json!({"label": {"bytes": null}}));
        assert_eq!(
            set.chosen_task(&Choices::default()),
            Some(TaskName::Segmentation)
        );
        assert!(
            set.assert_read(Target::Mask, &Choices::default())
                .contains("has no labels")
        );
        assert_eq!(set.by_hand("validation", Target::Mask).unwrap().notes, "");
        assert!(
            set.by_hand("validation", Target::Class)
                .err()
                .unwrap()
                .contains("holds images, not classes")
        );
    });
}

#[test]
fn lists_of_classes_are_several_labels() {
    with_fruit(|set| {
        set.parquet_splits(
            &json!({"fruit": {"feature": set.class_label()}}),
            |scene| json!({"fruit": classes(scene)}),
        );
        assert_eq!(
            set.chosen_task(&Choices::default()),
            Some(TaskName::MultiLabel)
        );
        set.assert_read(Target::Tags, &Choices::default());
    });
}

#[test]
fn shards_with_other_class_lists_and_a_split_column_are_matched_by_name() {
    with_fruit(|set| {
        let split = |scene: &Scene| set.fill("{s}", scene);
        let (first, second) = (
            set.only(|scene| *scene.id < *"im010"),
            set.only(|scene| *scene.id >= *"im010"),
        );
        first.parquet(
            "part-0",
            &json!({"label": set.class_label()}),
            |scene| json!({"label": scene.class(), "split": split(scene)}),
        );
        second.parquet(
            "part-1",
            &json!({"label": {"names": ["plum", "lime", "apple"]}}),
            |scene| json!({"label": 2 - scene.class(), "split": split(scene)}),
        );
        assert!(
            set.assert_read(Target::Class, &Choices::default())
                .contains("another list of classes")
        );
        let by_hand = set.read_spec(ImagesSpec::new(set.root.into(), None), Target::Class);
        assert!(by_hand.unwrap().notes.contains("split_column = \"split\""));
    });
}
