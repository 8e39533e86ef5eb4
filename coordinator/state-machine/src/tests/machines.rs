//! Machines that are to be switched off, and those that are gone.

use convoy_common::ids::{Generation, StepIndex, WorkerId};

use super::fixtures::*;
use crate::Refusal;
use crate::command::Command;
use crate::version::ClusterVersion;
use crate::view::node_view;

/// Two workers train on node `a`.
fn training() -> Story {
    let mut story = Story::training();
    let version = ClusterVersion::NEWEST;
    story.ok(Command::SetClusterVersion { version });
    story
}

fn is_drained(story: &Story) -> bool {
    let id = node("a");
    node_view(&story.cluster, &id, story.cluster.node(&id).unwrap()).is_drained
}

fn evict(story: &mut Story, index: u32) {
    let worker = story.job().worker_ref(WorkerId(index)).unwrap();
    let reason = "its node drains".to_owned();
    story.ok(Command::EvictWorker { worker, reason });
}

fn remove() -> Command {
    Command::RemoveNode { node: node("a") }
}

#[test]
fn node_that_drains_is_drained_once_no_process_of_a_worker_is_left() {
    let mut story = training();
    story.ok(Command::DrainNode {
        node: node("a"),
        reason: Some("new disks".to_owned()),
    });
    for index in [0, 1] {
        evict(&mut story, index);
        assert!(!is_drained(&story), "its process may still be there");
        let worker = story.job().worker_ref(WorkerId(index)).unwrap();
        story.ok(ended(worker));
    }
    assert!(is_drained(&story));
    let reason = None;
    let node = node("a");
    story.ok(Command::DrainNode { node, reason });
    assert!(!is_drained(&story), "it accepts workers again");
}

#[test]
fn node_is_removed_once_its_agent_is_lost_and_its_workers_are_given_up_on() {
    let mut story = training();
    story.refused(remove(), &Refusal::NodeIsHeard { node: node("a") });
    story.ok(lose("a", 1));
    let workers = |workers| Refusal::NodeHasWorkers {
        node: node("a"),
        workers,
    };
    assert_eq!(
        workers(2).to_string(),
        "2 workers of node a were not evicted yet, though its agent is lost: try again in a few seconds"
    );
    story.refused(remove(), &workers(2));
    evict(&mut story, 0);
    story.refused(remove(), &workers(1));
    evict(&mut story, 1);
    story.ok(remove());
    assert_eq!(story.cluster.nodes().count(), 0);
    assert_eq!(story.cluster.slot_holders().count(), 0);
    story.cluster.check_orders();
    story.refused(remove(), &Refusal::UnknownNode { node: node("a") });
    story.ok(register("a", 1, 2));
    assert!(story.cluster.node(&node("a")).unwrap().takes_workers());
}

#[test]
fn lost_node_on_which_a_job_ended_can_be_removed() {
    let mut story = training();
    let job = story.id.clone();
    let reason = "no more".to_owned();
    story.ok(lose("a", 1));
    story.ok(Command::CancelJob { job, reason });
    story.ok(remove());
    assert!(!story.job().has_processes());
}

#[test]
fn checkpoint_is_said_to_lie_where_its_copy_is_once_its_first_node_is_removed() {
    let mut story = Story::saved_on_one_node();
    let copy = "/b/digits-1/step-00000004";
    story.ok(Command::CopyKept {
        agent: agent("b", 2),
        job: story.id.clone(),
        generation: Generation(1),
        step: StepIndex(4),
        folder: copy.to_owned(),
        is_shared: false,
    });
    story.ok(lose("a", 1));
    evict(&mut story, 0);
    evict(&mut story, 1);
    story.ok(remove());
    let places = story.job().checkpoints[0].places();
    assert_eq!(places, format!("{copy} on node b"));
}

#[test]
fn job_that_was_cancelled_does_not_wait_for_a_machine_that_was_removed_meanwhile() {
    let mut story = Story::saved_on_one_node();
    let job = story.id.clone();
    let reason = "no more".to_owned();
    story.ok(Command::CancelJob { job, reason });
    story.ok(lose("a", 1));
    assert!(story.job().has_files_on(&node("a")));
    story.ok(remove());
    assert!(!story.job().has_files_on(&node("a")));
}
