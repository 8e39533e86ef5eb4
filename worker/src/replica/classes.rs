//! What an evaluation made of single classes, added up over all members.

use std::collections::BTreeMap;
use std::sync::Arc;

use convoy_collective::{
    Collective, CollectiveError, HostBuffer, OpTag, ReadyEvent, ReduceOp, SharedBuffer,
};
use convoy_common::ids::{Generation, StepIndex};
use convoy_common::limits::MAX_LISTED_CLASSES;

/// The phase of the tags; see `super::handover`.
const PHASE: u8 = 252;

/// What became of the samples of a class.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClassResult {
    pub(crate) name: String,
    pub(crate) samples: u64,
    pub(crate) correct: u64,
    /// The class that they were most often mistaken for, and how often.
    pub(crate) confused: Option<(String, u64)>,
}

/// Adds up what all members counted in an evaluation.
pub(super) fn of_all(
    own: Vec<i64>,
    group: &dyn Collective,
    (generation, step): (Generation, StepIndex),
) -> Result<Vec<i64>, CollectiveError> {
    if own.is_empty() {
        return Ok(own);
    }
    let tag = OpTag {
        generation: generation.0,
        step: step.0,
        phase: PHASE,
        bucket: 0,
    };
    let buffer = Arc::new(HostBuffer::new(own));
    let lent = Arc::clone(&buffer) as Arc<dyn SharedBuffer>;
    let ticket = group.submit(lent, ReduceOp::Sum, tag, ReadyEvent::Immediate)?;
    group.wait(ticket)?;
    Ok(buffer.values().to_vec())
}

/// The cells of a confusion matrix that are not 0, by their index in it, with their counts.
#[derive(Default)]
pub(super) struct Confusions(BTreeMap<usize, u64>);

impl Confusions {
    pub(super) fn from_matrix(counts: &[i64]) -> Self {
        let cells = counts.iter().map(|count| count.cast_unsigned()).enumerate();
        Self(cells.filter(|(_, count)| *count > 0).collect())
    }

    /// From the cell of each sample, counted from 1.
    pub(super) fn from_cells(cells: &[i64]) -> Self {
        let mut counts = BTreeMap::new();
        for cell in cells.iter().filter(|cell| **cell > 0) {
            *counts.entry(*cell as usize - 1).or_default() += 1;
        }
        Self(counts)
    }

    /// The classes with the lowest accuracy, the lowest first. Those without samples are left out.
    /// Classes without names are numbers.
    pub(super) fn lowest(&self, classes: usize, names: &[String]) -> Vec<ClassResult> {
        let name = |class: usize| {
            names
                .get(class)
                .cloned()
                .unwrap_or_else(|| class.to_string())
        };
        let result = |class: usize| {
            let row = self.0.range(class * classes..(class + 1) * classes);
            let row = row.map(|(cell, count)| (cell % classes, *count));
            let others = row.clone().filter(|(answer, _)| *answer != class);
            // Of equal counts the first class.
            let confused = others.rev().max_by_key(|(_, count)| *count);
            ClassResult {
                name: name(class),
                samples: row.map(|(_, count)| count).sum(),
                correct: self.0.get(&(class * classes + class)).map_or(0, |n| *n),
                confused: confused.map(|(answer, count)| (name(answer), count)),
            }
        };
        let mut results = Vec::from_iter((0..classes).map(result).filter(|one| one.samples > 0));
        results.sort_by(|one, other| {
            let one_share = u128::from(one.correct) * u128::from(other.samples);
            one_share.cmp(&(u128::from(other.correct) * u128::from(one.samples)))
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
        assert_eq!(Confusions::from_matrix(&counts).lowest(3, &names), expected);
        assert_eq!(Confusions::default().lowest(3, &names), []);
    }

    #[test]
    fn worst_hundred_of_1001_classes_are_listed() {
        // One sample of each class; those from 900 on are taken for class 0.
        let cell = |class: i64| class * 1_001 + if class < 900 { class } else { 0 } + 1;
        let cells = Vec::from_iter((0..1_001).map(cell).chain([0]));
        let lowest = Confusions::from_cells(&cells).lowest(1_001, &[]);
        assert_eq!(lowest.len(), MAX_LISTED_CLASSES);
        for (class, result) in (900..).zip(lowest) {
            assert_eq!((result.name, result.correct), (class.to_string(), 0));
            assert_eq!(result.confused, Some(("0".to_owned(), 1)));
        }
    }
}
