//! Slots that are kept for lost workers: no other job gets them, and no two jobs wait for each other's.

use convoy_common::ids::{JobId, NodeId, SlotIndex, WorkerId};
use convoy_common::inputs::{Digest, InputKind};
use convoy_common::scheduling::{JobRequest, Priority};

use super::fixtures::*;
use crate::command::Command;
use crate::scheduler::{Conditions, schedule};
use crate::spec::StoredSpec;
use crate::version::ClusterVersion;

/// Several jobs, which outlive their workers. The first agents of all nodes have incarnation 1.
fn cluster(nodes: &[(&str, u32)]) -> Story {
    let mut story = Story {
        cluster: crate::Cluster::at_version(ClusterVersion::ELASTIC),
        id: job("digits-1"),
    };
    for (name, slots) in nodes {
        story.ok(register(name, 1, *slots));
    }
    story
}

/// A job of so many workers, of which it can't do without one.
fn inseparable(workers: u32) -> Command {
    let mut spec = serde_json::to_value(spec()).unwrap();
    spec["bounds"]["min_workers"] = workers.into();
    let spec: StoredSpec = serde_json::from_value(spec).unwrap();
    Command::SubmitJob {
        request: Default::default(),
        spec,
        workers,
    }
}

/// The newest job trains on these slots.
fn train(story: &mut Story, submission: Command, slots: &[(&str, u32)]) -> JobId {
    let crate::Outcome::Submitted(id) = story.ok(submission) else {
        panic!("it is a submission");
    };
    story.ok(place(&id, slots));
    let formation = formation(story.cluster.job(&id).unwrap(), 1, 0);
    story.ok(Command::FormGeneration(formation));
    id
}

fn wants(workers: u32) -> Command {
    submit(1, workers).command
}

fn dies(story: &mut Story, id: &JobId, index: u32) {
    let job = story.cluster.job(id).unwrap();
    let worker = job.worker_ref(WorkerId(index)).unwrap();
    let node = job.workers[&WorkerId(index)].node.clone();
    story.ok(Command::WorkerEnded {
        agent: agent(node.as_str(), 1),
        worker,
        obituary: killed(),
    });
}

/// The machine of a worker is gone, and it is given up on.
fn loses_machine(story: &mut Story, name: &str) {
    story.ok(lose(name, 1));
    let node = node(name);
    let holders = story.cluster.holders_on(&node);
    let holders: Vec<_> = holders.map(|(_, worker)| worker.clone()).collect();
    for worker in holders {
        let reason = "its node is lost".to_owned();
        story.ok(Command::EvictWorker { worker, reason });
    }
}

fn back(story: &Story, id: &JobId) -> Vec<(u32, String, u32)> {
    let job = story.cluster.job(id).unwrap();
    let places = replacements(&story.cluster, job);
    let words =
        |(worker, node, slot): (WorkerId, NodeId, SlotIndex)| (worker.0, node.to_string(), slot.0);
    places.into_iter().map(words).collect()
}

fn is_placed(story: &Story, id: &JobId) -> bool {
    let job = story.cluster.job(id).unwrap();
    matches!(decide(&story.cluster, job), Decision::Place(_))
}

#[test]
fn slot_of_a_killed_worker_is_kept_from_the_next_job_in_the_queue() {
    let mut story = cluster(&[("a", 3)]);
    let first = train(&mut story, wants(3), &[("a", 0), ("a", 1), ("a", 2)]);
    story.ok(wants(1));
    let next = job("digits-2");
    dies(&mut story, &first, 1);
    assert!(!is_placed(&story, &next));
    assert_eq!(
        reason(&story.cluster, &next),
        "waits for 1 more worker slot: 1 wanted, 0 free on 1 node with 3 slots, 1 kept for lost workers of digits-1"
    );
    assert_eq!(back(&story, &first), [(1, "a".to_owned(), 1)]);
    let places = vec![(WorkerId(1), node("a"), SlotIndex(1))];
    story.ok(Command::ReplaceWorkers {
        job: first.clone(),
        places,
    });
    story.ok(Command::CancelJob {
        job: first.clone(),
        reason: "no more".to_owned(),
    });
    dies(&mut story, &first, 1);
    assert!(
        is_placed(&story, &next),
        "nobody comes back to a job that is over"
    );
}

#[test]
fn killed_worker_comes_back_to_its_slot_although_an_older_job_lacks_one() {
    let mut story = cluster(&[("a", 2), ("b", 1)]);
    let older = train(&mut story, wants(2), &[("a", 0), ("b", 0)]);
    let younger = train(&mut story, wants(1), &[("a", 1)]);
    loses_machine(&mut story, "b");
    assert_eq!(back(&story, &older), [], "there is no room");
    dies(&mut story, &younger, 0);
    assert_eq!(back(&story, &older), []);
    assert_eq!(back(&story, &younger), [(0, "a".to_owned(), 1)]);
}

#[test]
fn jobs_that_lost_too_much_do_not_wait_for_each_others_slots() {
    let mut story = cluster(&[("a", 1), ("b", 1), ("c", 2)]);
    let older = train(&mut story, inseparable(2), &[("a", 0), ("c", 0)]);
    let younger = train(&mut story, inseparable(2), &[("b", 0), ("c", 1)]);
    loses_machine(&mut story, "c");
    dies(&mut story, &younger, 0);
    assert_eq!(
        back(&story, &older),
        [(1, "b".to_owned(), 0)],
        "it has one worker left"
    );
    dies(&mut story, &older, 0);
    let both = [(0, "a".to_owned(), 0), (1, "b".to_owned(), 0)];
    assert_eq!(back(&story, &older), both);
    assert_eq!(back(&story, &younger), [], "one slot would be no use");
    loses_machine(&mut story, "a");
    story.ok(wants(1));
    assert_eq!(back(&story, &older), []);
    assert!(
        is_placed(&story, &job("digits-3")),
        "neither can use the last slot"
    );
}

#[test]
fn worker_that_does_not_get_going_is_not_tried_on_a_slot_that_is_kept() {
    let mut story = cluster(&[("a", 2), ("b", 1)]);
    let first = train(&mut story, wants(2), &[("a", 0), ("b", 0)]);
    story.ok(wants(1));
    let next = job("digits-2");
    story.ok(place(&next, &[("a", 1)]));
    dies(&mut story, &first, 1);
    let next = story.cluster.job(&next).unwrap();
    let is_tried = |tried: &NodeId| *tried == node("a");
    let places = plan(&story.cluster).replacements(&story.cluster, next, |_| true, is_tried);
    assert_eq!(places, [], "node b has one slot, which is kept");
}

#[test]
fn slot_that_a_job_can_not_use_is_not_kept_for_it() {
    let mut story = cluster(&[("a", 1), ("b", 1)]);
    let first = train(&mut story, wants(2), &[("a", 0), ("b", 0)]);
    story.ok(wants(1));
    let worker = story.cluster.job(&first).unwrap().worker_ref(WorkerId(1));
    story.ok(Command::BarNode {
        worker: worker.unwrap(),
        reason: "other bits".to_owned(),
        numerics: None,
    });
    dies(&mut story, &first, 1);
    assert_eq!(back(&story, &first), []);
    assert!(is_placed(&story, &job("digits-2")));
}

#[test]
fn worker_that_never_gets_going_keeps_no_slot_from_a_waiting_job_and_is_tried_again() {
    let mut story = cluster(&[("a", 2)]);
    let first = train(&mut story, wants(2), &[("a", 0), ("a", 1)]);
    story.ok(wants(1));
    let next = job("digits-2");
    dies(&mut story, &first, 1);
    for _ in 0..4 {
        assert!(!is_placed(&story, &next));
        let places = vec![(WorkerId(1), node("a"), SlotIndex(1))];
        story.ok(Command::ReplaceWorkers {
            job: first.clone(),
            places,
        });
        dies(&mut story, &first, 1);
    }
    assert!(is_placed(&story, &next));
    assert_eq!(back(&story, &first), [(1, "a".to_owned(), 1)]);
}

#[test]
fn room_is_kept_for_those_who_are_about_to_leave_a_machine_that_drains() {
    let mut story = cluster(&[("a", 1), ("b", 1)]);
    train(&mut story, wants(1), &[("a", 0)]);
    story.ok(Command::DrainNode {
        node: node("a"),
        reason: Some("new disks".to_owned()),
    });
    story.ok(wants(1));
    assert!(!is_placed(&story, &job("digits-2")));
}

fn urgent(workers: u32) -> Command {
    let request = JobRequest {
        priority: Priority::High,
        ..JobRequest::default()
    };
    Command::SubmitJob {
        spec: spec(),
        workers,
        request,
    }
}

fn newest_cluster(nodes: &[(&str, u32)]) -> Story {
    let mut story = cluster(nodes);
    story.ok(Command::SetClusterVersion {
        version: ClusterVersion::NEWEST,
    });
    story
}

#[test]
fn survivor_that_cannot_save_the_state_is_not_preempted() {
    let mut story = newest_cluster(&[("a", 1), ("b", 1)]);
    train(&mut story, inseparable(2), &[("a", 0), ("b", 0)]);
    loses_machine(&mut story, "b");
    story.ok(urgent(1));
    assert_eq!(plan(&story.cluster).commands, []);
}

#[test]
fn job_that_is_too_large_for_what_is_left_holds_up_nobody() {
    let mut story = newest_cluster(&[("a", 2), ("b", 1)]);
    train(&mut story, inseparable(2), &[("a", 0), ("a", 1)]);
    loses_machine(&mut story, "a");
    story.ok(wants(1));
    assert!(is_placed(&story, &job("digits-2")));
}

#[test]
fn others_make_room_when_a_job_does_not_manage_to_leave() {
    let mut story = newest_cluster(&[("a", 2)]);
    let first = train(&mut story, wants(1), &[("a", 0)]);
    let second = train(&mut story, wants(1), &[("a", 1)]);
    story.ok(Command::PauseJob {
        job: second,
        reason: String::new(),
    });
    story.ok(urgent(1));
    let shrunk = |now_unix_ms| {
        let conditions = Conditions {
            now_unix_ms,
            resize_ms: 30_000,
            holders: &Default::default(),
        };
        schedule(&story.cluster, conditions)
            .commands
            .first()
            .and_then(Command::job)
            .cloned()
    };
    assert_eq!([shrunk(299_000), shrunk(300_000)], [None, Some(first)]);
}

#[test]
fn job_prefers_the_node_that_has_its_inputs() {
    let mut story = newest_cluster(&[("a", 2), ("b", 2)]);
    story.ok(wants(1));
    let data = Digest([2; 32]);
    story.ok(Command::PinInputs {
        job: story.id.clone(),
        pins: [(InputKind::Data, data)].into(),
    });
    let holders = &[(data, [node("b")].into())].into();
    let plan = schedule(
        &story.cluster,
        Conditions {
            now_unix_ms: 0,
            resize_ms: 0,
            holders,
        },
    );
    assert_eq!(plan.commands, [place(&story.id, &[("b", 0)])]);
}

#[test]
fn job_that_was_paused_meanwhile_is_not_placed() {
    let mut story = newest_cluster(&[("a", 1)]);
    story.ok(wants(1));
    let placement = plan(&story.cluster).commands.remove(0);
    story.ok(Command::PauseJob {
        job: story.id.clone(),
        reason: String::new(),
    });
    assert!(story.cluster.apply(placement).is_err());
}
