//! Tests of Raft membership changes: adding, promoting, removing and replacing replicas.

use super::group::{ELECTION_TICKS, TestGroup};
use crate::MembershipChange::{AddLearner, Promote, Remove, Replace};
use crate::{ProposalError, ReplicaId};

/// A cluster of three with a fourth as learner that has caught up.
fn with_learner() -> TestGroup {
    let mut group = TestGroup::with_leader(3);
    group.write(1, "a");
    group.create(4, &[]);
    let proposal = group.change(1, AddLearner(ReplicaId(4)));
    group.run_ticks(4);
    assert!(group.member(1).committed_changes.contains_key(&proposal));
    group.assert_applied(&[4], &["a"]);
    group
}

#[test]
fn new_replica_catches_up_is_promoted_and_votes() {
    let mut group = with_learner();
    assert_eq!(group.membership(4).learners, [ReplicaId(4)]);
    group.change(1, Promote(ReplicaId(4)));
    group.run_ticks(4);
    for id in 1..=4 {
        assert_eq!(group.voters(id), [1, 2, 3, 4], "of replica {id}");
    }
    // The quorum is now three of four, so two of the original voters are no longer enough.
    group.isolate(3);
    group.write(1, "b");
    group.run_ticks(3);
    group.assert_applied(&[1, 2, 4], &["a", "b"]);
    group.isolate(4);
    group.write(1, "c");
    group.assert_applied(&[1], &["a", "b"]);
}

#[test]
fn learner_does_not_count_toward_the_quorum() {
    let mut group = with_learner();
    group.isolate(2);
    group.isolate(3);
    group.write(1, "b");
    group.assert_applied(&[1, 4], &["a"]);
}

#[test]
fn removed_replica_gets_no_entries_and_does_not_disrupt_the_leader() {
    let mut group = TestGroup::with_leader(3);
    let proposal = group.change(1, Remove(ReplicaId(3)));
    group.run_ticks(3);
    assert!(group.member(1).committed_changes.contains_key(&proposal));
    assert_eq!(group.voters(1), [1, 2]);
    let term = group.member(1).replica.role().term();
    group.write(1, "a");
    group.run_ticks(10 * ELECTION_TICKS);
    group.assert_applied(&[1, 2], &["a"]);
    group.assert_applied(&[3], &[]);
    assert_eq!(group.member(1).replica.role().term(), term);
}

#[test]
fn replica_is_replaced_in_one_step() {
    let mut group = with_learner();
    let change = Replace {
        remove: ReplicaId(2),
        promote: ReplicaId(4),
    };
    let proposal = group.change(1, change);
    group.run_ticks(4);
    assert!(group.member(1).committed_changes.contains_key(&proposal));
    for id in [1, 3, 4] {
        assert_eq!(group.voters(id), [1, 3, 4], "of replica {id}");
        assert!(!group.membership(id).is_joint());
    }
}

#[test]
fn new_leader_completes_an_interrupted_joint_change() {
    let mut group = with_learner();
    let change = Replace {
        remove: ReplicaId(2),
        promote: ReplicaId(4),
    };
    group.propose_change(1, change);
    // Run until a follower has applied the joint configuration too.
    for _ in 0..4 {
        group.advance_all();
        group.deliver_all_once();
    }
    group.isolate(1);
    group.run_ticks(6 * ELECTION_TICKS);
    let successor = group.leader().unwrap();
    assert!(!group.membership(successor).is_joint());
    group.reconnect(1);
    group.run_ticks(4 * ELECTION_TICKS);
    let successor = group.leader().unwrap();
    group.write(successor, "b");
    group.run_ticks(3);
    let voters = group.voters(successor);
    for id in &voters {
        group.assert_applied(&[*id], &["a", "b"]);
        assert_eq!(group.voters(*id), voters);
    }
}

#[test]
fn invalid_changes_are_rejected_with_the_reason() {
    let mut group = with_learner();
    let mut check = |change, expected: &str| {
        let proposal = group.change(1, change);
        let rejected = group.member(1).rejected[&proposal].to_string();
        assert!(rejected.contains(expected), "{rejected}");
    };
    check(
        AddLearner(ReplicaId(2)),
        "coordinator 2 belongs to the cluster already",
    );
    check(AddLearner(ReplicaId(0)), "0 is not a valid coordinator id");
    check(
        Promote(ReplicaId(2)),
        "coordinator 2 is not a learner (learners: [4])",
    );
    check(
        Promote(ReplicaId(9)),
        "add it as a non-voting learner before promoting it",
    );
    check(
        Remove(ReplicaId(9)),
        "coordinator 9 does not belong to the cluster",
    );
    check(
        Remove(ReplicaId(1)),
        "coordinator 1 is the leader; transfer leadership",
    );
    check(
        Replace {
            remove: ReplicaId(1),
            promote: ReplicaId(4),
        },
        "coordinator 1 is the leader",
    );
}

#[test]
fn learner_that_lags_is_not_promoted() {
    let mut group = with_learner();
    group.isolate(4);
    for number in 0..crate::membership::MAX_PROMOTION_LAG + 10 {
        group.write(1, &number.to_string());
    }
    let proposal = group.change(1, Promote(ReplicaId(4)));
    let proposal_error = &group.member(1).rejected[&proposal];
    assert!(
        matches!(proposal_error, ProposalError::NotCaughtUp { .. }),
        "{proposal_error}"
    );
}

#[test]
fn one_change_at_a_time() {
    let mut group = TestGroup::with_leader(3);
    group.isolate(2);
    group.isolate(3);
    group.propose_change(1, AddLearner(ReplicaId(4)));
    let second = group.change(1, AddLearner(ReplicaId(5)));
    assert_eq!(
        group.member(1).rejected[&second],
        ProposalError::ChangeInProgress
    );
}

#[test]
fn replica_elected_during_its_own_removal_steps_down() {
    let mut group = TestGroup::with_leader(3);
    group.propose_change(1, Remove(ReplicaId(3)));
    // The removal is replicated, but no replica learns that it is committed.
    group.advance(1);
    group.deliver_all_once();
    group.advance_all();
    group.drop_messages();
    group.isolate(1);
    group.member(3).replica.campaign();
    for _ in 0..3 * ELECTION_TICKS {
        group.members.get_mut(&2).unwrap().replica.tick();
    }
    group.run_ticks(8 * ELECTION_TICKS);
    assert!(!group.is_leader(3), "it is no voter any more");
    group.reconnect(1);
    group.run_ticks(6 * ELECTION_TICKS);
    let leader = group.leader().unwrap();
    assert_eq!(group.voters(leader), [1, 2]);
    group.write(leader, "a");
    group.run_ticks(3);
    group.assert_applied(&[1, 2], &["a"]);
}
