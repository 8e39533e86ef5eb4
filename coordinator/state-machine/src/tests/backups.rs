//! Second copies of checkpoints that one node alone keeps.

use convoy_common::ids::{Generation, NodeId, SlotIndex, StepIndex, WorkerId};

use super::fixtures::*;
use crate::backups::shortfalls;
use crate::command::{Command, Outcome};
use crate::scheduler::{homecomer, is_out_of_reach, missing_homes};

/// Who is to copy from whom.
pub(super) fn backup(story: &Story) -> Option<(NodeId, Vec<NodeId>)> {
    let first = *shortfalls(&story.cluster, story.job()).first()?;
    let (to, _) = first
        .candidates()
        .min_by_key(|(_, rank)| std::cmp::Reverse(*rank))?;
    let from = first.sources().map(|holder| holder.node.clone());
    Some((to.clone(), from.collect()))
}

pub(super) fn kept(story: &Story, name: &str, incarnation: u64) -> Command {
    Command::CopyKept {
        agent: agent(name, incarnation),
        job: story.id.clone(),
        generation: Generation(1),
        step: StepIndex(4),
        folder: format!("/{name}/digits-1/step-00000004"),
        is_shared: false,
    }
}

pub(super) fn lose_workers(story: &mut Story) {
    for index in [0, 1] {
        let worker = story.job().worker_ref(WorkerId(index)).unwrap();
        let reason = "its node is lost".to_owned();
        story.ok(Command::EvictWorker { worker, reason });
    }
}

#[test]
fn checkpoint_of_a_job_on_one_node_is_copied_to_another_one() {
    let mut story = Story::saved_on_one_node();
    assert_eq!(backup(&story), Some((node("b"), vec![node("a")])));
    let copied = kept(&story, "b", 2);
    assert_eq!(story.ok(copied.clone()), Outcome::Done);
    assert_eq!(story.ok(copied), Outcome::Unchanged);
    assert_eq!(backup(&story), None);
}

#[test]
fn job_goes_on_where_a_copy_lies_and_waits_for_the_lost_node_where_there_is_none() {
    let mut story = Story::saved_on_one_node();
    story.ok(lose("a", 1));
    lose_workers(&mut story);
    assert_eq!(missing_homes(&story.cluster, story.job()), [&node("a")]);
    assert_eq!(
        backup(&story),
        Some((node("b"), vec![])),
        "b may share the folder"
    );
    story.ok(kept(&story, "b", 2));
    let slot = |worker| (WorkerId(worker), node("b"), SlotIndex(worker));
    let places = replacements(&story.cluster, story.job());
    assert_eq!(places, [slot(0), slot(1)]);
}

#[test]
fn state_is_copied_to_workers_that_were_started_where_it_is_not() {
    let mut story = Story::saved_on_one_node();
    story.ok(copies("c", 3));
    story.ok(lose("a", 1));
    lose_workers(&mut story);
    story.ok(Command::ReplaceWorkers {
        job: story.id.clone(),
        places: vec![
            (WorkerId(0), node("b"), SlotIndex(0)),
            (WorkerId(1), node("c"), SlotIndex(0)),
        ],
    });
    assert!(is_out_of_reach(story.job()), "they could but begin anew");
    story.ok(copies("a", 4));
    assert_eq!(
        backup(&story),
        Some((node("b"), vec![node("a")])),
        "a has room, and nobody is left to be started there"
    );
    let goes_home = |story: &Story| homecomer(&story.cluster, story.job());
    assert_eq!(goes_home(&story), story.job().worker_ref(WorkerId(0)));
    story.ok(kept(&story, "b", 2));
    assert!(!is_out_of_reach(story.job()));
    assert_eq!(goes_home(&story), None);
}

#[test]
fn state_on_a_node_that_drains_is_copied_although_two_nodes_have_it() {
    let mut story = Story::saved_on_one_node();
    story.ok(kept(&story, "b", 2));
    story.ok(copies("c", 3));
    let drain = |name| Command::DrainNode {
        node: node(name),
        reason: Some("new disks".to_owned()),
    };
    story.ok(drain("a"));
    assert_eq!(
        backup(&story),
        Some((node("c"), vec![node("a"), node("b")]))
    );
}

#[test]
fn copy_on_a_node_without_workers_of_the_job_is_deleted_by_its_agent() {
    let mut story = Story::saved_on_one_node();
    story.ok(kept(&story, "b", 2));
    let by = by(&story.id, 1);
    story.ok(Command::CommitCheckpoint {
        worker: by.worker.clone(),
        key: checkpoint(8, false),
        slices: vec![slice(0, 6), slice(1, 6)],
    });
    let step = StepIndex(4);
    story.ok(Command::ReleaseCheckpoint {
        job: story.id.clone(),
        step,
    });
    let orphans = |story: &Story| {
        let orphans = story.job().orphans();
        orphans
            .map(|(_, holder)| holder.node.clone())
            .collect::<Vec<_>>()
    };
    assert_eq!(orphans(&story), [node("b")]);
    let deleted = Command::CopyDeleted {
        agent: agent("b", 2),
        job: story.id.clone(),
        generation: Generation(1),
        step,
    };
    assert_eq!(story.ok(deleted), Outcome::Done);
    assert_eq!(orphans(&story), []);
    assert_eq!(
        story.job().released.len(),
        1,
        "node a has its own to delete"
    );
}
