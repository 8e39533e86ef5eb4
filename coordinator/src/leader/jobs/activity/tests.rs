//! Tests of the tracker of workers' activity.

use convoy_common::ids::{Incarnation, JobId, Phase, Rank, ShardIndex, StepIndex};

use super::*;

const TIMEOUT_MS: u64 = 2_000;
const GENERATION: Generation = Generation(4);

/// What a simulated member does during a tick.
#[derive(Clone, Copy)]
enum Behavior {
    Computing,
    /// Waits inside a reduction.
    Waiting,
    /// Is still inside a reduction that the others have completed.
    Lagging,
    /// Makes no progress, outside any reduction.
    Stuck,
    Silent,
}

/// Simulated members that report their activity every half second.
struct Group {
    members: Vec<Member>,
    activities: ActivityTracker,
    now: MonotonicTime,
    progress_count: u64,
    shard_us: Vec<u64>,
}

impl Group {
    fn new(shards: &[u32]) -> Self {
        let member = |(rank, shard_count): (u32, &u32)| Member {
            worker: WorkerRef {
                job: JobId::try_from("talk-1".to_owned()).unwrap(),
                worker: WorkerId(rank),
                incarnation: Incarnation(1),
            },
            rank: Rank(rank),
            data_address: String::new(),
            shards: (0..*shard_count).map(ShardIndex).collect(),
        };
        Self {
            members: (0..).zip(shards).map(member).collect(),
            activities: ActivityTracker::default(),
            now: MonotonicTime::default(),
            progress_count: 1,
            shard_us: vec![0; shards.len()],
        }
    }

    /// Advances by half a second, with one behavior per member. Returns any detected stall.
    fn tick(&mut self, behaviors: &[Behavior]) -> Option<Stall> {
        self.now = self.now.plus_ms(500);
        self.progress_count += 1;
        let members = self.members.iter().zip(behaviors).zip(&self.shard_us);
        for ((member, behavior), shard_us) in members {
            let (progress_count, waits_for_others) = match behavior {
                Behavior::Computing => (self.progress_count, false),
                Behavior::Waiting | Behavior::Lagging => (0, true),
                Behavior::Stuck => (0, false),
                Behavior::Silent => continue,
            };
            let activity = Activity {
                position: Position {
                    generation: GENERATION,
                    step: StepIndex(9),
                    phase: Phase::Train,
                },
                waits_for_others,
                progress_count,
                reductions: if matches!(behavior, Behavior::Lagging) {
                    17
                } else {
                    18
                },
                shard_us: *shard_us,
                loading_us: 0,
                compute_us: 0,
                computed_shards: 0,
                is_ring_encrypted: false,
                waits_for_disk: false,
                step_times: None,
                work: Work::Step,
                pauses: Pauses::default(),
            };
            self.activities.record(&member.worker, activity, self.now);
        }
        let members = self.members.iter().map(|member| &member.worker);
        self.activities
            .detect_stall(GENERATION, members, &Timeouts::fixed(TIMEOUT_MS))
    }

    /// Asserts that no stall is detected for `seconds`, and returns the result of the next tick.
    fn run_for_s(&mut self, seconds: u64, behaviors: &[Behavior]) -> Option<Stall> {
        for _ in 0..2 * seconds {
            assert_eq!(self.tick(behaviors), None);
        }
        self.tick(behaviors)
    }
}

#[test]
fn stuck_member_is_reported_with_step_and_duration() {
    let mut group = Group::new(&[1, 1, 1]);
    let stall = group.run_for_s(2, &[Behavior::Waiting, Behavior::Stuck, Behavior::Waiting]);
    let Some(Stall::Stuck { worker, reason }) = stall else {
        panic!("{stall:?}")
    };
    assert_eq!(worker.worker, WorkerId(1));
    assert_eq!(
        reason,
        "it made no progress after step 9 for 2.0 s, and kept worker 2 waiting for 2.0 s"
    );
}

#[test]
fn member_inside_a_reduction_that_others_completed_is_stuck() {
    let mut group = Group::new(&[1, 1, 1]);
    let stall = group.run_for_s(
        2,
        &[Behavior::Waiting, Behavior::Waiting, Behavior::Lagging],
    );
    let Some(Stall::Stuck { worker, reason }) = stall else {
        panic!("{stall:?}")
    };
    assert_eq!(worker.worker, WorkerId(2));
    assert!(
        reason.starts_with("it made no progress after step 9"),
        "{reason}"
    );
}

#[test]
fn slow_member_that_makes_progress_is_not_stuck() {
    let mut group = Group::new(&[1, 1]);
    assert_eq!(
        group.run_for_s(60, &[Behavior::Waiting, Behavior::Computing]),
        None
    );
    // The member stalls only now; the minute that the other has already waited doesn't count.
    let stall = group.run_for_s(1, &[Behavior::Waiting, Behavior::Stuck]);
    assert_eq!(stall, None);
}

#[test]
fn no_stall_is_reported_if_no_member_waits_or_one_is_silent() {
    let mut group = Group::new(&[1, 1]);
    assert_eq!(
        group.run_for_s(60, &[Behavior::Stuck, Behavior::Stuck]),
        None
    );
    let mut group = Group::new(&[1, 1]);
    assert_eq!(
        group.run_for_s(60, &[Behavior::Waiting, Behavior::Silent]),
        None,
        "not heard yet"
    );
    group.tick(&[Behavior::Waiting, Behavior::Stuck]);
    let silent = group.run_for_s(60, &[Behavior::Waiting, Behavior::Silent]);
    assert_eq!(silent, None, "its silence is for others to judge");
}

#[test]
fn members_that_all_wait_for_each_other_are_deadlocked() {
    let mut group = Group::new(&[1, 1]);
    group.tick(&[Behavior::Waiting, Behavior::Computing]);
    let stall = group.run_for_s(2, &[Behavior::Waiting, Behavior::Waiting]);
    let Some(Stall::Deadlock { reason }) = stall else {
        panic!("{stall:?}")
    };
    let prefix = "deadlock: all workers waited for each other after step 9 for 2.";
    assert!(reason.starts_with(prefix), "{reason}");
}

#[test]
fn shards_are_rebalanced_after_a_lasting_speed_difference() {
    let mut group = Group::new(&[4, 4]);
    let computing = [Behavior::Computing; 2];
    let better = |group: &mut Group| {
        group.tick(&computing);
        let (members, now) = (&group.members, group.now);
        group.activities.better_assignment(members.iter(), now)
    };
    for _ in 0..100 {
        assert_eq!(better(&mut group), None, "their times are not known");
    }
    group.shard_us = vec![100, 105];
    for _ in 0..100 {
        assert_eq!(better(&mut group), None, "it would save too little");
    }
    group.shard_us = vec![100, 300];
    for _ in 0..REBALANCE_DELAY_MS / 500 {
        assert_eq!(better(&mut group), None, "it must last");
    }
    assert_eq!(better(&mut group).unwrap().shards, [6, 2]);
    group.shard_us = vec![100, 100];
    assert_eq!(better(&mut group), None);
    group.shard_us = vec![100, 300];
    assert_eq!(better(&mut group), None, "it begins anew");
}
