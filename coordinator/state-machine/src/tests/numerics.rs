//! Workers whose bits are others: what their jobs do without, and how far back is right.

use convoy_common::ids::{Generation, SlotIndex, StepIndex, WorkerId};

use super::fixtures::*;
use crate::Refusal;
use crate::command::{Command, Formation, Outcome, PlannedFormation};
use crate::job::Job;
use crate::version::ClusterVersion;

/// Two workers of one class train on node `a`; node `b` has a free slot.
fn training() -> Story {
    let mut story = Story::placed();
    let version = ClusterVersion::ELASTIC;
    story.ok(Command::SetClusterVersion { version });
    story.ok(Command::FormGeneration(Formation {
        numerics: Some(class(4)),
        ..formation(story.job(), 1, 0)
    }));
    let by = by(&story.id, 1);
    story.ok(Command::GenerationStarted { by, start: None });
    story.ok(register("b", 2, 1));
    story
}

fn bar(story: &Story, worker: u32) -> Command {
    Command::BarNode {
        worker: story.job().worker_ref(WorkerId(worker)).unwrap(),
        reason: "it computes other bits".to_owned(),
        numerics: None,
    }
}

fn verified(story: &Story, step: u64) -> Command {
    Command::RecordVerified {
        by: by(&story.id, 1),
        step: StepIndex(step),
    }
}

#[test]
fn worker_of_a_barred_node_is_evicted_and_none_is_placed_there_again() {
    let mut story = training();
    assert_eq!(story.ok(bar(&story, 1)), Outcome::Done);
    assert_eq!(story.ok(bar(&story, 1)), Outcome::Unchanged);
    let gone = worker(&story.id, 1, 2);
    assert!(!story.job().is_live(&gone));
    assert!(
        story.job().is_live(&worker(&story.id, 0, 1)),
        "the others go on"
    );
    story.ok(ended(gone));
    let places = replacements(&story.cluster, story.job());
    assert_eq!(places, [(WorkerId(1), node("b"), SlotIndex(0))]);
    let there = Command::ReplaceWorkers {
        job: story.id.clone(),
        places: vec![(WorkerId(1), node("a"), SlotIndex(1))],
    };
    let refusal = Refusal::NodeIsBarred {
        job: story.id.clone(),
        node: node("a"),
        reason: "it computes other bits".to_owned(),
    };
    story.refused(there, &refusal);
    let places = story.ok(Command::ReplaceWorkers {
        job: story.id.clone(),
        places,
    });
    assert!(matches!(places, Outcome::Placed(_)));
}

#[test]
fn generation_of_workers_that_compute_other_bits_is_refused() {
    let mut story = training();
    let other = Formation {
        numerics: Some(class(5)),
        ..formation(story.job(), 2, 0)
    };
    let refusal = Refusal::NumericsDiffer {
        job: story.id.clone(),
        given: digest(5),
        pinned: digest(4),
    };
    story.refused(Command::FormGeneration(other), &refusal);
    let mut same = formation(story.job(), 2, 0);
    same.numerics = Some(class(4));
    same.numerics.as_mut().unwrap().declared = "in other words".to_owned();
    story.ok(Command::FormGeneration(same));
    assert_eq!(story.job().numerics, Some(class(4)));
}

#[test]
fn generation_of_workers_that_compute_other_bits_is_not_planned() {
    let mut story = training();
    let planned = |numerics| {
        Command::PlanGeneration(PlannedFormation {
            job: story.id.clone(),
            current: Generation(1),
            attempt: attempt(2),
            members: formation(story.job(), 2, 0).members,
            numerics: Some(numerics),
        })
    };
    let (other, same) = (planned(class(5)), planned(class(4)));
    let refusal = Refusal::NumericsDiffer {
        job: story.id.clone(),
        given: digest(5),
        pinned: digest(4),
    };
    story.refused(other, &refusal);
    story.ok(same);
}

#[test]
fn what_was_found_right_only_rises_until_the_job_goes_back_behind_it() {
    let mut story = training();
    assert_eq!(story.job().verified, None);
    assert_eq!(story.ok(verified(&story, 20)), Outcome::Done);
    assert_eq!(story.ok(verified(&story, 10)), Outcome::Unchanged);
    assert_eq!(story.job().verified, Some(StepIndex(20)));
    story.ok(Command::RestoreFrom {
        job: story.id.clone(),
        current: Generation(1),
        attempt: attempt(2),
        checkpoint: None,
        reason: "it was wrong".to_owned(),
    });
    assert_eq!(story.job().verified, Some(StepIndex(0)));
}

#[test]
fn checkpoint_to_go_back_to_is_the_newest_that_was_found_right() {
    let mut story = training();
    for step in [10, 20, 30] {
        story.ok(Command::CommitCheckpoint {
            worker: worker(&story.id, 0, 1),
            key: checkpoint(step, false),
            slices: vec![slice(0, 5), slice(1, 5)],
        });
        if step < 30 {
            let (by, step) = (by(&story.id, 1), StepIndex(step));
            story.ok(Command::ManifestWritten { by, step });
        }
    }
    let by = |job: &Job, step: Option<u64>| {
        let found = job.checkpoint_by(step.map(StepIndex));
        found.map(|found| found.key.step.0)
    };
    let job = story.job();
    assert_eq!(by(job, None), Some(20), "the newest has no manifest");
    assert_eq!(by(job, Some(19)), Some(10));
    assert_eq!(by(job, Some(9)), None);
}
