//! What becomes of the files of checkpoints: who writes their manifests, who deletes them, and on which nodes.

use convoy_common::ids::{Generation, SlotIndex, StepIndex, WorkerId, WorkerRef};

use super::fixtures::*;
use crate::Refusal;
use crate::actions::{Owed, owed_to};
use crate::command::{Command, Fence, Outcome};
use crate::copies::CopyCollector;
use crate::event::EventKind;
use crate::records::CopyReport;
use crate::scheduler::missing_homes;
use crate::version::ClusterVersion;

/// Two workers on two nodes train generation 1.
fn on_two_nodes() -> Story {
    let mut story = Story::submitted();
    let version = ClusterVersion::ELASTIC;
    story.ok(Command::SetClusterVersion { version });
    story.ok(register("b", 2, 1));
    story.ok(place(&story.id.clone(), &[("a", 0), ("b", 0)]));
    story.ok(Command::FormGeneration(formation(story.job(), 1, 0)));
    let by = by(&story.id, 1);
    story.ok(Command::GenerationStarted { by, start: None });
    story
}

fn copy(name: &str, weights: u8) -> CopyReport {
    CopyReport {
        node: node(name),
        folder: format!("/{name}/digits-1"),
        report: slice(0, weights),
    }
}

fn commit(story: &Story, step: u64, copies: Vec<CopyReport>) -> Command {
    Command::CommitCopies {
        worker: worker(&story.id, 0, 1),
        key: checkpoint(step, false),
        copies,
    }
}

fn written(by: &WorkerRef, step: u64) -> Command {
    Command::ManifestWritten {
        by: Fence {
            worker: by.clone(),
            generation: Generation(1),
            attempt: attempt(1),
        },
        step: StepIndex(step),
    }
}

fn deleted(by: &WorkerRef, step: u64) -> Command {
    Command::CheckpointDeleted {
        worker: by.clone(),
        generation: Generation(1),
        step: StepIndex(step),
    }
}

/// Steps of the checkpoints whose manifests a worker should write, and of those that it should delete.
fn chores(story: &Story, worker: &WorkerRef) -> (Vec<u64>, Vec<u64>) {
    let (mut writes, mut deletes) = (Vec::new(), Vec::new());
    for owed in owed_to(&story.cluster, worker) {
        match owed {
            Owed::WriteManifest(checkpoint) => writes.push(checkpoint.key.step.0),
            Owed::DeleteCheckpoint(checkpoint) => deletes.push(checkpoint.key.step.0),
            Owed::Go { .. } | Owed::Finish { .. } => {}
        }
    }
    (writes, deletes)
}

#[test]
fn checkpoints_behind_which_a_job_goes_back_are_deleted() {
    let mut story = on_two_nodes();
    let first = worker(&story.id, 0, 1);
    for step in [4, 8, 12] {
        story.ok(Command::CommitCheckpoint {
            worker: first.clone(),
            key: checkpoint(step, false),
            slices: vec![slice(0, 5), slice(1, 5)],
        });
        story.ok(written(&first, step));
    }
    story.ok(Command::RestoreFrom {
        job: story.id.clone(),
        current: Generation(1),
        attempt: attempt(2),
        checkpoint: Some(StepIndex(4)),
        reason: "slices are damaged".to_owned(),
    });
    assert_eq!(story.job().checkpoints.len(), 1);
    story.ok(Command::FormGeneration(formation(story.job(), 3, 4)));
    assert_eq!(chores(&story, &first), (vec![], vec![8, 12]));
    for step in [8, 12] {
        story.ok(deleted(&first, step));
    }
    assert!(story.job().is_tidy());
}

#[test]
fn each_node_that_keeps_a_copy_writes_its_manifest_and_deletes_it() {
    let mut story = on_two_nodes();
    let (first, second) = (worker(&story.id, 0, 1), worker(&story.id, 1, 2));
    let copies = vec![copy("a", 5), copy("b", 5)];
    for step in [4, 8] {
        story.ok(commit(&story, step, copies.clone()));
    }
    assert_eq!(chores(&story, &first), (vec![4, 8], vec![]));
    let told = owed_to(&story.cluster, &second);
    for step in [4, 8] {
        story.ok(written(&first, step));
    }
    let job = story.job();
    assert!(job.checkpoints.iter().all(|known| known.manifest_written));
    assert!(!job.is_tidy(), "one copy has none yet");
    assert_eq!(
        owed_to(&story.cluster, &second),
        told,
        "it is not told again"
    );
    for step in [4, 8] {
        assert_eq!(story.ok(written(&second, step)), Outcome::Done);
        assert_eq!(story.ok(written(&second, step)), Outcome::Unchanged);
    }
    assert!(story.job().is_tidy());
    story.ok(Command::ReleaseCheckpoint {
        job: story.id.clone(),
        step: StepIndex(4),
    });
    let told = owed_to(&story.cluster, &second);
    for keeper in [&first, &second] {
        assert_eq!(chores(&story, keeper), (vec![], vec![4]));
        assert_eq!(owed_to(&story.cluster, &second), told);
        assert_eq!(story.ok(deleted(keeper, 4)), Outcome::Done);
        assert_eq!(story.ok(deleted(keeper, 4)), Outcome::Unchanged);
    }
    assert!(story.job().released.is_empty());
}

#[test]
fn nobody_waits_for_a_node_that_has_no_worker_any_more() {
    let mut story = on_two_nodes();
    let copies = vec![copy("a", 5), copy("b", 5)];
    story.ok(commit(&story, 4, copies));
    story.ok(written(&worker(&story.id, 0, 1), 4));
    assert!(!story.job().is_tidy());
    story.ok(Command::EvictWorker {
        worker: story.job().worker_ref(WorkerId(1)).unwrap(),
        reason: "its node burned down".to_owned(),
    });
    assert!(story.job().is_tidy());
    assert_eq!(
        story.job().checkpoints[0].places(),
        "/a/digits-1 on node a and /b/digits-1 on node b"
    );
}

#[test]
fn copies_count_where_several_nodes_have_the_same() {
    let mut story = on_two_nodes();
    let refused = |copies: &[CopyReport]| Refusal::CopiesDiffer {
        step: StepIndex(4),
        nodes: copies.iter().map(|copy| copy.node.clone()).collect(),
    };
    for copies in [
        vec![],
        vec![copy("a", 5)],
        vec![copy("a", 5), copy("a", 5)],
        vec![copy("a", 5), copy("b", 6)],
    ] {
        let expected = refused(&copies);
        story.refused(commit(&story, 4, copies), &expected);
    }
}

#[test]
fn checkpoint_that_two_nodes_keep_is_told_once() {
    let mut story = on_two_nodes();
    let version = ClusterVersion::RESUMABLE;
    story.ok(Command::SetClusterVersion { version });
    story.ok(commit(&story, 4, vec![copy("a", 5), copy("b", 5)]));
    for writer in [worker(&story.id, 0, 1), worker(&story.id, 1, 2)] {
        assert_eq!(story.ok(written(&writer, 4)), Outcome::Done);
    }
    let events = story.cluster.events().after(0);
    let saved = events.filter(|(_, event)| event.kind == EventKind::CheckpointSaved);
    assert_eq!(saved.count(), 1);
}

#[test]
fn checkpoint_is_committed_with_the_last_of_its_copies() {
    let mut story = on_two_nodes();
    let first = worker(&story.id, 0, 1);
    let mut collector = CopyCollector::default();
    let mut told = |name: &str| {
        let mut key = checkpoint(4, false);
        // As each writer knows it.
        key.folder = format!("/{name}/digits-1");
        collector.written(&first, key, copy(name, 5), 2)
    };
    assert_eq!(told("b"), None);
    assert_eq!(told("b"), None, "the same again");
    let command = told("a").expect("both are there");
    story.ok(command);
    let committed = &story.job().checkpoints[0];
    assert_eq!((committed.slices.len(), committed.holders.len()), (1, 2));
    assert_eq!(committed.key.folder, "/a/digits-1");
}

fn commit_slices(story: &Story, step: u64) -> Command {
    Command::CommitCheckpoint {
        worker: worker(&story.id, 0, 1),
        key: checkpoint(step, false),
        slices: vec![slice(0, 5), slice(1, 5)],
    }
}

#[test]
fn checkpoint_that_is_not_kept_does_not_come_back_when_it_is_reported_again() {
    let mut story = on_two_nodes();
    let first = worker(&story.id, 0, 1);
    for step in [4, 8] {
        story.ok(commit_slices(&story, step));
        story.ok(written(&first, step));
    }
    story.ok(Command::ReleaseCheckpoint {
        job: story.id.clone(),
        step: StepIndex(4),
    });
    assert_eq!(story.ok(commit_slices(&story, 4)), Outcome::Unchanged);
    assert_eq!(story.job().checkpoints.len(), 1);
    let refused = story.cluster.apply(written(&first, 4)).unwrap_err();
    assert!(refused.is_stale(), "no reason to end the job: {refused}");
}

#[test]
fn checkpoint_of_a_generation_that_a_job_went_back_behind_comes_too_late() {
    let mut story = on_two_nodes();
    story.ok(Command::RestoreFrom {
        job: story.id.clone(),
        current: Generation(1),
        attempt: attempt(2),
        checkpoint: None,
        reason: "no worker is left".to_owned(),
    });
    let refused = story.cluster.apply(commit_slices(&story, 4)).unwrap_err();
    let stale = Refusal::StaleGeneration {
        job: story.id.clone(),
        given: Generation(1),
        current: Generation(2),
    };
    assert_eq!(refused, stale);
    assert!(refused.is_stale(), "no reason to end the job");
}

#[test]
fn job_whose_state_only_some_machines_keep_waits_for_a_slot_on_one_of_them() {
    let mut story = on_two_nodes();
    story.ok(register("c", 3, 2));
    let first = worker(&story.id, 0, 1);
    story.ok(commit(&story, 4, vec![copy("a", 5), copy("b", 5)]));
    story.ok(written(&first, 4));
    assert!(story.job().homes().is_empty(), "its members have it");
    for (name, incarnation) in [("a", 1), ("b", 2)] {
        story.ok(lose(name, incarnation));
    }
    for index in [0, 1] {
        let worker = story.job().worker_ref(WorkerId(index)).unwrap();
        let reason = "its node is lost".to_owned();
        story.ok(Command::EvictWorker { worker, reason });
    }
    let places = |story: &Story| replacements(&story.cluster, story.job());
    let missing = missing_homes(&story.cluster, story.job());
    assert_eq!(missing, [&node("a"), &node("b")]);
    assert_eq!(places(&story), [], "node c could only begin anew");
    story.ok(register("b", 4, 1));
    let slot = |worker, name| (WorkerId(worker), node(name), SlotIndex(0));
    assert_eq!(places(&story), [slot(0, "b"), slot(1, "c")]);
}
