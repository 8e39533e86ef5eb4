//! What an evaluation made of single classes, added up over all members.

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

/// The classes with the lowest accuracy, the lowest first. Those without samples are left out. Classes without names are numbers.
pub(super) fn lowest(counts: &[i64], names: &[String]) -> Vec<ClassResult> {
    let name = |class: usize| {
        names
            .get(class)
            .cloned()
            .unwrap_or_else(|| class.to_string())
    };
    let classes = counts.len().isqrt();
    let rows = counts.chunks_exact(classes.max(1)).enumerate();
    let result = |(class, row): (usize, &[i64])| {
        let others = row
            .iter()
            .enumerate()
            .filter(|(answer, _)| *answer != class);
        // Of equal counts the first class.
        let confused = others.rev().max_by_key(|(_, count)| **count);
        ClassResult {
            name: name(class),
            samples: row.iter().sum::<i64>().cast_unsigned(),
            correct: row[class].cast_unsigned(),
            confused: confused
                .filter(|(_, count)| **count > 0)
                .map(|(answer, count)| (name(answer), count.cast_unsigned())),
        }
    };
    let mut results: Vec<ClassResult> = rows.map(result).filter(|one| one.samples > 0).collect();
    results.sort_by(|one, other| {
        let one_share = u128::from(one.correct) * u128::from(other.samples);
        one_share.cmp(&(u128::from(other.correct) * u128::from(one.samples)))
    });
    results.truncate(MAX_LISTED_CLASSES);
    results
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
        assert_eq!(lowest(&counts, &names), expected);
        assert_eq!(lowest(&[], &names), []);
    }
}
