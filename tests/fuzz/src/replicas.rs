//! What a coordinator's replica of the log hears from others, and the file in which it keeps who they are.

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

/// Whose replica hears the messages.
const HEARER: u64 = 2;

/// A part that is no message: so many ticks pass.
const TICKS: u8 = 0;

const BIRTHS: &str = "births.bin";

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

fn created(id: u64) -> (SimulatedDisk, Replica<SimulatedDisk>) {
    let disk = SimulatedDisk::new(id);
    let voters = [1, 2, 3].map(ReplicaId);
    let (replica, _) = Replica::create(Arc::new(disk.clone()), config(id), &voters)
        .expect("a replica on an empty disk");
    (disk, replica)
}

/// A replica among three hears all messages of the input. Heads are put right, or nothing would be looked at behind them.
pub(crate) fn messages(bytes: &[u8]) {
    let (_disk, mut replica) = created(HEARER);
    let births = [1, 3].map(|id| created(id).1.storage_id());
    let mut applied = 0;
    for (kind, content) in script::parts(bytes) {
        if kind == TICKS {
            (0..content.len().min(64)).for_each(|_| replica.tick());
        } else if let Ok(mut message) = v1::RaftMessage::decode(content) {
            let other = usize::from(kind % 2);
            message.cluster = CLUSTER;
            message.to = HEARER;
            (message.from, message.birth) = ([1, 3][other], births[other]);
            if place_snapshot(&replica, &message) {
                // A refusal says why.
                let _ = replica.receive(message);
            }
        }
        let mut out = Output::default();
        match replica.advance(&mut |_, _| {}, &mut out) {
            Ok(()) => {}
            // Others know another folder under its id, as one that was lost: they are believed. So is a leader of a newer release,
            // whose entries it can't read.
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

/// A snapshot's file is in its place before its message is handed in; false if it can't be.
fn place_snapshot(replica: &Replica<SimulatedDisk>, message: &v1::RaftMessage) -> bool {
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

/// What three replicas say to the second one while another leads, while it does itself, and when a snapshot comes.
pub(crate) fn conversations() -> Vec<Vec<u8>> {
    vec![
        conversation(1, false),
        conversation(HEARER, false),
        conversation(1, true),
    ]
}

fn conversation(leader: u64, with_snapshot: bool) -> Vec<u8> {
    let mut group = [1, 2, 3].map(|id| created(id).1);
    let mut script = Vec::new();
    // What is on its way; the first `advance` of each tells it its members.
    let mut queue = Vec::new();
    advance(&mut group, &mut queue);
    group[leader as usize - 1].campaign();
    for round in 0..12 {
        advance(&mut group, &mut queue);
        if round == 5 {
            let leading = &mut group[leader as usize - 1];
            leading.propose(ProposalId(1), b"a command".to_vec());
            leading.propose(ProposalId(2), b"another".to_vec());
        }
        if round == 8 {
            let newcomer = MembershipChange::AddLearner(ReplicaId(4));
            group[leader as usize - 1].change_membership(ProposalId(3), newcomer);
        }
        for message in std::mem::take(&mut queue) {
            if message.to == HEARER {
                let kind = if message.from == 1 { 2 } else { 1 };
                script::add(&mut script, kind, &message.encode_to_vec());
            }
            if let Some(replica) = group.get_mut(message.to as usize - 1) {
                // One that is refused is lost.
                let _ = replica.receive(message);
            }
        }
        script::add(&mut script, TICKS, &[0]);
        group.iter_mut().for_each(Replica::tick);
    }
    if with_snapshot {
        let term = group[0].role().term();
        script::add(&mut script, 2, &installation(term).encode_to_vec());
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

fn installation(term: u64) -> v1::RaftMessage {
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

/// As it is, and with a checksum that is right.
pub(crate) fn births(bytes: &[u8]) {
    for content in [bytes.to_vec(), with_checksum(bytes)] {
        let (disk, replica) = created(HEARER);
        drop(replica);
        disk.put(BIRTHS, &content);
        match Replica::open(Arc::new(disk), config(HEARER)) {
            Ok((replica, _)) => assert_eq!(replica.id(), ReplicaId(HEARER)),
            Err(error) => assert!(!error.to_string().is_empty()),
        }
    }
}

/// Magic, length, checksum of what follows (`coordinator/consensus/src/storage_ids.rs`).
fn with_checksum(bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    if let Some((header, payload)) = bytes.split_first_chunk_mut::<16>() {
        header[8..12].copy_from_slice(&(payload.len() as u32).to_le_bytes());
        header[12..].copy_from_slice(&crc32c::crc32c(payload).to_le_bytes());
    }
    bytes
}

pub(crate) fn births_files() -> Vec<Vec<u8>> {
    let (disk, mut replica) = created(HEARER);
    let alone = disk.contents(BIRTHS);
    let other = created(1).1.storage_id();
    let heartbeat = v1::RaftMessage {
        cluster: CLUSTER,
        from: 1,
        to: HEARER,
        birth: other,
        term: 2,
        body: Some(Body::Heartbeat(v1::Heartbeat::default())),
    };
    replica.receive(heartbeat).expect("a leader's heartbeat");
    [alone, disk.contents(BIRTHS)]
        .into_iter()
        .flatten()
        .collect()
}
