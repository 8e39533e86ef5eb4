//! Tests of disaster recovery: the recovered state, and adopting checkpoints that the lost cluster
//! wrote.

use convoy_common::ids::{Attempt, Generation, StepIndex};

use super::fixtures::*;
use crate::command::{Command, FoundCheckpoint, Outcome};
use crate::job::JobPhase;
use crate::records::{Checkpoint, CheckpointKey};

const NOW_MS: u64 = 1_800_000_000_000;

/// The agent of `node` ("a" or "b") reports a checkpoint of this generation and step.
pub(super) fn adopt(node: &str, generation: u64, step: u64) -> Command {
    let report = slice(0, 9);
    Command::AdoptCheckpoint(Box::new(FoundCheckpoint {
        agent: agent(node, if node == "a" { 1 } else { 2 }),
        job: job("digits-1"),
        attempt: Attempt {
            term: NOW_MS / 1_000 + 1,
            counter: step,
        },
        checkpoint: Checkpoint {
            key: CheckpointKey {
                generation: Generation(generation),
                ..checkpoint(step, false)
            },
            slices: vec![report.slice],
            weights_sha256: report.weights_sha256,
            manifest_written: true,
            holders: Vec::new(),
        },
    }))
}

/// A recovered cluster that knows the checkpoint of step 4.
pub(super) fn recovered() -> Scenario {
    let mut scenario = Scenario::saved_on_one_node();
    scenario.cluster.recover(NOW_MS);
    scenario.cluster.check_indexes();
    scenario
}

#[test]
fn recovered_cluster_has_no_processes_and_reuses_no_numbers() {
    let mut scenario = recovered();
    assert_eq!(scenario.cluster.slot_holders().count(), 0);
    assert!(scenario.cluster.nodes().all(|(_, node)| !node.is_alive()));
    assert!(scenario.cluster.newest_incarnation().0 >= NOW_MS);
    assert!(scenario.job().next_generation() > Generation(1_000));
    let next = scenario.apply_ok(submit(9, 1));
    assert_eq!(next, Outcome::Submitted(job("digits-1002")));

    let first = scenario.cluster.recovery().unwrap();
    let with_a_slow_clock = scenario.cluster.recover(5);
    assert!(with_a_slow_clock.epoch > first.epoch);
    assert!(with_a_slow_clock.first_term > first.first_term);
}

#[test]
fn job_that_had_not_trained_is_placed_again_with_another_token() {
    let mut scenario = Scenario::placed();
    let token = scenario.job().token();
    scenario.cluster.recover(NOW_MS);
    assert_eq!(scenario.job().phase, JobPhase::Waiting);
    assert_ne!(scenario.job().token(), token);
    scenario.apply_ok(register("a", 1, 2));
    scenario.apply_ok(place_workers(&scenario.id.clone(), &[("a", 0), ("a", 1)]));
    scenario.cluster.check_indexes();
}

#[test]
fn job_continues_from_the_newest_checkpoint_in_any_report_order() {
    let mut scenario = recovered();
    assert_eq!(scenario.apply_ok(adopt("a", 1, 4)), Outcome::Unchanged);
    assert!(matches!(
        scenario.apply_ok(adopt("a", 7, 20)),
        Outcome::Formed(_)
    ));
    assert!(matches!(
        scenario.apply_ok(adopt("b", 9, 30)),
        Outcome::Formed(_)
    ));
    assert_eq!(scenario.apply_ok(adopt("a", 8, 25)), Outcome::Unchanged);
    assert_eq!(scenario.apply_ok(adopt("a", 9, 30)), Outcome::Done);

    let job = scenario.job();
    assert_eq!(job.restore_nodes(), [&node("b"), &node("a")]);
    assert_eq!(job.last_rollback().unwrap().start, StepIndex(30));
    assert!(job.last_rollback().unwrap().is_recovery);
    assert!(job.generations.is_sorted_by_key(|entry| entry.number));
    let ancestors = job.history().skip(1).map(|part| part.generation.number.0);
    assert_eq!(ancestors.collect::<Vec<_>>(), [9, 7, 1]);
}

#[test]
fn job_restarted_from_step_zero_adopts_no_checkpoint() {
    let mut scenario = recovered();
    scenario.apply_ok(Command::ResumeJob {
        job: scenario.id.clone(),
        from_start: Some(attempt(9)),
        may_move: false,
    });
    assert_eq!(scenario.apply_ok(adopt("a", 7, 20)), Outcome::Unchanged);
    assert!(scenario.job().current_generation() > Generation(1_000));
}

#[test]
fn checkpoint_whose_manifest_was_pending_counts_only_if_a_node_has_it() {
    let mut scenario = Scenario::saved_on_one_node();
    scenario.apply_ok(Command::CommitCheckpoint {
        worker: worker(&scenario.id, 0, 1),
        key: checkpoint(8, false),
        slices: vec![slice(0, 9), slice(1, 9)],
    });
    scenario.cluster.recover(NOW_MS);
    let steps = |scenario: &Scenario| -> Vec<u64> {
        let checkpoints = scenario.job().checkpoints.iter();
        checkpoints.map(|entry| entry.key.step.0).collect()
    };
    assert_eq!(steps(&scenario), [4]);
    assert_eq!(scenario.job().released, []);
    scenario.apply_ok(adopt("a", 1, 8));
    assert_eq!(steps(&scenario), [4, 8]);
}
