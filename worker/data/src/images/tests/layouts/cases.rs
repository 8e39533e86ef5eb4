//! Datasets as people have them, each with the right result.

mod annotations;
mod folders;
mod overlooked;
mod tables;

use serde_json::json;

use super::writers::{self, POLYGON};
use super::{Choices, Scene, Set, Target, fs, with_fruit};
use Outcome::{Refused, Split, Whole};
use Target::{Boxes, Class, Mask, Number, Tags};

enum Outcome {
    /// All scenes in their splits, with notes that have this text; none if it is empty.
    Split(&'static str),
    /// The same, of data without splits.
    Whole(&'static str),
    Refused(&'static str),
}

type Case = (&'static str, Target, Outcome, fn(&Set<'_>));

fn check(cases: &[Case]) {
    let problem = |(name, target, outcome, writer): &Case| {
        let problem = with_fruit(|set| {
            writer(set);
            match (set.read(set.root, *target, &Choices::default()), outcome) {
                (Err(error), Refused(text)) if error.contains(text) => None,
                (Err(error), _) => Some(error),
                (Ok(read), Refused(_)) => Some(format!("read as {:?}", read.images)),
                (Ok(read), Split(note) | Whole(note)) => {
                    let is_noted =
                        read.notes.contains(note) && read.notes.is_empty() == note.is_empty();
                    let difference = set.difference(&read, *target, matches!(outcome, Split(_)));
                    difference.or((!is_noted).then(|| format!("notes: {}", read.notes)))
                }
            }
        });
        problem.map(|problem| format!("{name}: {problem}"))
    };
    let problems = Vec::from_iter(cases.iter().filter_map(problem));
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

/// Images that belong to no scene.
fn strangers(set: &Set<'_>, folder: &str) {
    set.test().images(&format!("{folder}/other-{{i}}.png"));
}

fn tags(set: &Set<'_>, scene: &Scene, separator: &str) -> String {
    set.lines(scene, |name, _| name.to_owned())
        .replace('\n', separator)
}

fn yolo(set: &Set<'_>, images: &str, labels: &str) {
    set.images(&format!("{images}/{{i}}.png"));
    set.each(&format!("{labels}/{{i}}.txt"), |scene| set.yolo(scene));
}
