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
