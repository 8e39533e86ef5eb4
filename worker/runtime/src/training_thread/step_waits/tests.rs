//! Tests of how the members' step times are turned into lost time.

use convoy_collective::{Collective, InProcess};

use super::*;

const DATA_SHARDS: u64 = 4;

/// A member's data shards and, for each step, its milliseconds for data and for computing.
struct Member(u64, &'static [(u64, u64)]);

/// Compares the notes of a group that has had `max_owners`, in steps of `step_ms`. Returns the
/// milliseconds lost to data, slow workers and missing ones, and the steps until the next
/// comparison. Asserts that all members agree.
fn compare(members: &[Member], max_owners: u64, step_ms: u64) -> ([u64; 3], usize) {
    let owners = members.iter().filter(|member| member.0 > 0).count() as u64;
    let run = |Member(own_shards, steps): &Member, group: InProcess| {
        let mut notes = StepNotes::default();
        notes
            .steps
            .extend(steps.iter().map(|(data, shards)| NotedStep {
                elapsed_us: 1_000 * step_ms,
                data_us: 1_000 * data,
                shards_us: 1_000 * shards,
                update_us: 0,
            }));
        let mut waits = Waits {
            data_us: notes.total_us(|step| step.data_us),
            ..Waits::default()
        };
        let placement = Placement {
            rank: group.rank().0 as usize,
            world: members.len(),
            own_shards: *own_shards,
            data_shards: DATA_SHARDS,
            owners,
            max_owners,
        };
        let own = notes.contribution(placement, TimeSpent::default());
        let mut exchange = GroupExchange::new(Topic::StepTimes, &group);
        let reduced = own.reduce(|values| exchange.all_reduce_max(values));
        notes.conclude(&reduced.unwrap(), &mut waits);
        assert!(notes.steps.is_empty());
        let lost_us = [
            waits.data_us,
            waits.slow_workers_us,
            waits.missing_workers_us,
        ];
        (lost_us.map(|us| us / 1_000), notes.due_after)
    };
    let results = std::thread::scope(|scope| {
        let groups = InProcess::group(members.len() as u32);
        let spawn = |(member, group)| scope.spawn(move || run(member, group));
        let threads = Vec::from_iter(members.iter().zip(groups).map(spawn));
        Vec::from_iter(threads.into_iter().map(|thread| thread.join().unwrap()))
    });
    assert!(results.iter().all(|result| *result == results[0]));
    results[0]
}

/// Takes each member's microseconds in steps, evaluations and checkpoints, and returns those that
/// the members agree on.
fn agree(accounts: &[[u64; 3]]) -> [u64; 3] {
    let run = |&[steps_us, evaluation_us, checkpoints_us]: &[u64; 3], group: InProcess| {
        let spent = TimeSpent {
            steps_us,
            evaluation_us,
            checkpoints_us,
            ..TimeSpent::default()
        };
        let placement = Placement {
            rank: group.rank().0 as usize,
            world: accounts.len(),
            own_shards: 0,
            data_shards: DATA_SHARDS,
            owners: 0,
            max_owners: 0,
        };
        let own = StepNotes::default().contribution(placement, spent);
        let mut exchange = GroupExchange::new(Topic::StepTimes, &group);
        let reduced = own.reduce(|values| exchange.all_reduce_max(values));
        reduced.unwrap().account.time_spent()
    };
    let results = std::thread::scope(|scope| {
        let groups = InProcess::group(accounts.len() as u32);
        let spawn = |(account, group)| scope.spawn(move || run(account, group));
        let threads = Vec::from_iter(accounts.iter().zip(groups).map(spawn));
        Vec::from_iter(threads.into_iter().map(|thread| thread.join().unwrap()))
    });
    let spent = results[0];
    assert!(results.iter().all(|result| *result == spent));
    [spent.steps_us, spent.evaluation_us, spent.checkpoints_us]
}

#[test]
fn wait_for_another_members_checkpoint_counts_once_and_as_checkpoint_time() {
    // Rank 0 waits in its next step, or in an evaluation.
    assert_eq!(agree(&[[130, 10, 5], [100, 10, 35]]), [100, 10, 35]);
    assert_eq!(agree(&[[100, 40, 5], [100, 10, 35]]), [100, 10, 35]);
}

#[test]
fn member_that_ends_its_step_late_does_not_lengthen_the_account() {
    assert_eq!(agree(&[[100, 10, 5], [103, 10, 5]]), [100, 10, 5]);
}

#[test]
fn equal_members_lose_nothing_to_their_all_reduce_or_to_a_spare() {
    let members = [
        Member(2, &[(0, 80)]),
        Member(2, &[(0, 80)]),
        Member(0, &[(0, 1)]),
    ];
    assert_eq!(compare(&members, 2, 100), ([0, 0, 0], 10));
}

#[test]
fn loaders_that_are_late_in_different_steps_delay_each_of_these_steps() {
    let members = [
        Member(2, &[(150, 50), (0, 50)]),
        Member(2, &[(0, 50), (150, 50)]),
    ];
    assert_eq!(compare(&members, 2, 200), ([300, 0, 0], 5));
}

#[test]
fn wait_for_data_behind_a_slower_member_costs_nothing() {
    let members = [Member(2, &[(30, 50)]), Member(2, &[(0, 100)])];
    assert_eq!(compare(&members, 2, 100).0, [0, 50, 0]);
}

#[test]
fn one_fast_member_does_not_make_the_others_slow() {
    let usual = || Member(1, &[(0, 100)]);
    let members = [Member(1, &[(0, 10)]), usual(), usual(), usual()];
    assert_eq!(compare(&members, 4, 100).0, [0, 0, 0]);
}

#[test]
fn slow_member_still_costs_time_after_its_shards_were_moved() {
    let members = [Member(3, &[(0, 150)]), Member(1, &[(0, 140)])];
    assert_eq!(compare(&members, 2, 150).0, [0, 50, 0]);
}

#[test]
fn member_that_took_over_a_shard_is_not_slow() {
    let members = [
        Member(2, &[(0, 100)]),
        Member(1, &[(0, 50)]),
        Member(1, &[(0, 50)]),
    ];
    assert_eq!(compare(&members, 4, 100).0, [0, 0, 50]);
}

#[test]
fn wait_for_data_while_the_gpu_computes_costs_only_the_rest_of_the_step() {
    assert_eq!(compare(&[Member(4, &[(60, 90)])], 1, 100).0, [10, 0, 0]);
}

#[test]
fn slow_steps_are_compared_at_once_and_fast_ones_in_limited_numbers() {
    assert_eq!(compare(&[Member(4, &[(0, 0)])], 1, 5_000).1, 0);
    assert_eq!(compare(&[Member(4, &[(0, 0)])], 1, 0).1, 256);
}
