//! Tests the notes and errors for datasets that can be read, but perhaps not as intended. See
//! [`TestDataset::expand`] for the `{s}`, `{c}` and `{i}` placeholders.

use super::*;

/// Asserts that the notes, or the error message, contain `expected`.
#[track_caller]
fn assert_mentions(test_dataset: &TestDataset<'_>, target: Target, expected: &str) {
    let read = test_dataset.read(test_dataset.root, target, &LayoutChoices::default());
    let text = read.map_or_else(|error| error, |read| read.notes);
    assert!(text.contains(expected), "{text}");
}

#[test]
fn unused_box_and_class_columns_are_reported() {
    with_dataset(|test_dataset| {
        test_dataset.write_images("images/{i}.png");
        test_dataset.write_table(
            "labels.csv",
            "file,class,xmin,ymin,xmax,ymax",
            "{i}.png,{c},2,2,9,9",
        );
        assert_mentions(test_dataset, Target::Class, "--task detection");
    });
    with_dataset(|test_dataset| {
        let row = |example: &Example| json!({"label": example.class() % 2, "kind": test_dataset.expand("{c}", example)});
        test_dataset.write_parquet("train", &json!({}), row);
        assert_mentions(test_dataset, Target::Class, "may contain labels: \"kind\"");
    });
}

#[test]
fn training_split_with_only_one_class_is_rejected() {
    with_dataset(|test_dataset| {
        let features = json!({"label": {"names": test_dataset.class_names}});
        test_dataset.write_parquet("train", &features, |_| json!({"label": 1}));
        assert_mentions(
            test_dataset,
            Target::Class,
            "training images are of the class \"lime\"",
        );
    });
}

#[test]
fn rows_and_splits_are_compared_with_the_dataset_card() {
    with_dataset(|test_dataset| {
        test_dataset.write_parquet("train", &json!({}), hugging_face::label_row);
        let write_card = |info: &str| {
            test_dataset.write(
                "README.md",
                format!("---\ndataset_info: {info}\n---\n# Fruit"),
            )
        };
        write_card("{splits: [{name: train, num_examples: 40}, {name: test, num_examples: 9}]}");
        assert_mentions(
            test_dataset,
            Target::Class,
            "40 rows for the split \"train\", but the files have 33",
        );
        assert_mentions(
            test_dataset,
            Target::Class,
            "9 rows for the split \"test\", but the files have 0",
        );
        write_card(
            "[{config_name: big}, {config_name: default, splits: [{name: train, num_examples: 33}]}]",
        );
        let read = test_dataset.read(test_dataset.root, Target::Class, &LayoutChoices::default());
        assert_eq!(read.unwrap().notes, "");
    });
}

#[test]
fn class_lists_of_yolo_splits_are_matched_by_name_or_rejected() {
    let write = |test_dataset: &TestDataset<'_>, images: &str, labels: &str| {
        let mut reversed = test_dataset.test();
        reversed.class_names.reverse();
        for object in reversed
            .examples
            .iter_mut()
            .flat_map(|example| &mut example.objects)
        {
            object[0] = 2 - object[0];
        }
        test_dataset.write_images(&format!("{images}/{{i}}.png"));
        for split in [test_dataset.train(), reversed] {
            split.write_each(&format!("{labels}/{{i}}.txt"), |example| {
                split.yolo(example)
            });
            split.write_grouped(&format!("{labels}/classes.txt"), |subset| {
                subset.class_names.join("\n")
            });
        }
    };
    with_dataset(|test_dataset| {
        write(test_dataset, "{s}/images", "{s}/labels");
        let mut read = test_dataset
            .read(test_dataset.root, Target::Boxes, &LayoutChoices::default())
            .unwrap();
        assert_eq!(test_dataset.mismatch(&read, Target::Boxes, true), None);
        read.images.labels.class_names = Some("train/labels/classes.txt".into());
        let error = test_dataset
            .read_spec(read.images, Target::Boxes)
            .err()
            .unwrap();
        assert!(error.contains("would be swapped"), "{error}");
    });
    with_dataset(|test_dataset| {
        write(test_dataset, "images/{s}", "labels/{s}");
        assert_mentions(test_dataset, Target::Boxes, "would be swapped");
    });
}

#[test]
fn boxes_that_fit_two_formats_are_reported_as_ambiguous() {
    with_dataset(|test_dataset| {
        let row = |example: &Example| json!({"objects": {"bbox": [[1, 1, 8, 8]], "category": [example.class()]}});
        test_dataset.write_parquet("train", &json!({}), row);
        assert_mentions(
            test_dataset,
            Target::Boxes,
            "as well with data.labels.box_format = \"xyxy\"",
        );
    });
}

#[test]
fn mistyped_image_column_is_rejected_only_for_new_jobs() {
    with_dataset(|test_dataset| {
        test_dataset.write_parquet("train", &json!({}), hugging_face::label_row);
        let mut images = ImagesSpec::new(test_dataset.root.into(), None);
        images.labels.image_column = Some("imgae".to_owned());
        let inspect = |is_new| {
            crate::inspect(
                &Files::default(),
                &images.clone().into(),
                None,
                None,
                is_new,
            )
        };
        assert!(inspect(true).is_err());
        assert!(inspect(false).unwrap().1[0].to_string().contains("imgae"));
    });
}
