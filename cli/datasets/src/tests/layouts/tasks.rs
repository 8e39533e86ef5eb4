//! Tests which built-in task `convoy new` chooses for a table. In patterns, `{s}` is the split and
//! `{i}` the image id.

use convoy_common::spec::TaskName;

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
            let notes = recognised.unwrap().0.notes.concat();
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
