use convoy_common::ids::{Incarnation, JobId, Phase, Rank, ShardIndex, StepIndex};

use super::*;

const TIMEOUT_MS: u64 = 2_000;
const GENERATION: Generation = Generation(4);

/// What a member does, as long as nobody says otherwise.
#[derive(Clone, Copy)]
enum Act {
    Computes,
    /// Inside the reduction.
    Waits,
    /// As if inside one that the others came out of.
    Lags,
    /// Outside of it.
    Stands,
    Silent,
}

/// Members that say every half second where they are.
struct Group {
    members: Vec<Member>,
    activities: Activities,
    now: MonotonicTime,
    moves: u64,
    shard_us: Vec<u64>,
}

impl Group {
    fn of(shards: &[u32]) -> Self {
        let member = |(rank, own): (u32, &u32)| Member {
            worker: WorkerRef {
                job: JobId::try_from("talk-1".to_owned()).unwrap(),
                worker: WorkerId(rank),
                incarnation: Incarnation(1),
            },
            rank: Rank(rank),
            data_address: String::new(),
            shards: (0..*own).map(ShardIndex).collect(),
        };
        Self {
            members: (0..).zip(shards).map(member).collect(),
            activities: Activities::default(),
            now: MonotonicTime::default(),
            moves: 1,
            shard_us: vec![0; shards.len()],
        }
    }

    /// Half a second passes in which they do this; what is to be said of it.
    fn tick(&mut self, acts: &[Act]) -> Option<Standstill> {
        self.now = self.now.plus_ms(500);
        self.moves += 1;
        let members = self.members.iter().zip(acts).zip(&self.shard_us);
        for ((member, act), shard_us) in members {
            let (moves, waits_for_others) = match act {
                Act::Computes => (self.moves, false),
                Act::Waits | Act::Lags => (0, true),
                Act::Stands => (0, false),
                Act::Silent => continue,
            };
            let activity = Activity {
                position: Position {
                    generation: GENERATION,
                    step: StepIndex(9),
                    phase: Phase::Train,
                },
                waits_for_others,
                moves,
                reductions: if matches!(act, Act::Lags) { 17 } else { 18 },
                shard_us: *shard_us,
                step_times: None,
            };
            self.activities.heard(&member.worker, activity, self.now);
        }
        let members = self.members.iter().map(|member| &member.worker);
        self.activities.standstill(GENERATION, members, TIMEOUT_MS)
    }

    /// What is said after so many seconds, and nothing before.
    fn after_s(&mut self, seconds: u64, acts: &[Act]) -> Option<Standstill> {
        for _ in 0..2 * seconds {
            assert_eq!(self.tick(acts), None);
        }
        self.tick(acts)
    }
}

#[test]
fn member_that_stands_still_while_others_wait_for_it_is_named_with_step_and_seconds() {
    let mut group = Group::of(&[1, 1, 1]);
    let found = group.after_s(2, &[Act::Waits, Act::Stands, Act::Waits]);
    let Some(Standstill::Stuck { worker, reason }) = found else {
        panic!("{found:?}")
    };
    assert_eq!(worker.worker, WorkerId(1));
    assert_eq!(
        reason,
        "it stood still after step 9 for 2.0 s, while worker 2 waited for it for 2.0 s"
    );
}

#[test]
fn member_that_waits_for_what_the_others_are_past_stands_still() {
    let mut group = Group::of(&[1, 1, 1]);
    let found = group.after_s(2, &[Act::Waits, Act::Waits, Act::Lags]);
    let Some(Standstill::Stuck { worker, reason }) = found else {
        panic!("{found:?}")
    };
    assert_eq!(worker.worker, WorkerId(2));
    assert!(
        reason.starts_with("it stood still after step 9"),
        "{reason}"
    );
}

#[test]
fn member_that_is_slow_and_gets_on_is_waited_for() {
    let mut group = Group::of(&[1, 1]);
    assert_eq!(group.after_s(60, &[Act::Waits, Act::Computes]), None);
    // It stands still from now on; that others have waited for a minute does not count against it.
    let found = group.after_s(1, &[Act::Waits, Act::Stands]);
    assert_eq!(found, None);
}

#[test]
fn nobody_is_ended_where_all_stand_still_or_one_is_silent() {
    let mut group = Group::of(&[1, 1]);
    assert_eq!(group.after_s(60, &[Act::Stands, Act::Stands]), None);
    let mut group = Group::of(&[1, 1]);
    assert_eq!(
        group.after_s(60, &[Act::Waits, Act::Silent]),
        None,
        "not heard yet"
    );
    group.tick(&[Act::Waits, Act::Stands]);
    let silent = group.after_s(60, &[Act::Waits, Act::Silent]);
    assert_eq!(silent, None, "its silence is for others to judge");
}

#[test]
fn members_that_all_wait_for_each_other_are_formed_anew() {
    let mut group = Group::of(&[1, 1]);
    group.tick(&[Act::Waits, Act::Computes]);
    let found = group.after_s(2, &[Act::Waits, Act::Waits]);
    let Some(Standstill::Deadlock { reason }) = found else {
        panic!("{found:?}")
    };
    let begin = "all its members waited for each other after step 9 for 2.";
    assert!(reason.starts_with(begin), "{reason}");
}

#[test]
fn other_members_own_more_once_that_was_better_for_long_enough() {
    let mut group = Group::of(&[4, 4]);
    let computes = [Act::Computes; 2];
    let better = |group: &mut Group| {
        group.tick(&computes);
        let (members, now) = (&group.members, group.now);
        group.activities.better_division(members, now)
    };
    for _ in 0..100 {
        assert_eq!(better(&mut group), None, "their times are not known");
    }
    group.shard_us = vec![100, 105];
    for _ in 0..100 {
        assert_eq!(better(&mut group), None, "it would save too little");
    }
    group.shard_us = vec![100, 300];
    for _ in 0..LASTING_MS / 500 {
        assert_eq!(better(&mut group), None, "it must last");
    }
    assert_eq!(better(&mut group).unwrap().shards, [6, 2]);
    group.shard_us = vec![100, 100];
    assert_eq!(better(&mut group), None);
    group.shard_us = vec![100, 300];
    assert_eq!(better(&mut group), None, "it begins anew");
}
