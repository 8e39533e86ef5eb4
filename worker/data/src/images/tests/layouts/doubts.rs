//! Data that can be read, though perhaps not as they are meant.

use super::*;

/// Of the notes, or of the error.
#[track_caller]
fn assert_mentions(set: &Set<'_>, target: Target, expected: &str) {
    let read = set.read(set.root, target, &Choices::default());
    let text = read.map_or_else(|error| error, |read| read.notes);
    assert!(text.contains(expected), "{text}");
}

#[test]
fn unused_columns_of_boxes_and_class_names_are_named() {
    with_fruit(|set| {
        set.images("images/{i}.png");
        set.table(
            "labels.csv",
            "file,class,xmin,ymin,xmax,ymax",
            "{i}.png,{c},2,2,9,9",
        );
        assert_mentions(set, Target::Class, "--task detection");
    });
    with_fruit(|set| {
        let row =
            |scene: &Scene| json!({"label": scene.class() % 2, "kind": set.fill("{c}", scene)});
        set.parquet("train", &json!({}), row);
        assert_mentions(set, Target::Class, "other labels may be in \"kind\"");
    });
}

#[test]
fn training_split_with_one_of_its_listed_classes_is_refused() {
    with_fruit(|set| {
        let features = json!({"label": {"names": set.names}});
        set.parquet("train", &features, |_| json!({"label": 1}));
        assert_mentions(
            set,
            Target::Class,
            "training images are of the class \"lime\"",
        );
    });
}

#[test]
fn rows_and_splits_are_compared_with_the_dataset_card() {
    with_fruit(|set| {
        set.parquet("train", &json!({}), hugging_face::label);
        let card = |info: &str| {
            set.put(
                "README.md",
                format!("---\ndataset_info: {info}\n---\n# Fruit"),
            )
        };
        card("{splits: [{name: train, num_examples: 40}, {name: test, num_examples: 9}]}");
        assert_mentions(
            set,
            Target::Class,
            "40 rows for the split \"train\", and the files have 33",
        );
        assert_mentions(
            set,
            Target::Class,
            "9 rows for the split \"test\", and the files have 0",
        );
        card(
            "[{config_name: big}, {config_name: default, splits: [{name: train, num_examples: 33}]}]",
        );
        let read = set.read(set.root, Target::Class, &Choices::default());
        assert_eq!(read.unwrap().notes, "");
    });
}

#[test]
fn class_lists_of_yolo_splits_are_matched_by_name_or_refused() {
    let write = |set: &Set<'_>, images: &str, labels: &str| {
        let mut reversed = set.test();
        reversed.names.reverse();
        for object in reversed
            .scenes
            .iter_mut()
            .flat_map(|scene| &mut scene.objects)
        {
            object[0] = 2 - object[0];
        }
        set.images(&format!("{images}/{{i}}.png"));
        for split in [set.train(), reversed] {
            split.each(&format!("{labels}/{{i}}.txt"), |scene| split.yolo(scene));
            split.grouped(&format!("{labels}/classes.txt"), |own| own.names.join("\n"));
        }
    };
    with_fruit(|set| {
        write(set, "{s}/images", "{s}/labels");
        let mut read = set
            .read(set.root, Target::Boxes, &Choices::default())
            .unwrap();
        assert_eq!(set.difference(&read, Target::Boxes, true), None);
        read.images.labels.class_names = Some("train/labels/classes.txt".into());
        let error = set.read_spec(read.images, Target::Boxes).err().unwrap();
        assert!(error.contains("would be swapped"), "{error}");
    });
    with_fruit(|set| {
        write(set, "images/{s}", "labels/{s}");
        assert_mentions(set, Target::Boxes, "would be swapped");
    });
}

#[test]
fn boxes_that_fit_two_formats_are_called_ambiguous() {
    with_fruit(|set| {
        let row = |scene: &Scene| json!({"objects": {"bbox": [[1, 1, 8, 8]], "category": [scene.class()]}});
        set.parquet("train", &json!({}), row);
        assert_mentions(
            set,
            Target::Boxes,
            "as well with data.labels.box_format = \"xyxy\"",
        );
    });
}

#[test]
fn mistyped_image_column_is_refused_only_for_new_jobs() {
    with_fruit(|set| {
        set.parquet("train", &json!({}), hugging_face::label);
        let mut images = ImagesSpec::new(set.root.into(), None);
        images.labels.image_column = Some("imgae".to_owned());
        let inspect = |is_new| Files::default().inspect(&images.clone().into(), None, None, is_new);
        assert!(inspect(true).is_err());
        assert!(inspect(false).unwrap().1[0].contains("imgae"));
    });
}
