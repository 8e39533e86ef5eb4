//! Mutation tests: each enables a deliberate bug and checks that the simulation detects it.

use convoy_consensus::Mutation as LogMutation;

use crate::runner;
use crate::world;
use crate::world::plan::{Mutation, Plan};

/// A Raft bug must be found within this many schedules.
const MAX_RAFT_SCHEDULES: u64 = 2_000;
/// A bug in job handling must be found within this many schedules.
const MAX_JOB_SCHEDULES: u64 = 20_000;

fn assert_raft_bug_found(mutation: LogMutation) {
    assert_raft_bug_found_with(mutation, |plan| plan);
}

fn assert_raft_bug_found_with(mutation: LogMutation, adapt: impl Fn(Plan) -> Plan + Sync) {
    let run = |seed| {
        let plan = Plan {
            mutation: Some(Mutation::Log(mutation)),
            ..adapt(Plan::coordinators_only(seed, 3))
        };
        world::run(plan, false)
    };
    let base_seed = mutation as u64;
    runner::assert_mutation_detected(&format!("{mutation:?}"), base_seed, MAX_RAFT_SCHEDULES, run);
}

fn assert_job_bug_found(mutation: Mutation, base_seed: u64) {
    assert_job_bug_found_with(mutation, base_seed, |plan| plan);
}

fn assert_job_bug_found_with(
    mutation: Mutation,
    base_seed: u64,
    adapt: impl Fn(Plan) -> Plan + Sync,
) {
    let run = |seed| {
        let plan = Plan {
            mutation: Some(mutation),
            ..adapt(Plan::generate(seed))
        };
        world::run(plan, false)
    };
    runner::assert_mutation_detected(&format!("{mutation:?}"), base_seed, MAX_JOB_SCHEDULES, run);
}

#[test]
fn acknowledging_before_the_sync_is_found() {
    assert_raft_bug_found(LogMutation::AcknowledgeBeforeSync);
}

#[test]
fn sending_messages_before_the_sync_is_found() {
    assert_raft_bug_found(LogMutation::SendBeforeSync);
}

#[test]
fn reading_without_a_quorum_check_is_found() {
    assert_raft_bug_found(LogMutation::SkipReadQuorum);
}

#[test]
fn batching_into_earlier_messages_is_found() {
    assert_raft_bug_found(LogMutation::BatchAppend);
}

#[test]
fn trusting_a_wiped_replica_is_found() {
    // The bug needs a rare quorum: only a wiped replica and a lagging one.
    assert_raft_bug_found_with(LogMutation::TrustWipedReplicas, |mut plan| {
        plan.coordinators.loses_a_disk = true;
        plan.coordinators.members_every_us = None;
        plan
    });
}

#[test]
fn step_that_is_applied_after_stop_is_found() {
    // Rare: this seed is known to find it.
    assert_job_bug_found(Mutation::StepAfterStop, 0xfe2f_ae82_f56e_57ce);
}

#[test]
fn update_that_outlasts_its_interrupted_step_is_found() {
    assert_job_bug_found_with(Mutation::InterruptedStepIsKept, 20, |plan| {
        Plan::with_several_reductions(plan.seed)
    });
}

#[test]
fn positions_that_are_compared_by_step_alone_are_found() {
    assert_job_bug_found(Mutation::PositionsByStepAlone, 1);
}

#[test]
fn slice_that_replaces_another_is_found() {
    assert_job_bug_found(Mutation::SlicesAreReplaced, 0x1cc4_970f_179a_8a36);
}

#[test]
fn generation_formed_from_a_subset_at_the_deadline_is_found() {
    assert_job_bug_found(Mutation::SubsetAtDeadline, 3);
}

#[test]
fn sum_of_floats_is_found() {
    assert_job_bug_found(Mutation::FloatSums, 4);
}

#[test]
fn joiner_that_keeps_its_own_state_is_found() {
    assert_job_bug_found(Mutation::StateIsNotHandedOver, 5);
}

#[test]
fn position_behind_the_state_is_found() {
    assert_job_bug_found(Mutation::PositionBehindState, 6);
}

#[test]
fn sample_count_carried_into_the_next_epoch_is_found() {
    assert_job_bug_found(Mutation::SampleCountIsNotReset, 7);
}

#[test]
fn evaluation_skipped_after_a_restore_is_found() {
    assert_job_bug_found(Mutation::EvaluationIsSkipped, 8);
}

#[test]
fn damaged_slice_that_is_read_is_found() {
    assert_job_bug_found(Mutation::DamagedSlicesAreRead, 9);
}

#[test]
fn evaluation_not_resent_after_a_broken_session_is_found() {
    assert_job_bug_found(Mutation::EvaluationsAreNotResent, 10);
}

#[test]
fn accepting_a_reply_to_an_abandoned_attempt_is_found() {
    // The reply must be in flight when the next attempt starts, which is rare. This seed triggers
    // it.
    let base_seed = 0x365f_ae56_35e4_e72f;
    assert_job_bug_found_with(Mutation::AttemptsAreNotCompared, base_seed, |mut plan| {
        plan.message_us = 40_000;
        plan.targeted_fault_permille = 300;
        plan
    });
}

#[test]
fn copy_reported_before_it_exists_is_found() {
    assert_job_bug_found(Mutation::CopiesAreReportedEarly, 0xfec5_2abd_9cc8_43c0);
}

#[test]
fn new_leader_without_a_grace_period_is_found() {
    // Rare: this seed is known to find it.
    assert_job_bug_found(Mutation::NoGrace, 0x0321_b97f_fa5e_8dca);
}

fn assert_transfer_bug_found(mutation: Mutation, base_seed: u64) {
    assert_job_bug_found_with(mutation, base_seed, |plan| Plan::with_transfers(plan.seed));
}

#[test]
fn worker_on_an_unpinned_input_is_found() {
    assert_transfer_bug_found(Mutation::PinsAreNotAwaited, 14);
}

#[test]
fn timeout_of_a_progressing_transfer_is_found() {
    assert_transfer_bug_found(Mutation::ProgressIsNotReported, 15);
}

#[test]
fn stalled_transfer_that_never_times_out_is_found() {
    assert_transfer_bug_found(Mutation::StalledTransfersReportProgress, 16);
}

#[test]
fn eviction_of_a_pinned_input_is_found() {
    assert_transfer_bug_found(Mutation::PinnedInputsAreEvicted, 17);
}

#[test]
fn emptied_node_that_still_counts_as_a_holder_is_found() {
    assert_job_bug_found_with(Mutation::CopiesAreNotVerified, 18, |plan| {
        Plan::with_replaced_disks(plan.seed)
    });
}

#[test]
fn hang_of_all_workers_that_nothing_ends_is_found() {
    assert_job_bug_found_with(Mutation::HangsNeedAWaitingPeer, 19, |plan| {
        Plan::with_hanging_step(plan.seed)
    });
}

#[test]
fn worker_that_saves_by_its_own_clock_is_found() {
    assert_job_bug_found_with(
        Mutation::WorkersSaveByTheirOwnClocks,
        0xd8f0_b6ef_eba2_1e06,
        |plan| Plan::with_timed_checkpoints(plan.seed),
    );
}
