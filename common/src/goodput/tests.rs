//! Tests of the accounting of a job's wall time.

use super::*;

const START_UNIX_MS: u64 = 1_000_000;

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Each step has 100 samples and takes one second.
fn account_with_steps(steps: u64, members: u32) -> TimeAccount {
    let mut account = TimeAccount::starting_at(START_UNIX_MS);
    for _ in 0..steps {
        account.record_step(members, 100, seconds(1));
    }
    account
}

fn assert_close(actual: f64, expected: f64) {
    assert!((actual - expected).abs() < 1e-9, "{actual} for {expected}");
}

#[test]
fn uninterrupted_steps_give_full_goodput() {
    let goodput = account_with_steps(10, 4).goodput(1_000);
    assert_close(goodput.share.unwrap(), 1.0);
    assert_close(goodput.wall_seconds, 10.0);
    assert_close(goodput.steps_seconds, 10.0);
}

#[test]
fn other_activities_lower_goodput_and_are_itemized() {
    let mut account = account_with_steps(16, 4);
    account.record(Activity::Evaluation, seconds(1));
    account.record(Activity::Checkpoints, seconds(2));
    account.record(Activity::Recovery, seconds(3));
    account.record(Activity::Waiting, seconds(10));
    let goodput = account.goodput(1_600);
    assert_close(goodput.share.unwrap(), 0.5);
    let parts = [
        goodput.steps_seconds,
        goodput.evaluation_seconds,
        goodput.checkpoints_seconds,
        goodput.recovery_seconds,
        goodput.waiting_seconds,
        goodput.rework_seconds,
    ];
    for (part, expected) in parts.into_iter().zip([16.0, 1.0, 2.0, 3.0, 10.0, 0.0]) {
        assert_close(part, expected);
    }
    assert_close(goodput.wall_seconds, parts.iter().sum());
}

#[test]
fn largest_group_sets_the_reference_rate() {
    let mut account = account_with_steps(5, 2);
    for _ in 0..10 {
        account.record_step(4, 100, Duration::from_millis(500));
    }
    account.record_step(3, 100, seconds(1));
    // Four workers would have run the 16 steps in 8 s; they took 11 s.
    assert_close(account.goodput(1_600).share.unwrap(), 8.0 / 11.0);
}

#[test]
fn faster_small_group_does_not_offset_lost_time() {
    let mut account = account_with_steps(10, 4);
    for _ in 0..10 {
        account.record_step(1, 100, Duration::from_millis(500));
    }
    account.record(Activity::Recovery, seconds(5));
    assert_close(account.goodput(2_000).share.unwrap(), 0.75);
}

#[test]
fn time_before_training_starts_is_ignored() {
    let mut account = TimeAccount::default();
    account.record(Activity::Waiting, seconds(60));
    assert_eq!(account, TimeAccount::default());
    assert_eq!(account.goodput(0), Goodput::default());
}

#[test]
fn rollback_counts_rework_and_waiting_separately() {
    let reached = StepIndex(20);
    let before = account_with_steps(20, 4).rolled_back(reached, StepIndex(15));
    let mut after = account_with_steps(5, 4);
    // Starting replacement workers took 7 s.
    after.began_unix_ms = START_UNIX_MS + 20_000 + 7_000;
    let combined = before.followed_by(&after);
    assert_eq!(combined.began_unix_ms, START_UNIX_MS);
    let goodput = combined.goodput(2_000);
    assert_close(goodput.steps_seconds, 20.0);
    assert_close(goodput.rework_seconds, 5.0);
    assert_close(goodput.waiting_seconds, 7.0);
    assert_close(goodput.share.unwrap(), 20.0 / 32.0);
}

#[test]
fn rollback_to_a_newer_checkpoint_adds_no_rework() {
    let account = account_with_steps(20, 4);
    assert_eq!(account.rolled_back(StepIndex(20), StepIndex(25)), account);
    let empty = TimeAccount::default();
    assert_eq!(empty.rolled_back(StepIndex(0), StepIndex(0)), empty);
}

#[test]
fn overlap_from_clock_skew_adds_no_waiting_time() {
    let before = account_with_steps(20, 4);
    let combined = before.followed_by(&account_with_steps(5, 4));
    assert_eq!(combined.spent.waiting_us, 0);
    assert_eq!(combined.spent.total_us(), 25_000_000);
}

#[test]
fn appended_account_keeps_the_rate_of_the_largest_group() {
    let combined = account_with_steps(20, 4).followed_by(&account_with_steps(5, 2));
    assert_eq!(combined.pace.members, 4);
    let combined = account_with_steps(20, 2).followed_by(&account_with_steps(5, 2));
    assert_eq!((combined.pace.members, combined.pace.samples), (2, 2_500));
}
