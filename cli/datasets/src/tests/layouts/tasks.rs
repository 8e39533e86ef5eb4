//! Tests which task a table is taken to be for. In patterns, `{s}` is the split and `{i}` the image
//! id.

use convoy_common::spec::TaskName;
use convoy_common::task::Task;
use serde_json::json;

use super::{Example, Files, LayoutChoices, TestDataset, with_dataset};

/// The detected task and number of classes, or `None` for plain classification.
fn detect_task(label: impl Fn(&TestDataset<'_>, &Example) -> String) -> Option<(TaskName, u32)> {
    with_dataset(|test_dataset| {
        test_dataset.write_images("{s}/{i}.png");
        test_dataset.write_table_with("{s}.csv", "image,labels", |example| {
            format!("{{i}}.png,\"{}\"", label(test_dataset, example))
        });
        let recognised = crate::recognise_task(
            &Files::default(),
            test_dataset.root,
            None,
            None,
            &LayoutChoices::default(),
        );
        recognised
            .unwrap()
            .1
            .map(|stats| (stats.task, stats.classes))
    })
}

#[test]
fn class_lists_with_any_separator_select_multi_label() {
    for separator in [";", "|", ", ", " "] {
        let list = |test_dataset: &TestDataset<'_>, example: &Example| {
            let names = example
                .objects
                .iter()
                .map(|object| test_dataset.class_name(object));
            Vec::from_iter(names).join(separator)
        };
        assert_eq!(
            detect_task(list),
            Some((TaskName::MultiLabel, 3)),
            "{separator:?}"
        );
    }
}

#[test]
fn labels_that_may_be_lists_get_a_note() {
    for (last, expected) in [("red;green", true), ("green apple", false)] {
        with_dataset(|test_dataset| {
            test_dataset.write_images("{s}/{i}.png");
            test_dataset.write_table_with("{s}.csv", "image,labels", |example| {
                format!("{{i}}.png,{}", ["red", "blue", last][example.class()])
            });
            let recognised = crate::recognise_task(
                &Files::default(),
                test_dataset.root,
                None,
                None,
                &LayoutChoices::default(),
            );
            let (dataset, _) = recognised.unwrap();
            let notes = [dataset.notes, dataset.conversion_notes].concat().concat();
            assert_eq!(notes.contains("--task multi_label"), expected, "{last}");
        });
    }
}

#[test]
fn multi_word_names_remain_single_classes() {
    for names in [
        ["tench, Tinca tinca", "goldfish", "hen"],
        ["red apple", "green apple", "red pepper"],
        ["terrier", "fox terrier", "red fox"],
    ] {
        assert_eq!(
            detect_task(|_, example| names[example.class()].to_owned()),
            None,
            "{names:?}"
        );
    }
}

#[test]
fn column_named_like_the_class_target_is_used_beside_masks_and_boxes() {
    let mut task = Task::classifier([3, 8, 8], 3);
    task.is_classifier = false;
    task.targets[0].name = "answer".to_owned();
    for (column, cell) in [
        ("mask", json!("masks/{i}.png")),
        (
            "objects",
            json!({"bbox": [[1, 1, 4, 4]], "category": ["a"]}),
        ),
    ] {
        with_dataset(|test_dataset| {
            test_dataset.write_images("images/{i}.png");
            test_dataset.write_images("masks/{i}.png");
            let row = json!({"file_name": "images/{i}.png", column: cell, "answer": "{c}"});
            let examples = test_dataset.examples.iter();
            let rows = examples.map(|example| test_dataset.expand(&row.to_string(), example));
            test_dataset.write("metadata.jsonl", Vec::from_iter(rows).join("\n"));
            let choices = LayoutChoices::default();
            let found = crate::recognise(&Files::default(), test_dataset.root, &task, &choices);
            let columns = found.unwrap().images.labels.columns;
            assert_eq!(columns["answer"], ["answer"], "beside {column}");
        });
    }
}
