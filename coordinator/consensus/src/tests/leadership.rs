//! Tests of Raft elections, proposal batching, and the outcome of proposals when the leader
//! changes.

use super::group::{ELECTION_TICKS, TestGroup, ids, limits};
use crate::{ProposalError, ProposalId, ReplicaId, ReplicaLimits, Role};

#[test]
fn single_voter_commits_alone() {
    let mut group = TestGroup::with_leader(1);
    let proposal = group.write(1, "a");
    group.assert_applied(&[1], &["a"]);
    assert_eq!(group.member(1).committed[0].proposal, Some(proposal));
}

#[test]
fn single_voter_redelivers_all_commands_after_a_restart() {
    let mut group = TestGroup::with_leader(1);
    group.write(1, "a");
    group.write(1, "b");
    group.restart(1);
    group.elect(1);
    group.assert_applied(&[1], &["a", "b"]);
    let own_commands: Vec<_> = group
        .member(1)
        .committed
        .iter()
        .filter(|command| command.proposal.is_some())
        .collect();
    assert!(
        own_commands.is_empty(),
        "proposals of an earlier life belong to nobody"
    );
}

#[test]
fn command_is_applied_everywhere_and_acknowledged_only_by_its_proposer() {
    let mut group = TestGroup::with_leader(3);
    let proposal = group.write(1, "a");
    // The followers learn the commit index from a heartbeat.
    group.run_ticks(3);
    group.assert_applied(&[1, 2, 3], &["a"]);
    assert_eq!(group.member(1).committed[0].proposal, Some(proposal));
    assert_eq!(group.member(2).committed[0].proposal, None);
}

#[test]
fn concurrent_commands_share_an_entry_in_order() {
    let mut group = TestGroup::with_leader(3);
    for text in ["a", "b", "c"] {
        group.propose(1, text);
    }
    group.run_until_idle();
    let committed = &group.member(1).committed;
    assert_eq!(committed.len(), 3);
    assert!(
        committed
            .iter()
            .all(|command| command.index == committed[0].index)
    );
    group.assert_applied(&[1], &["a", "b", "c"]);
}

#[test]
fn commands_proposed_while_an_entry_is_in_flight_share_the_next() {
    let mut group = TestGroup::with_leader(3);
    for text in ["a", "b", "c", "d"] {
        group.propose(1, text);
        group.advance(1);
    }
    group.run_until_idle();
    group.assert_applied(&[1], &["a", "b", "c", "d"]);
    let committed = &group.member(1).committed;
    let entries: Vec<_> = committed.iter().map(|command| command.index).collect();
    let first = entries[0];
    assert_eq!(entries, [first, first + 1, first + 1, first + 1]);
}

#[test]
fn full_batch_does_not_wait_for_the_entry_in_flight() {
    let mut group = TestGroup::with_leader(3);
    let long = "x".repeat(limits().max_entry_bytes as usize / 2);
    for text in ["a", &long, &long, "b"] {
        group.propose(1, text);
        group.advance(1);
    }
    let appended = group.queued_messages().count();
    assert!(appended > 2, "more than the first entry is on its way");
    group.run_until_idle();
    group.assert_applied(&[1], &["a", &long, &long, "b"]);
}

#[test]
fn follower_rejects_proposals_and_names_the_leader() {
    let mut group = TestGroup::with_leader(3);
    let proposal = group.write(2, "a");
    let leader = Some(ReplicaId(1));
    assert_eq!(
        group.member(2).rejected[&proposal],
        ProposalError::NotLeader { leader }
    );
}

#[test]
fn lost_leader_connection_triggers_an_immediate_election() {
    let mut group = TestGroup::with_leader(3);
    group.write(1, "a");
    group.isolate(1);
    for id in [2, 3] {
        group.lose_connection(id, 1);
    }
    group.run_ticks(1);
    assert!(group.is_leader(2), "the first by its id");
    group.assert_applied(&[2], &["a"]);
}

#[test]
fn next_voter_is_elected_if_the_first_has_a_stale_log() {
    let mut group = TestGroup::with_leader(3);
    group.isolate(2);
    group.write(1, "a");
    group.reconnect(2);
    group.isolate(1);
    for id in [2, 3] {
        group.lose_connection(id, 1);
    }
    group.run_ticks(3);
    assert!(group.is_leader(3));
    group.assert_applied(&[3], &["a"]);
}

#[test]
fn one_lost_connection_does_not_depose_a_live_leader() {
    let mut group = TestGroup::with_leader(3);
    let term = group.member(1).replica.role().term();
    group.lose_connection(2, 1);
    // A lost connection from a follower is ignored.
    group.lose_connection(3, 2);
    group.run_ticks(2 * ELECTION_TICKS);
    assert!(group.is_leader(1));
    let leader = Some(ReplicaId(1));
    for id in [2, 3] {
        let role = group.member(id).replica.role();
        assert_eq!(role, Role::Follower { term, leader }, "{id}");
    }
}

#[test]
fn lost_connection_with_another_storage_id_is_ignored() {
    let mut group = TestGroup::with_leader(3);
    group.isolate(1);
    let storage_id = group.member(1).replica.storage_id();
    for id in [2, 3] {
        let claimed = storage_id.wrapping_add(1);
        let replica = &mut group.member(id).replica;
        replica.connection_lost(ReplicaId(1), claimed);
    }
    group.run_ticks(3);
    assert_eq!(group.leader(), Some(1));
}

#[test]
fn lost_connection_does_not_delay_an_imminent_election() {
    let ticks_until_candidate = |lost_after: Option<u32>| {
        let mut group = TestGroup::with_leader(3);
        group.isolate(1);
        let mut ticks = 0;
        while matches!(group.member(3).replica.role(), Role::Follower { .. }) {
            if lost_after == Some(ticks) {
                group.lose_connection(3, 1);
            }
            ticks += 1;
            group.member(3).replica.tick();
            group.advance(3);
        }
        ticks
    };
    let baseline = ticks_until_candidate(None);
    assert!(baseline >= ELECTION_TICKS);
    assert_eq!(ticks_until_candidate(Some(baseline - 1)), baseline);
}

#[test]
fn leader_change_rejects_proposals_in_flight() {
    let mut group = TestGroup::with_leader(3);
    group.isolate(1);
    let lost = group.write(1, "lost");
    group.run_ticks(3 * ELECTION_TICKS);
    let successor = group.leader().unwrap();
    assert_ne!(successor, 1);
    // The old leader lost its majority and stepped down, so the proposal's outcome is unknown.
    assert_eq!(
        group.member(1).rejected[&lost],
        ProposalError::OutcomeUnknown
    );
    group.write(successor, "kept");
    group.reconnect(1);
    group.run_ticks(3 * ELECTION_TICKS);
    group.assert_applied(&[1, 2, 3], &["kept"]);
}

#[test]
fn proposal_with_unknown_outcome_may_commit_but_is_not_reported_twice() {
    let mut group = TestGroup::with_leader(3);
    let proposal = group.propose(1, "a");
    group.advance(1);
    group.deliver_all_once();
    // The followers persist the entry, but their acknowledgements are lost.
    group.advance_all();
    group.drop_messages();
    group.isolate(1);
    group.run_ticks(3 * ELECTION_TICKS);
    assert_eq!(
        group.member(1).rejected[&proposal],
        ProposalError::OutcomeUnknown
    );
    group.reconnect(1);
    group.run_ticks(3 * ELECTION_TICKS);
    group.assert_applied(&[1, 2, 3], &["a"]);
    assert_eq!(group.member(1).committed[0].proposal, None);
}

#[test]
fn leader_is_settled_once_it_applied_an_entry_of_its_term() {
    let mut group = TestGroup::new(3);
    group.member(1).replica.campaign();
    // Run until replica 1 is elected but has not replicated its first entry.
    while !group.is_leader(1) {
        group.advance_all();
        assert!(
            group.queued_messages().count() > 0,
            "votes are on their way"
        );
        group.deliver_all_once();
    }
    assert!(matches!(
        group.member(1).replica.role(),
        Role::Leader {
            is_settled: false,
            ..
        }
    ));
    group.run_until_idle();
    assert!(matches!(
        group.member(1).replica.role(),
        Role::Leader {
            is_settled: true,
            ..
        }
    ));
}

#[test]
fn commands_are_rejected_during_a_leadership_transfer() {
    let mut group = TestGroup::with_leader(3);
    group
        .member(1)
        .replica
        .transfer_leadership(ReplicaId(2))
        .unwrap();
    let proposal = group.propose(1, "a");
    group.run_until_idle();
    assert_eq!(
        group.member(1).rejected[&proposal],
        ProposalError::Transferring { to: ReplicaId(2) }
    );
    assert_eq!(group.leader(), Some(2));
    assert!(!group.is_leader(1));
}

#[test]
fn leader_stays_if_the_transfer_target_is_unreachable() {
    let mut group = TestGroup::with_leader(3);
    group.isolate(2);
    group.write(1, "a");
    group
        .member(1)
        .replica
        .transfer_leadership(ReplicaId(2))
        .unwrap();
    group.run_ticks(2 * ELECTION_TICKS);
    assert_eq!(group.leader(), Some(1));
    group.write(1, "b");
    group.assert_applied(&[1], &["a", "b"]);
}

#[test]
fn transfer_requires_a_leader_and_another_voter() {
    let mut group = TestGroup::with_leader(3);
    for (from, to) in [(1, 1), (1, 9)] {
        let error = group
            .member(from)
            .replica
            .transfer_leadership(ReplicaId(to))
            .unwrap_err();
        assert!(
            matches!(error, ProposalError::InvalidChange { .. }),
            "{error}"
        );
    }
    let error = group
        .member(2)
        .replica
        .transfer_leadership(ReplicaId(3))
        .unwrap_err();
    assert_eq!(
        error,
        ProposalError::NotLeader {
            leader: Some(ReplicaId(1))
        }
    );
}

#[test]
fn rejoining_replica_does_not_disrupt_the_leader() {
    let mut group = TestGroup::with_leader(3);
    let term = group.member(1).replica.role().term();
    group.isolate(3);
    group.run_ticks(10 * ELECTION_TICKS);
    group.reconnect(3);
    group.run_ticks(3 * ELECTION_TICKS);
    assert_eq!(
        group.member(1).replica.role(),
        Role::Leader {
            term,
            is_settled: true
        }
    );
}

#[test]
fn oversized_command_is_rejected() {
    let mut group = TestGroup::with_leader(1);
    let proposal = group.write(1, &"x".repeat(2_000));
    let proposal_error = &group.member(1).rejected[&proposal];
    assert_eq!(
        proposal_error.to_string(),
        "the request is too large: 2032 bytes (the limit is 1000)"
    );
}

#[test]
fn commands_queue_behind_uncommitted_entries_until_the_queue_is_full() {
    let mut group = TestGroup::with_leader(3);
    group.isolate(2);
    group.isolate(3);
    let texts: Vec<String> = (0..40).map(|number| format!("{number:0500}")).collect();
    let proposals: Vec<ProposalId> = texts
        .iter()
        .map(|text| {
            let proposal = group.propose(1, text);
            group.advance(1);
            proposal
        })
        .collect();
    let is_busy = |proposal_error: Option<&ProposalError>| {
        matches!(proposal_error, Some(ProposalError::Busy { .. }))
    };
    let proposal_error = &group.members[&1].rejected;
    assert!(!proposal_error.contains_key(&proposals[20]), "it waits");
    assert!(
        is_busy(proposal_error.get(&proposals[39])),
        "{proposal_error:?}"
    );
    let accepted = proposals
        .iter()
        .filter(|proposal| !proposal_error.contains_key(proposal))
        .count();
    group.reconnect(2);
    group.reconnect(3);
    group.run_ticks(6);
    let expected: Vec<&str> = texts[..accepted].iter().map(String::as_str).collect();
    group.assert_applied(&[1, 2, 3], &expected);
}

#[test]
fn five_voters_tolerate_two_failures() {
    let mut group = TestGroup::with_leader(5);
    group.isolate(4);
    group.isolate(5);
    group.write(1, "a");
    group.run_ticks(3);
    group.assert_applied(&[1, 2, 3], &["a"]);
    group.isolate(3);
    group.write(1, "b");
    group.assert_applied(&[1], &["a"]);
    group.run_ticks(2 * ELECTION_TICKS);
    assert!(
        !group.is_leader(1),
        "a leader without a majority steps down"
    );
}

#[test]
fn invalid_configuration_error_names_the_values() {
    let check = |change: fn(&mut crate::ReplicaConfig), expected: &str| {
        let mut config = super::group::config(1, 1, limits());
        change(&mut config);
        let disk = std::sync::Arc::new(convoy_journal::SimulatedDisk::new(1));
        let error = crate::Replica::create(disk, config, &ids(1)).err().unwrap();
        assert!(error.to_string().contains(expected), "{error}");
    };
    check(|config| config.id = ReplicaId(0), "positive");
    check(
        |config| config.heartbeat_ticks = 6,
        "election_ticks (6) is too low for heartbeat_ticks (6)",
    );
    check(|config| config.heartbeat_ticks = 0, "heartbeat_ticks must");
    let too_large = |config: &mut crate::ReplicaConfig| {
        config.limits = ReplicaLimits {
            max_entry_bytes: 100_000,
            ..config.limits
        };
    };
    check(too_large, "max_entry_bytes (100000)");
    check(
        |config| config.id = ReplicaId(4),
        "coordinator 4 is not among the voters",
    );
}
