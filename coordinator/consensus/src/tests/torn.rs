//! Tests of torn writes during membership changes and replica creation, where safety depends on
//! which part survives.

use std::sync::Arc;

use bytes::Bytes;
use convoy_journal::{EntryKind, Journal, SimulatedDisk};
use convoy_proto::raft::v1;
use convoy_proto::raft::v1::raft_message::Body;

use super::group::{CLUSTER, config, ids, limits};
use crate::{MembershipChange, Output, ProposalId, Replica, ReplicaId};

/// The log starts with one entry per initial voter.
const BOOTSTRAP_ENTRIES: u64 = 3;
const TERM: u64 = 2;

/// A leader's append for a follower that has missed everything: commands and two membership
/// changes, the second proposed after the first was committed.
fn catch_up_message() -> v1::RaftMessage {
    let command = || v1::Entry {
        term: TERM,
        kind: v1::EntryKind::Command.into(),
        data: Bytes::new(),
    };
    let change = |id| v1::Entry {
        kind: v1::EntryKind::Membership.into(),
        data: MembershipChange::AddLearner(ReplicaId(id)).encode(
            &crate::payload::Author {
                replica: 2,
                incarnation: 9,
            }
            .proposer(ProposalId(id)),
        ),
        ..command()
    };
    v1::RaftMessage {
        cluster: CLUSTER,
        from: 2,
        to: 1,
        birth: 5,
        term: TERM,
        body: Some(Body::Append(v1::Append {
            previous_index: BOOTSTRAP_ENTRIES,
            previous_term: 1,
            commit: BOOTSTRAP_ENTRIES + 6,
            entries: vec![
                command(),
                change(4),
                command(),
                command(),
                change(5),
                command(),
            ],
        })),
    }
}

#[test]
fn membership_change_is_never_recovered_without_the_previous_commit() {
    let (mut torn_between, mut both_survived) = (0, 0);
    for seed in 0..400 {
        let disk = SimulatedDisk::new(seed);
        let created = Replica::create(Arc::new(disk.clone()), config(1, 1, limits()), &ids(3));
        let (mut replica, _) = created.unwrap();
        let mut out = Output::default();
        replica.advance(&mut |_, _| {}, &mut out).unwrap();
        replica.receive(catch_up_message()).unwrap();
        // Crash after the batch is written but before it is synced.
        disk.fail_sync_after(Some(0));
        let result = replica.advance(&mut |_, _| panic!("nothing is promised"), &mut out);
        assert!(result.is_err());
        drop(replica);
        let (_, recovered) = Journal::open(Arc::new(disk.crash()), limits().journal).unwrap();
        let changes: Vec<u64> = recovered
            .entries
            .iter()
            .filter(|entry| entry.kind == EntryKind::Membership && entry.index > BOOTSTRAP_ENTRIES)
            .map(|entry| entry.index)
            .collect();
        if let [first, _second] = changes[..] {
            let commit = recovered.hard_state.commit;
            assert!(
                commit >= first,
                "seed {seed}: {commit} is committed, and the changes are {changes:?}"
            );
            both_survived += 1;
        }
        torn_between += usize::from(changes.len() == 1);
    }
    assert!(
        torn_between > 0 && both_survived > 0,
        "{torn_between} and {both_survived}"
    );
}

#[test]
fn torn_creation_can_be_resumed() {
    let mut torn = 0;
    for seed in 0..200 {
        let disk = SimulatedDisk::new(seed);
        // Fail a different sync for each seed, starting with the one that creates the log.
        disk.fail_sync_after(Some(seed % 8));
        let create = |disk: &SimulatedDisk| {
            Replica::create(Arc::new(disk.clone()), config(1, 1, limits()), &ids(3))
        };
        torn += usize::from(create(&disk).is_err());
        let disk = disk.crash();
        let is_open = Replica::open(Arc::new(disk.clone()), config(1, 1, limits())).is_ok();
        if !is_open {
            create(&disk).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        }
        let (mut replica, _) = Replica::open(Arc::new(disk), config(1, 1, limits())).unwrap();
        let mut out = Output::default();
        replica.advance(&mut |_, _| {}, &mut out).unwrap();
        assert_eq!(replica.members().voters, ids(3), "seed {seed}");
    }
    assert!(torn > 0);
}
