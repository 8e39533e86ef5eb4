//! Errors that are put in on purpose: the schedules find each of them.

use convoy_consensus::Mutation as LogMutation;

use crate::many;
use crate::world;
use crate::world::plan::{Mutation, Plan};

/// Each error in the log is found among so many schedules,
const SCHEDULES_OF_COORDINATORS: u64 = 2_000;
/// and each in a job.
const SCHEDULES_OF_JOBS: u64 = 20_000;

fn is_found_in_the_log(mutation: LogMutation) {
    is_found_in(mutation, |plan| plan);
}

fn is_found_in(mutation: LogMutation, adapt: impl Fn(Plan) -> Plan + Sync) {
    let run = |seed| {
        let plan = Plan {
            mutation: Some(Mutation::Log(mutation)),
            ..adapt(Plan::of_coordinators(seed, 3))
        };
        world::run(plan, false)
    };
    let base = mutation as u64;
    many::is_found(
        &format!("{mutation:?}"),
        base,
        SCHEDULES_OF_COORDINATORS,
        run,
    );
}

fn is_found(mutation: Mutation, base: u64) {
    is_found_in_jobs(mutation, base, |plan| plan);
}

fn is_found_in_jobs(mutation: Mutation, base: u64, adapt: impl Fn(Plan) -> Plan + Sync) {
    let run = |seed| {
        let plan = Plan {
            mutation: Some(mutation),
            ..adapt(Plan::draw(seed))
        };
        world::run(plan, false)
    };
    many::is_found(&format!("{mutation:?}"), base, SCHEDULES_OF_JOBS, run);
}

#[test]
fn acknowledging_before_the_sync_is_found() {
    is_found_in_the_log(LogMutation::AcknowledgeBeforeSync);
}

#[test]
fn sending_promises_before_the_sync_is_found() {
    is_found_in_the_log(LogMutation::SendBeforeSync);
}

#[test]
fn reading_without_asking_the_others_is_found() {
    is_found_in_the_log(LogMutation::SkipReadQuorum);
}

#[test]
fn batching_into_messages_that_were_made_before_is_found() {
    is_found_in_the_log(LogMutation::BatchAppend);
}

#[test]
fn trusting_a_wiped_replica_is_found() {
    // Harm takes a rare company: one replica that lost its disk, one that is behind, and nobody else.
    is_found_in(LogMutation::TrustWipedReplicas, |mut plan| {
        plan.coordinators.loses_a_disk = true;
        plan.coordinators.members_every_us = None;
        plan
    });
}

#[test]
fn step_that_is_applied_after_stop_is_found() {
    // Rare: this seed is known to find it.
    is_found(Mutation::StepAfterStop, 0xd5cd_80a8_42e7_7fa5);
}

#[test]
fn positions_that_are_compared_by_step_alone_are_found() {
    is_found(Mutation::PositionsByStepAlone, 1);
}

#[test]
fn slice_that_replaces_another_is_found() {
    is_found(Mutation::SlicesAreReplaced, 2);
}

#[test]
fn generation_of_those_who_are_ready_in_time_is_found() {
    is_found(Mutation::SubsetAtDeadline, 3);
}

#[test]
fn sum_of_floats_is_found() {
    is_found(Mutation::FloatSums, 4);
}

#[test]
fn newcomer_with_a_state_of_its_own_is_found() {
    is_found(Mutation::StateIsNotHandedOver, 5);
}

#[test]
fn position_behind_the_state_is_found() {
    is_found(Mutation::PositionBehindState, 6);
}

#[test]
fn accounting_that_goes_on_into_the_next_epoch_is_found() {
    is_found(Mutation::AccountingGoesOn, 7);
}

#[test]
fn evaluation_that_is_left_out_after_a_return_is_found() {
    is_found(Mutation::EvaluationIsLeftOut, 8);
}

#[test]
fn damaged_slice_that_is_read_is_found() {
    is_found(Mutation::DamagedSlicesAreRead, 9);
}

#[test]
fn evaluation_that_is_said_into_a_broken_session_alone_is_found() {
    is_found(Mutation::EvaluationsAreSaidOnce, 10);
}

#[test]
fn answer_to_an_attempt_that_was_given_up_is_found() {
    // It has to be on its way when the next attempt begins, which is rare: this seed is known to find it.
    let base = 0x365f_ae56_35e4_e72f;
    is_found_in_jobs(Mutation::AttemptsAreNotCompared, base, |mut plan| {
        plan.message_us = 40_000;
        plan.ambush_permille = 300;
        plan
    });
}

#[test]
fn copy_that_is_reported_before_it_is_there_is_found() {
    is_found(Mutation::CopiesAreReportedEarly, 13);
}

#[test]
fn leader_that_gives_nobody_time_to_come_to_it_is_found() {
    // Rare: this seed is known to find it.
    is_found(Mutation::NoGrace, 0xa36f_3e21_077b_aa15);
}

fn is_found_in_transfers(mutation: Mutation, base: u64) {
    is_found_in_jobs(mutation, base, |plan| Plan::of_transfers(plan.seed));
}

#[test]
fn worker_on_an_unpinned_input_is_found() {
    is_found_in_transfers(Mutation::PinsAreNotAwaited, 14);
}

#[test]
fn timeout_of_an_input_that_moves_is_found() {
    is_found_in_transfers(Mutation::MovesAreNotReported, 15);
}

#[test]
fn stalled_input_that_is_never_given_up_is_found() {
    is_found_in_transfers(Mutation::StalledTransfersReportMoves, 16);
}

#[test]
fn eviction_of_a_pinned_input_is_found() {
    is_found_in_transfers(Mutation::PinnedInputsAreEvicted, 17);
}

#[test]
fn emptied_node_that_still_counts_as_a_holder_is_found() {
    is_found_in_jobs(Mutation::CopiesAreNotVerified, 18, |plan| {
        Plan::with_replaced_disks(plan.seed)
    });
}
