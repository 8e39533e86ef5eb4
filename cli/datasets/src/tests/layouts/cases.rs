//! Table-driven tests of layout recognition: each case writes a dataset in a real-world layout and
//! states the expected outcome.

mod annotations;
mod folders;
mod notations;
mod overlooked;
mod tables;

use Expected::{NoSplits, Rejected, WithSplits};
use Target::{Boxes, Class, Mask, Number, Tags};
use serde_json::json;

use super::writers::{self, POLYGON};
use super::{Example, LayoutChoices, Target, TestDataset, fs, with_dataset};

enum Expected {
    /// All examples are read into their splits. The notes contain this text, or are empty if it is.
    WithSplits(&'static str),
    /// Like `WithSplits`, for a dataset without splits.
    NoSplits(&'static str),
    Rejected(&'static str),
}

/// Name, target, expected outcome, and the function that writes the dataset.
type Case = (&'static str, Target, Expected, fn(&TestDataset<'_>));

fn check(cases: &[Case]) {
    let problem = |(name, target, expected, writer): &Case| {
        let problem = with_dataset(|test_dataset| {
            writer(test_dataset);
            match (
                test_dataset.read(test_dataset.root, *target, &LayoutChoices::default()),
                expected,
            ) {
                (Err(error), Rejected(text)) if error.contains(text) => None,
                (Err(error), _) => Some(error),
                (Ok(read), Rejected(_)) => Some(format!("read as {:?}", read.images)),
                (Ok(read), WithSplits(note) | NoSplits(note)) => {
                    let notes_match =
                        read.notes.contains(note) && read.notes.is_empty() == note.is_empty();
                    let mismatch =
                        test_dataset.mismatch(&read, *target, matches!(expected, WithSplits(_)));
                    let choices = LayoutChoices::default();
                    let mismatch = mismatch
                        .or_else(|| test_dataset.streaming_mismatch(&read, *target, &choices));
                    mismatch.or((!notes_match).then(|| format!("notes: {}", read.notes)))
                }
            }
        });
        problem.map(|problem| format!("{name}: {problem}"))
    };
    let problems = Vec::from_iter(cases.iter().filter_map(problem));
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

/// Writes images that belong to no example.
fn write_extra_images(test_dataset: &TestDataset<'_>, folder: &str) {
    test_dataset
        .test()
        .write_images(&format!("{folder}/other-{{i}}.png"));
}

fn join_tags(test_dataset: &TestDataset<'_>, example: &Example, separator: &str) -> String {
    test_dataset
        .object_lines(example, |name, _| name.to_owned())
        .replace('\n', separator)
}

fn write_yolo(test_dataset: &TestDataset<'_>, images: &str, labels: &str) {
    test_dataset.write_images(&format!("{images}/{{i}}.png"));
    test_dataset.write_each(&format!("{labels}/{{i}}.txt"), |example| {
        test_dataset.yolo(example)
    });
}
