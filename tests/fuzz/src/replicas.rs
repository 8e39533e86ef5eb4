//! Fuzz targets for a coordinator's Raft replica: messages from its peers, and the file in which it
//! records their storage ids (which identify their data folders).

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use convoy_consensus::{
    FatalError, MembershipChange, Output, ProposalId, Replica, ReplicaConfig, ReplicaId,
    ReplicaLimits,
};
use convoy_journal::{JournalLimits, SimulatedDisk, SnapshotMeta};
use convoy_proto::raft::v1;
use convoy_proto::raft::v1::raft_message::Body;
use prost::Message as _;

use crate::script;

const CLUSTER: u64 = 77;

/// The id of the replica under test.
const RECEIVER: u64 = 2;

/// The kind of [`script`] part that advances time, by one tick per byte. All others are messages.
const TICKS: u8 = 0;

const STORAGE_IDS_FILE: &str = "births.bin";

fn config(id: u64) -> ReplicaConfig {
    ReplicaConfig {
        id: ReplicaId(id),
        cluster: CLUSTER,
        tick: Duration::from_millis(50),
        election_ticks: 6,
        heartbeat_ticks: 2,
        seed: id,
        limits: ReplicaLimits {
            max_entry_bytes: 1_000,
            max_message_bytes: 2_000,
            max_inflight_messages: 16,
            max_uncommitted_bytes: 8_000,
            max_waiting_bytes: 8_000,
            compact_after_bytes: 1 << 30,
            journal: JournalLimits {
                segment_bytes: 4_096,
                reserve_bytes: 0,
                min_free_bytes: 0,
            },
        },
    }
}

fn create_replica(id: u64) -> (SimulatedDisk, Replica<SimulatedDisk>) {
    let disk = SimulatedDisk::new(id);
    let voters = [1, 2, 3].map(ReplicaId);
    let (replica, _) = Replica::create(Arc::new(disk.clone()), config(id), &voters)
        .expect("a replica on an empty disk");
    (disk, replica)
}

/// Delivers the input's messages to one of three replicas. Headers are corrected first, or the
/// bodies would never be examined.
pub(crate) fn fuzz_messages(bytes: &[u8]) {
    let (_disk, mut replica) = create_replica(RECEIVER);
    let storage_ids = [1, 3].map(|id| create_replica(id).1.storage_id());
    let mut applied = 0;
    for (kind, content) in script::parts(bytes) {
        if kind == TICKS {
            (0..content.len().min(64)).for_each(|_| replica.tick());
        } else if let Ok(mut message) = v1::RaftMessage::decode(content) {
            let peer = usize::from(kind % 2);
            message.cluster = CLUSTER;
            message.to = RECEIVER;
            (message.from, message.birth) = ([1, 3][peer], storage_ids[peer]);
            if store_snapshot(&replica, &message) {
                // Rejecting the message is fine.
                let _ = replica.receive(message);
            }
        }
        let mut out = Output::default();
        match replica.advance(&mut |_, _| {}, &mut out) {
            Ok(()) => {}
            // The replica stops by design if peers report that its storage was replaced or lost, or
            // if it cannot read an entry, which may come from a newer release.
            Err(
                FatalError::ReplicaIdReused { .. }
                | FatalError::LostWrites { .. }
                | FatalError::MalformedEntry { .. },
            ) => return,
            Err(fatal) => panic!("a message ended it: {fatal}"),
        }
        assert!(out.applied >= applied, "{} after {applied}", out.applied);
        applied = out.applied;
        let status = replica.status();
        assert!(status.applied <= status.commit && status.commit <= status.last_index);
    }
}

/// Writes the snapshot file that must exist before an `InstallSnapshot` message is delivered.
/// Returns false if that fails.
fn store_snapshot(replica: &Replica<SimulatedDisk>, message: &v1::RaftMessage) -> bool {
    let Some(Body::InstallSnapshot(install)) = message.body.clone() else {
        return true;
    };
    let meta = SnapshotMeta {
        index: install.index,
        term: install.term,
        voters: install.voters,
        learners: install.learners,
        voters_outgoing: install.voters_outgoing,
        learners_next: install.learners_next,
        auto_leave: install.auto_leave,
    };
    let Ok(mut writer) = replica.snapshots().writer(meta) else {
        return false;
    };
    writer.write_all(b"state").is_ok() && writer.finish().is_ok()
}

/// The messages that [`RECEIVER`] gets as a follower, as the leader, and when it is sent a
/// snapshot.
pub(crate) fn message_seeds() -> Vec<Vec<u8>> {
    vec![
        record_messages(1, false),
        record_messages(RECEIVER, false),
        record_messages(1, true),
    ]
}

fn record_messages(leader: u64, with_snapshot: bool) -> Vec<u8> {
    let mut group = [1, 2, 3].map(|id| create_replica(id).1);
    let mut script = Vec::new();
    // Messages in flight. Each replica learns the membership in its first `advance`.
    let mut queue = Vec::new();
    advance(&mut group, &mut queue);
    group[leader as usize - 1].campaign();
    for round in 0..12 {
        advance(&mut group, &mut queue);
        if round == 5 {
            let leader_replica = &mut group[leader as usize - 1];
            leader_replica.propose(ProposalId(1), b"a command".to_vec());
            leader_replica.propose(ProposalId(2), b"another".to_vec());
        }
        if round == 8 {
            let add_learner = MembershipChange::AddLearner(ReplicaId(4));
            group[leader as usize - 1].change_membership(ProposalId(3), add_learner);
        }
        for message in std::mem::take(&mut queue) {
            if message.to == RECEIVER {
                let kind = if message.from == 1 { 2 } else { 1 };
                script::add(&mut script, kind, &message.encode_to_vec());
            }
            if let Some(replica) = group.get_mut(message.to as usize - 1) {
                // A rejected message is dropped.
                let _ = replica.receive(message);
            }
        }
        script::add(&mut script, TICKS, &[0]);
        group.iter_mut().for_each(Replica::tick);
    }
    if with_snapshot {
        let term = group[0].role().term();
        script::add(
            &mut script,
            2,
            &install_snapshot_message(term).encode_to_vec(),
        );
    }
    script
}

fn advance(group: &mut [Replica<SimulatedDisk>], queue: &mut Vec<v1::RaftMessage>) {
    for replica in group {
        let mut send = |_, message| queue.push(message);
        replica
            .advance(&mut send, &mut Output::default())
            .expect("nothing is wrong with its disk");
    }
}

fn install_snapshot_message(term: u64) -> v1::RaftMessage {
    let body = Body::InstallSnapshot(v1::InstallSnapshot {
        index: 50,
        term,
        voters: vec![1, 2, 3],
        ..v1::InstallSnapshot::default()
    });
    v1::RaftMessage {
        term,
        body: Some(body),
        ..v1::RaftMessage::default()
    }
}

/// Tries the input unchanged, and with a corrected checksum.
pub(crate) fn fuzz_storage_ids(bytes: &[u8]) {
    for content in [bytes.to_vec(), with_checksum(bytes)] {
        let (disk, replica) = create_replica(RECEIVER);
        drop(replica);
        disk.put(STORAGE_IDS_FILE, &content);
        match Replica::open(Arc::new(disk), config(RECEIVER)) {
            Ok((replica, _)) => assert_eq!(replica.id(), ReplicaId(RECEIVER)),
            Err(error) => assert!(!error.to_string().is_empty()),
        }
    }
}

/// Corrects the header, which holds a magic number, then the payload's length and checksum.
fn with_checksum(bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    if let Some((header, payload)) = bytes.split_first_chunk_mut::<16>() {
        header[8..12].copy_from_slice(&(payload.len() as u32).to_le_bytes());
        header[12..].copy_from_slice(&crc32c::crc32c(payload).to_le_bytes());
    }
    bytes
}

pub(crate) fn storage_id_seeds() -> Vec<Vec<u8>> {
    let (disk, mut replica) = create_replica(RECEIVER);
    let without_peers = disk.contents(STORAGE_IDS_FILE);
    let peer_storage_id = create_replica(1).1.storage_id();
    let heartbeat = v1::RaftMessage {
        cluster: CLUSTER,
        from: 1,
        to: RECEIVER,
        birth: peer_storage_id,
        term: 2,
        body: Some(Body::Heartbeat(v1::Heartbeat::default())),
    };
    replica.receive(heartbeat).expect("a leader's heartbeat");
    [without_peers, disk.contents(STORAGE_IDS_FILE)]
        .into_iter()
        .flatten()
        .collect()
}
