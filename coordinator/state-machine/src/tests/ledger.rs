//! What is left of a long job's history.

use convoy_common::ids::{EpochIndex, StepIndex};
use convoy_common::ledger::EpochSums;

use super::fixtures::*;
use crate::command::Command;
use crate::limits::{MAX_CHECKPOINTS, MAX_EVALUATIONS};
use crate::records::Evaluation;
use crate::retention::{best_checkpoint, best_step};
use crate::version::ClusterVersion;

const STEPS_PER_EPOCH: u64 = 10;

fn long_story(more: u32, odd: Option<u32>) -> Story {
    long_story_of(ClusterVersion::ELASTIC, more, odd)
}

/// A job that evaluated so many epochs more than are kept; this one took something else. Its first
/// epochs are the best, in their order, and all but the first have a checkpoint, until it has one
/// more than are kept.
fn long_story_of(version: ClusterVersion, more: u32, odd: Option<u32>) -> Story {
    let mut story = Story::training();
    story.ok(Command::SetClusterVersion { version });
    story.ok(Command::GenerationStarted {
        by: by(&story.id, 1),
        start: None,
    });
    let kept = u32::try_from(MAX_EVALUATIONS).unwrap();
    for epoch in 0..kept + more {
        let step = STEPS_PER_EPOCH * u64::from(epoch + 1);
        let sums = EpochSums {
            epoch: EpochIndex(epoch),
            samples: if odd == Some(epoch) { 641 } else { 640 },
            hash_sum: 7,
        };
        story.ok(Command::RecordEvaluation {
            by: by(&story.id, 1),
            evaluation: Evaluation {
                epoch: Some(sums),
                ..evaluation(step, 99 - u64::from(epoch.min(8)))
            },
        });
        if version >= ClusterVersion::PORTABLE
            && (1..=MAX_CHECKPOINTS + 1).contains(&(epoch as usize))
        {
            story.ok(Command::CommitCheckpoint {
                worker: by(&story.id, 1).worker,
                key: checkpoint(step, false),
                slices: vec![slice(0, 5), slice(1, 5)],
            });
        }
    }
    story
}

#[test]
fn epochs_beyond_those_that_are_kept_are_counted_if_they_took_the_same() {
    let story = long_story(3, None);
    assert_eq!(story.job().evaluations.len(), MAX_EVALUATIONS);
    assert_eq!(story.job().forgotten_epochs, 3);
    let story = long_story(3, Some(1));
    assert_eq!(story.job().forgotten_epochs, 0, "the second is another");
}

#[test]
fn best_checkpoint_and_evaluation_are_remembered_however_old() {
    let story = long_story_of(ClusterVersion::PORTABLE, 50, None);
    let job = story.job();
    let best = [best_checkpoint, best_step].map(|of| of(&job.checkpoints, &job.evaluations));
    assert_eq!(best, [20, 10].map(|step| Some(StepIndex(step))));
    assert_eq!(job.checkpoints.len(), MAX_CHECKPOINTS);
    assert_eq!(job.evaluations.len(), MAX_EVALUATIONS + MAX_CHECKPOINTS + 1);
    let ledger = job.ledger();
    assert_eq!(
        (ledger.forgotten_epochs, ledger.ends.len()),
        (50, MAX_EVALUATIONS)
    );
}

#[test]
fn job_that_goes_back_has_only_the_epochs_before() {
    let mut story = long_story(3, None);
    let restore = |counter| Command::RestoreFrom {
        job: job("digits-1"),
        current: convoy_common::ids::Generation(1),
        attempt: attempt(counter),
        checkpoint: None,
        reason: "nobody is left".to_owned(),
    };
    story.ok(restore(2));
    assert_eq!(story.job().forgotten_epochs, 0);
    assert_eq!(story.job().reached(), StepIndex(0));
}
