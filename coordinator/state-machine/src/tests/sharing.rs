//! Tests that clones of the state are copy-on-write.

use super::fixtures::*;
use crate::codec;
use crate::command::Command;

/// A state with enough jobs and nodes to fill several `SharedMap` chunks.
fn large_cluster() -> Scenario {
    let mut scenario = Scenario::training();
    for number in 2..500 {
        scenario.apply_ok(submit(number, 2));
    }
    for number in 0..300 {
        scenario.apply_ok(register(&format!("n{number}"), 1, 2));
    }
    scenario
}

#[test]
fn clone_shares_all_storage() {
    let scenario = large_cluster();
    assert!(scenario.cluster.ptr_eq(&scenario.cluster.clone()));
}

#[test]
fn change_after_a_clone_copies_only_the_changed_entries() {
    let mut scenario = large_cluster();
    let snapshot = scenario.cluster.clone();
    scenario.apply_ok(annotate(&scenario.id.clone(), "a", Some("b")));
    scenario.apply_ok(register("n7", 2, 2));
    assert_eq!(scenario.cluster.shared_jobs(&snapshot), 498);
    assert_eq!(scenario.cluster.shared_nodes(&snapshot), 300);
    assert!(snapshot.job(&scenario.id).unwrap().annotations.is_empty());
}

#[test]
fn rejected_command_copies_no_job() {
    let mut scenario = large_cluster();
    let snapshot = scenario.cluster.clone();
    let by = worker0_fence(&scenario.id, 7);
    let _ = scenario.cluster.apply(Command::RecordProgress {
        by,
        progress: progress(1),
    });
    assert_eq!(scenario.cluster.shared_jobs(&snapshot), 499);
}

#[test]
fn snapshot_is_written_on_another_thread_while_the_state_changes() {
    let mut scenario = large_cluster();
    let snapshot = scenario.cluster.clone();
    let mut expected = Vec::new();
    codec::write_snapshot(&snapshot, &mut expected).unwrap();
    let written = std::thread::scope(|scope| {
        let writer = scope.spawn(move || {
            let mut bytes = Vec::new();
            codec::write_snapshot(&snapshot, &mut bytes).map(|()| bytes)
        });
        for step in 0..200 {
            let by = worker0_fence(&scenario.id, 1);
            let progress = progress(step);
            scenario.apply_ok(Command::RecordProgress { by, progress });
        }
        writer.join().unwrap()
    });
    assert_eq!(written.unwrap(), expected);
}
