//! Per-class results of an evaluation, derived from its confusion matrix.

use std::collections::BTreeMap;

use convoy_common::limits::MAX_LISTED_CLASSES;
use convoy_engine::ClassResult;

/// A sparse confusion matrix: the nonzero counts by row-major index.
#[derive(Default)]
pub(super) struct Confusions(BTreeMap<usize, u64>);

impl Confusions {
    pub(super) fn from_matrix(counts: &[i64]) -> Self {
        let cells = counts.iter().map(|count| count.cast_unsigned()).enumerate();
        Self(cells.filter(|(_, count)| *count > 0).collect())
    }

    /// Builds the matrix from each sample's 1-based cell index. Zeros are ignored.
    pub(super) fn from_cells(cells: &[i64]) -> Self {
        let mut counts = BTreeMap::new();
        for cell in cells.iter().filter(|cell| **cell > 0) {
            *counts.entry(*cell as usize - 1).or_default() += 1;
        }
        Self(counts)
    }

    /// The classes with the lowest accuracy, worst first. Classes without samples are omitted, and
    /// unnamed classes are shown by number.
    pub(super) fn worst_classes(&self, classes: usize, names: &[String]) -> Vec<ClassResult> {
        let name = |class: usize| {
            names
                .get(class)
                .cloned()
                .unwrap_or_else(|| class.to_string())
        };
        let result = |class: usize| {
            // The class's row, as pairs of predicted class and count.
            let row = self.0.range(class * classes..(class + 1) * classes);
            let row = row.map(|(cell, count)| (cell % classes, *count));
            let others = row.clone().filter(|(predicted, _)| *predicted != class);
            // Ties go to the first class.
            let confused = others.rev().max_by_key(|(_, count)| *count);
            ClassResult {
                name: name(class),
                samples: row.map(|(_, count)| count).sum(),
                correct: self.0.get(&(class * classes + class)).map_or(0, |n| *n),
                confused: confused.map(|(predicted, count)| (name(predicted), count)),
            }
        };
        let mut results = Vec::from_iter(
            (0..classes)
                .map(result)
                .filter(|class_result| class_result.samples > 0),
        );
        // Compares accuracies by cross-multiplying, which is exact.
        results.sort_by(|class_result, other| {
            let scaled_accuracy = u128::from(class_result.correct) * u128::from(other.samples);
            scaled_accuracy.cmp(&(u128::from(other.correct) * u128::from(class_result.samples)))
        });
        results.truncate(MAX_LISTED_CLASSES);
        results
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn class_with_the_lowest_accuracy_comes_first_with_what_it_was_mistaken_for() {
        let counts = [8, 1, 1, 0, 0, 0, 2, 3, 5];
        let result = |name: &str, samples, correct, confused: (&str, u64)| ClassResult {
            name: name.to_owned(),
            samples,
            correct,
            confused: Some((confused.0.to_owned(), confused.1)),
        };
        let names = ["rose", "tulip"].map(str::to_owned);
        let expected = [
            result("2", 10, 5, ("tulip", 3)),
            result("rose", 10, 8, ("tulip", 1)),
        ];
        assert_eq!(
            Confusions::from_matrix(&counts).worst_classes(3, &names),
            expected
        );
        assert_eq!(Confusions::default().worst_classes(3, &names), []);
    }

    #[test]
    fn worst_hundred_of_1001_classes_are_listed() {
        // One sample per class; classes from 900 on are predicted as class 0.
        let cell = |class: i64| class * 1_001 + if class < 900 { class } else { 0 } + 1;
        let cells = Vec::from_iter((0..1_001).map(cell).chain([0]));
        let lowest = Confusions::from_cells(&cells).worst_classes(1_001, &[]);
        assert_eq!(lowest.len(), MAX_LISTED_CLASSES);
        for (class, result) in (900..).zip(lowest) {
            assert_eq!((result.name, result.correct), (class.to_string(), 0));
            assert_eq!(result.confused, Some(("0".to_owned(), 1)));
        }
    }
}
