//! Copies of checkpoints that are lost, found again, or given up.

use convoy_common::ids::{Attempt, Generation, StepIndex};

use super::backups::{backup, kept, lose_workers};
use super::fixtures::*;
use crate::Refusal;
use crate::command::{Command, CopyLoss, NodeRemoval, Outcome, Requeue, SlowWorker};
use crate::scheduler::is_out_of_reach;
use crate::version::ClusterVersion;

fn saved() -> Story {
    let mut story = Story::saved_on_one_node();
    let version = ClusterVersion::DURABLE;
    story.ok(Command::SetClusterVersion { version });
    story
}

fn copy_lost(name: &str) -> Command {
    Command::CopyLost(CopyLoss {
        job: job("digits-1"),
        generation: Generation(1),
        step: StepIndex(4),
        node: node(name),
        reason: "it is missing".to_owned(),
    })
}

fn forget(force: bool) -> Command {
    Command::ForgetNode(NodeRemoval {
        node: node("a"),
        force,
    })
}

fn cancel(story: &mut Story) {
    story.ok(Command::CancelJob {
        job: story.id.clone(),
        reason: "no more".to_owned(),
    });
}

pub(super) fn commands() -> Vec<Command> {
    let worker = by(&job("digits-1"), 1).worker;
    let requeue = Requeue {
        job: job("digits-1"),
        avoid: vec![node("a")],
        reason: "its disk is full".to_owned(),
    };
    vec![
        copy_lost("a"),
        forget(true),
        Command::RequeueJob(requeue),
        Command::WorkerSlow(SlowWorker {
            worker,
            percent: 250,
        }),
    ]
}

fn only_holder_down() -> Story {
    let mut story = saved();
    story.ok(lose("a", 1));
    lose_workers(&mut story);
    story
}

pub(super) fn refusal() -> Refusal {
    only_holder_down().cluster.apply(forget(false)).unwrap_err()
}

/// Both copies and all workers are gone.
pub(super) fn lost() -> Story {
    let mut story = saved();
    story.ok(kept(&story, "b", 2));
    story.ok(copy_lost("a"));
    story.ok(copy_lost("b"));
    assert!(!story.job().has_lost_state(), "its workers still have it");
    lose_workers(&mut story);
    story
}

#[test]
fn lost_copy_of_an_ended_job_is_made_again() {
    let mut story = saved();
    story.ok(kept(&story, "b", 2));
    cancel(&mut story);
    story.ok(copy_lost("a"));
    assert!(story.job().lost_checkpoints().is_empty());
    assert_eq!(backup(&story), Some((node("a"), vec![node("b")])));
    story.ok(kept(&story, "a", 1));
    assert_eq!((backup(&story), story.job().lost_copies.len()), (None, 0));
}

#[test]
fn lost_checkpoint_returns_with_either_of_its_disks() {
    for (name, incarnation) in [("a", 1), ("b", 2)] {
        let mut story = lost();
        assert!(story.job().checkpoints.is_empty() && is_out_of_reach(story.job()));
        assert_eq!(
            story.job().lost_checkpoints()[&StepIndex(4)],
            "the checkpoint of step 4 was lost with node a (it is missing) and with node b (it is missing)"
        );
        story.ok(kept(&story, name, incarnation));
        assert_eq!(story.job().homes(), [&node(name)]);
        assert!(story.job().lost_checkpoints().is_empty());
    }
}

#[test]
fn only_a_resume_from_the_start_gives_a_lost_state_up() {
    let mut story = lost();
    cancel(&mut story);
    for anew in [
        None,
        Some(Attempt {
            term: 9,
            counter: 1,
        }),
    ] {
        story.ok(Command::ResumeJob {
            job: story.id.clone(),
            anew,
            may_move: false,
        });
        assert_eq!(story.job().has_lost_state(), anew.is_none());
    }
}

#[test]
fn copy_that_arrives_after_the_removal_of_its_job_is_not_recorded() {
    let mut story = lost();
    cancel(&mut story);
    story.ok(Command::RemoveJob {
        job: story.id.clone(),
        models: true,
    });
    assert_eq!(story.ok(kept(&story, "b", 2)), Outcome::Unchanged);
}

#[test]
fn node_with_a_last_copy_is_forgotten_only_by_force() {
    let error = refusal().to_string();
    assert!(
        error.starts_with("node a has the only copy of the checkpoint of step 4 of job digits-1:"),
        "{error}"
    );
    let mut story = only_holder_down();
    story.ok(forget(true));
    assert!(story.job().has_lost_state());

    let mut story = only_holder_down();
    story.ok(kept(&story, "b", 2));
    story.ok(forget(false));
    assert_eq!(story.job().homes(), [&node("b")]);
}

#[test]
fn folder_that_two_nodes_share_is_one_copy() {
    let mut story = saved();
    story.ok(copies("c", 3));
    let mut found = kept(&story, "b", 2);
    if let Command::CopyKept { is_shared, .. } = &mut found {
        *is_shared = true;
    }
    story.ok(found);
    assert_eq!(backup(&story).map(|(to, _)| to), Some(node("c")));
}

#[test]
fn removal_keeps_the_newest_survivor_of_a_lost_final_model() {
    let mut story = saved();
    let (by, step) = (by(&story.id, 1), StepIndex(8));
    story.ok(Command::CommitCheckpoint {
        worker: by.worker.clone(),
        key: checkpoint(8, true),
        slices: vec![slice(0, 6), slice(1, 6)],
    });
    story.ok(Command::ManifestWritten { by, step });
    cancel(&mut story);
    let mut loss = copy_lost("a");
    if let Command::CopyLost(loss) = &mut loss {
        loss.step = step;
    }
    story.ok(loss);
    story.ok(Command::RemoveJob {
        job: story.id.clone(),
        models: false,
    });
    assert_eq!(story.job().removal(false).unwrap().1, [StepIndex(4), step]);
}

#[test]
fn checkpoint_from_before_holders_were_recorded_is_copied_after_the_upgrade() {
    let mut story = Story::saved_on_one_node_under(ClusterVersion::OBSERVED);
    assert!(story.job().checkpoints[0].holders.is_empty());
    cancel(&mut story);
    let version = ClusterVersion::DURABLE;
    story.ok(Command::SetClusterVersion { version });
    story.ok(copies("b", 2));
    assert_eq!(backup(&story), Some((node("b"), vec![node("a")])));
}
