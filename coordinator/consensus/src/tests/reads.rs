//! Tests of linearizable reads (ReadIndex): batching into heartbeat rounds, retries and leader
//! changes.

use super::group::{ELECTION_TICKS, TestGroup};
use crate::{ProposalError, ReadId};

#[test]
fn read_on_any_replica_covers_earlier_commits() {
    let mut group = TestGroup::with_leader(3);
    group.write(1, "a");
    let committed = group.member(1).committed[0].index;
    for id in [1, 2, 3] {
        group.member(id).replica.read(ReadId(1));
        group.run_until_idle();
        let result = group.member(id).reads[&ReadId(1)].clone();
        assert_eq!(result, Ok(committed), "of replica {id}");
    }
}

#[test]
fn concurrent_reads_share_one_round() {
    let mut group = TestGroup::with_leader(3);
    for number in 1..=100 {
        group.member(1).replica.read(ReadId(number));
    }
    group.advance(1);
    assert_eq!(
        group.queued_messages().count(),
        2,
        "one heartbeat for each follower"
    );
    group.run_until_idle();
    assert_eq!(group.member(1).reads.len(), 100);
}

#[test]
fn reads_arriving_during_a_round_share_the_next() {
    let mut group = TestGroup::with_leader(3);
    for number in 1..=10 {
        group.member(1).replica.read(ReadId(number));
        group.advance(1);
    }
    assert_eq!(group.queued_messages().count(), 2, "the first round alone");
    group.deliver_all_once();
    group.advance_all();
    group.deliver_all_once();
    group.advance(1);
    assert_eq!(group.member(1).reads.len(), 1);
    assert_eq!(
        group.queued_messages().count(),
        2,
        "one round for all others"
    );
    group.run_until_idle();
    assert_eq!(group.member(1).reads.len(), 10);
}

#[test]
fn leader_retries_a_lost_round_with_its_next_heartbeat() {
    let mut group = TestGroup::with_leader(3);
    group.member(1).replica.read(ReadId(1));
    group.advance(1);
    group.drop_messages();
    group.member(1).replica.read(ReadId(2));
    group.run_ticks(2);
    assert!(group.member(1).reads[&ReadId(1)].is_ok());
    assert!(group.member(1).reads[&ReadId(2)].is_ok());
}

#[test]
fn partitioned_old_leader_serves_no_read() {
    let mut group = TestGroup::with_leader(3);
    group.isolate(1);
    group.run_ticks(2 * ELECTION_TICKS);
    let successor = group.leader().unwrap();
    group.write(successor, "new");
    group.member(1).replica.read(ReadId(1));
    group.run_ticks(4 * ELECTION_TICKS);
    let result = group.member(1).reads[&ReadId(1)].clone();
    assert!(
        matches!(result, Err(ProposalError::TimedOut { .. })),
        "{result:?}"
    );
}

#[test]
fn read_waits_until_a_new_leader_has_committed() {
    let mut group = TestGroup::new(3);
    group.member(1).replica.campaign();
    while !group.is_leader(1) {
        group.advance_all();
        group.deliver_all_once();
    }
    group.member(1).replica.read(ReadId(1));
    group.advance(1);
    assert!(group.member(1).reads.is_empty());
    group.run_until_idle();
    // The next `advance` starts the read's round.
    group.run_ticks(1);
    assert!(group.member(1).reads[&ReadId(1)].is_ok());
}

#[test]
fn follower_resends_a_lost_read_request() {
    let mut group = TestGroup::with_leader(3);
    group.member(2).replica.read(ReadId(1));
    group.advance(2);
    group.drop_messages();
    group.run_ticks(ELECTION_TICKS + 2);
    assert!(group.member(2).reads[&ReadId(1)].is_ok());
}

#[test]
fn read_survives_a_change_of_leader() {
    let mut group = TestGroup::with_leader(3);
    group.member(3).replica.read(ReadId(1));
    group.advance(3);
    group.drop_messages();
    group.isolate(1);
    group.run_ticks(3 * ELECTION_TICKS - 2);
    let result = group.member(3).reads.get(&ReadId(1)).cloned();
    assert!(
        matches!(result, Some(Ok(_) | Err(ProposalError::TimedOut { .. }))) || result.is_none(),
        "{result:?}"
    );
    group.member(3).replica.read(ReadId(2));
    group.run_ticks(2);
    assert!(group.member(3).reads[&ReadId(2)].is_ok());
}

#[test]
fn single_voter_serves_reads_alone() {
    let mut group = TestGroup::with_leader(1);
    group.member(1).replica.read(ReadId(1));
    group.run_until_idle();
    assert!(group.member(1).reads[&ReadId(1)].is_ok());
}
