//! A state becomes that of a recovered cluster, and adopts checkpoints that the lost one wrote.

use convoy_common::ids::{Attempt, Generation, StepIndex};

use super::fixtures::*;
use crate::command::{Command, FoundCheckpoint, Outcome};
use crate::job::JobPhase;
use crate::records::{Checkpoint, CheckpointKey};

const NOW_MS: u64 = 1_800_000_000_000;

/// The agent of `node`, a or b, has a checkpoint that this generation wrote after `step`.
pub(super) fn found(node: &str, generation: u64, step: u64) -> Command {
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

/// It knows the checkpoint of step 4.
pub(super) fn recovered() -> Story {
    let mut story = Story::saved_on_one_node();
    story.cluster.recover(NOW_MS);
    story.cluster.check_orders();
    story
}

#[test]
fn recovered_cluster_has_no_processes_and_uses_no_number_of_the_lost_one() {
    let mut story = recovered();
    assert_eq!(story.cluster.slot_holders().count(), 0);
    assert!(story.cluster.nodes().all(|(_, node)| !node.is_alive()));
    assert!(story.cluster.newest_incarnation().0 >= NOW_MS);
    assert!(story.job().next_generation() > Generation(1_000));
    let next = story.ok(submit(9, 1));
    assert_eq!(next, Outcome::Submitted(job("digits-1002")));

    let first = story.cluster.recovery().unwrap();
    let with_a_slow_clock = story.cluster.recover(5);
    assert!(with_a_slow_clock.epoch > first.epoch);
    assert!(with_a_slow_clock.first_term > first.first_term);
}

#[test]
fn job_that_had_not_trained_is_placed_again_with_another_token() {
    let mut story = Story::placed();
    let token = story.job().token();
    story.cluster.recover(NOW_MS);
    assert_eq!(story.job().phase, JobPhase::Waiting);
    assert_ne!(story.job().token(), token);
    story.ok(register("a", 1, 2));
    story.ok(place(&story.id.clone(), &[("a", 0), ("a", 1)]));
    story.cluster.check_orders();
}

#[test]
fn job_goes_on_from_the_newest_checkpoint_in_whichever_order_nodes_report() {
    let mut story = recovered();
    assert_eq!(story.ok(found("a", 1, 4)), Outcome::Unchanged);
    assert!(matches!(story.ok(found("a", 7, 20)), Outcome::Formed(_)));
    assert!(matches!(story.ok(found("b", 9, 30)), Outcome::Formed(_)));
    assert_eq!(story.ok(found("a", 8, 25)), Outcome::Unchanged);
    assert_eq!(story.ok(found("a", 9, 30)), Outcome::Done);

    let job = story.job();
    assert_eq!(job.homes(), [&node("b"), &node("a")]);
    assert_eq!(job.newest_restored().unwrap().start, StepIndex(30));
    assert!(job.generations.is_sorted_by_key(|known| known.number));
    let ancestors = job.history().skip(1).map(|part| part.generation.number.0);
    assert_eq!(ancestors.collect::<Vec<_>>(), [9, 7, 1]);
}

#[test]
fn job_that_was_told_to_begin_again_adopts_nothing() {
    let mut story = recovered();
    story.ok(Command::ResumeJob {
        job: story.id.clone(),
        anew: Some(attempt(9)),
        may_move: false,
    });
    assert_eq!(story.ok(found("a", 7, 20)), Outcome::Unchanged);
    assert!(story.job().current_generation() > Generation(1_000));
}

#[test]
fn checkpoint_whose_manifest_was_pending_counts_only_if_a_node_has_it() {
    let mut story = Story::saved_on_one_node();
    story.ok(Command::CommitCheckpoint {
        worker: worker(&story.id, 0, 1),
        key: checkpoint(8, false),
        slices: vec![slice(0, 9), slice(1, 9)],
    });
    story.cluster.recover(NOW_MS);
    let steps = |story: &Story| -> Vec<u64> {
        let checkpoints = story.job().checkpoints.iter();
        checkpoints.map(|known| known.key.step.0).collect()
    };
    assert_eq!(steps(&story), [4]);
    assert_eq!(story.job().released, []);
    story.ok(found("a", 1, 8));
    assert_eq!(steps(&story), [4, 8]);
}
