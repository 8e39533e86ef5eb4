//! Tests of Raft replicas with wiped, full, failing and corrupt disks.

use std::sync::Arc;

use convoy_journal::SimulatedDisk;
use convoy_proto::raft::v1::raft_message::Body;

use super::group::{ELECTION_TICKS, TestGroup, config, ids, limits};
use crate::{FatalError, MessageError, Output, ProposalError, Replica, ReplicaError, ReplicaId};

type TestReplica = Replica<SimulatedDisk>;

/// Recreates a replica under the same id on an empty disk.
fn wipe_and_recreate(group: &mut TestGroup, id: u64, voters: &[ReplicaId]) {
    group.members.remove(&id);
    group.create(id, voters);
}

#[test]
fn wiped_voter_is_refused() {
    for voters in [ids(3), Vec::new()] {
        let mut group = TestGroup::with_leader(3);
        group.write(1, "a");
        group.run_ticks(3);
        wipe_and_recreate(&mut group, 3, &voters);
        group.run_ticks(3 * ELECTION_TICKS);
        assert!(
            group.message_errors.iter().any(|error| matches!(
                error,
                MessageError::StorageIdMismatch {
                    from: ReplicaId(3),
                    ..
                } | MessageError::EmptyLog { .. }
            )) || matches!(group.member(3).fatal, Some(FatalError::LostWrites { .. })),
            "{:?}",
            group.message_errors
        );
        let fatal = group
            .member(3)
            .fatal
            .as_ref()
            .expect("it stops")
            .to_string();
        assert!(fatal.contains("under a new id"), "{fatal}");
        // The other replicas keep working.
        group.write(1, "b");
        group.run_ticks(3);
        group.assert_applied(&[1, 2], &["a", "b"]);
    }
}

#[test]
fn wiped_voter_cannot_elect_a_stale_replica() {
    let mut group = TestGroup::with_leader(3);
    group.run_ticks(3);
    group.isolate(2);
    group.write(1, "a");
    group.run_ticks(3);
    group.assert_applied(&[1, 3], &["a"]);
    // Replica 3 loses the command, replica 2 never had it, and replica 1 is unreachable.
    wipe_and_recreate(&mut group, 3, &ids(3));
    group.isolate(1);
    group.reconnect(2);
    group.run_ticks(10 * ELECTION_TICKS);
    assert!(!group.is_leader(2) && !group.is_leader(3));
    group.reconnect(1);
    group.run_ticks(5 * ELECTION_TICKS);
    group.assert_applied(&[1, 2], &["a"]);
}

#[test]
fn leader_sends_entries_before_its_sync_and_follower_acks_after() {
    let mut group = TestGroup::with_leader(3);
    for test_node in group.members.values() {
        test_node.disk.set_latency(0, 1_000);
    }
    group.propose(1, "a");
    let mut out = Output::default();
    let mut check = |group: &mut TestGroup, id: u64, expected: u64| {
        let test_node = group.member(id);
        let (disk, start_us) = (test_node.disk.clone(), test_node.disk.busy_us());
        let mut sent = Vec::new();
        test_node
            .replica
            .advance(
                &mut |_, message| sent.push((disk.busy_us() - start_us, message)),
                &mut out,
            )
            .unwrap();
        assert!(!sent.is_empty());
        assert!(
            sent.iter().all(|(after_us, _)| *after_us == expected),
            "{sent:?}"
        );
        sent
    };
    let appends = check(&mut group, 1, 0);
    let (_, message) = appends
        .into_iter()
        .find(|(_, message)| message.to == 2)
        .unwrap();
    group.member(2).replica.receive(message).unwrap();
    let responses = check(&mut group, 2, 1_000);
    assert!(matches!(responses[0].1.body, Some(Body::AppendResponse(_))));
}

#[test]
fn failed_sync_stops_the_replica_permanently() {
    let mut group = TestGroup::with_leader(1);
    group.member(1).disk.fail_sync_after(Some(0));
    group.write(1, "a");
    group.assert_applied(&[1], &[]);
    assert!(matches!(&group.member(1).fatal, Some(FatalError::Journal(error)) if error.is_fatal()));
    let mut out = Output::default();
    let result = group.member(1).replica.advance(&mut |_, _| {}, &mut out);
    assert!(matches!(result, Err(FatalError::Stopped)));
}

#[test]
fn full_disk_rejects_commands_serves_reads_and_recovers() {
    let mut group = TestGroup::with_leader(3);
    group.write(1, "a");
    group.member(1).disk.set_capacity(Some(1));
    group.run_ticks(1);
    let proposal = group.write(1, "b");
    let proposal_error = group.member(1).rejected[&proposal].clone();
    assert!(
        matches!(&proposal_error, ProposalError::DiskFull { reason } if reason.contains("bytes are free")),
        "{proposal_error}"
    );
    group.member(1).replica.read(crate::ReadId(1));
    group.run_until_idle();
    assert!(group.member(1).reads[&crate::ReadId(1)].is_ok());
    group.member(1).disk.set_capacity(None);
    group.run_ticks(1);
    group.write(1, "c");
    group.run_ticks(3);
    group.assert_applied(&[1, 2, 3], &["a", "c"]);
}

#[test]
fn follower_with_a_full_disk_rejects_commands_but_counts_for_quorum() {
    let mut group = TestGroup::with_leader(3);
    group.member(3).disk.set_capacity(Some(1));
    group.run_ticks(1);
    group.write(1, "a");
    group.run_ticks(3);
    group.assert_applied(&[1, 2], &["a"]);
    group.assert_applied(&[3], &[]);
    group.isolate(2);
    group.run_ticks(2 * ELECTION_TICKS);
    assert!(
        group.is_leader(1),
        "its heartbeats are answered: {:?} {:?} {:?}",
        group.message_errors,
        group.members[&3].fatal,
        group.members[&1].fatal
    );
    group.member(3).disk.set_capacity(None);
    group.reconnect(2);
    group.run_ticks(3 * ELECTION_TICKS);
    group.assert_applied(&[1, 2, 3], &["a"]);
}

#[test]
fn creation_can_be_resumed_after_a_crash_at_any_point() {
    for changes in 0..40 {
        let disk = SimulatedDisk::new(changes);
        disk.crash_after(Some(changes));
        let create = |disk: &SimulatedDisk| {
            TestReplica::create(Arc::new(disk.clone()), config(1, 9, limits()), &ids(3))
        };
        let is_finished = create(&disk).is_ok();
        let disk = disk.crash();
        if is_finished {
            TestReplica::open(Arc::new(disk), config(1, 10, limits())).unwrap();
            return;
        }
        if let Err(error) = TestReplica::open(Arc::new(disk.clone()), config(1, 10, limits())) {
            assert!(
                matches!(
                    error,
                    ReplicaError::NotCreated { .. } | ReplicaError::StorageIdsMissing { .. }
                ),
                "after {changes} changes: {error}"
            );
            create(&disk).unwrap();
        }
        TestReplica::open(Arc::new(disk), config(1, 10, limits())).unwrap();
    }
    panic!("creation takes more changes than that");
}

#[test]
fn folder_is_created_once_and_belongs_to_one_replica() {
    let disk = SimulatedDisk::new(1);
    let shared = || Arc::new(disk.clone());
    let check = |error: Option<ReplicaError>, expected: &str| {
        let text = error.expect("it is refused").to_string();
        assert!(text.contains(expected), "{text}");
    };
    check(
        TestReplica::open(shared(), config(1, 1, limits())).err(),
        "the data folder holds no Raft log",
    );
    drop(TestReplica::create(shared(), config(1, 1, limits()), &ids(3)).unwrap());
    check(
        TestReplica::create(shared(), config(1, 2, limits()), &ids(3)).err(),
        "already holds coordinator 1",
    );
    check(
        TestReplica::open(shared(), config(2, 3, limits())).err(),
        "belongs to coordinator 1 of cluster 000000000000004d, but the configuration specifies coordinator 2",
    );
}

#[test]
fn corrupt_storage_id_file_is_rejected() {
    let disk = SimulatedDisk::new(1);
    drop(TestReplica::create(Arc::new(disk.clone()), config(1, 1, limits()), &ids(1)).unwrap());
    disk.flip_bit("births.bin", 8 * 17);
    let error = TestReplica::open(Arc::new(disk), config(1, 2, limits()))
        .err()
        .unwrap();
    assert!(error.to_string().contains("checksum mismatch"), "{error}");
}
