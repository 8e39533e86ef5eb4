//! The harness for the Raft tests: replicas on simulated disks, joined by a message queue whose
//! delivery the test controls.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{Read as _, Write as _};
use std::sync::Arc;
use std::time::Duration;

use convoy_journal::{JournalLimits, SimulatedDisk};
use convoy_proto::raft::v1;

use crate::{
    CommittedCommand, FatalError, MembershipChange, MessageError, Output, ProposalError,
    ProposalId, ReadId, Replica, ReplicaConfig, ReplicaError, ReplicaId, ReplicaLimits,
    ReplicaStartup, Replicas, Role,
};

pub(super) const CLUSTER: u64 = 77;
pub(super) const ELECTION_TICKS: u32 = 6;

/// A replica and everything it has output so far.
pub(super) struct TestNode {
    pub(super) replica: Replica<SimulatedDisk>,
    pub(super) disk: SimulatedDisk,
    /// The test's state machine: all applied commands, in order.
    pub(super) applied: Vec<String>,
    pub(super) committed: Vec<CommittedCommand>,
    pub(super) applied_index: u64,
    pub(super) rejected: BTreeMap<ProposalId, ProposalError>,
    pub(super) committed_changes: BTreeMap<ProposalId, u64>,
    pub(super) reads: BTreeMap<ReadId, Result<u64, ProposalError>>,
    pub(super) restored: Option<u64>,
    pub(super) snapshot_due: bool,
    pub(super) fatal: Option<FatalError>,
}

/// Replicas and the network between them.
pub(super) struct TestGroup {
    pub(super) members: BTreeMap<u64, TestNode>,
    queue: VecDeque<v1::RaftMessage>,
    isolated: BTreeSet<u64>,
    pub(super) message_errors: Vec<MessageError>,
    pub(super) limits: ReplicaLimits,
    starts: u64,
    proposals: u64,
}

pub(super) fn limits() -> ReplicaLimits {
    ReplicaLimits {
        max_entry_bytes: 1_000,
        max_message_bytes: 2_000,
        max_inflight_messages: 16,
        max_uncommitted_bytes: 8_000,
        max_waiting_bytes: 8_000,
        compact_after_bytes: 1 << 30,
        journal: JournalLimits {
            segment_bytes: 8_192,
            reserve_bytes: 8_192,
            min_free_bytes: 40_000,
        },
    }
}

pub(super) fn config(id: u64, seed: u64, limits: ReplicaLimits) -> ReplicaConfig {
    ReplicaConfig {
        id: ReplicaId(id),
        cluster: CLUSTER,
        tick: Duration::from_millis(50),
        election_ticks: ELECTION_TICKS,
        heartbeat_ticks: 2,
        seed,
        limits,
    }
}

pub(super) fn ids(count: u64) -> Vec<ReplicaId> {
    (1..=count).map(ReplicaId).collect()
}

impl TestNode {
    fn new(
        (replica, start): (Replica<SimulatedDisk>, ReplicaStartup),
        disk: SimulatedDisk,
    ) -> Self {
        let mut test_node = Self {
            replica,
            disk,
            applied: Vec::new(),
            committed: Vec::new(),
            applied_index: 0,
            rejected: BTreeMap::new(),
            committed_changes: BTreeMap::new(),
            reads: BTreeMap::new(),
            restored: None,
            snapshot_due: false,
            fatal: None,
        };
        if let Some(meta) = start.restore {
            test_node.restore(&meta);
        }
        test_node
    }

    fn restore(&mut self, meta: &convoy_journal::SnapshotMeta) {
        let mut text = String::new();
        let mut reader = self.replica.snapshots().reader(meta).unwrap();
        reader.read_to_string(&mut text).unwrap();
        self.applied = text.split_terminator('\n').map(str::to_owned).collect();
        self.restored = Some(meta.index);
        self.applied_index = meta.index;
    }

    fn payload(&self) -> Vec<u8> {
        let lines = self.applied.iter().map(|line| format!("{line}\n"));
        lines.collect::<String>().into_bytes()
    }

    fn record_output(&mut self, out: Output) {
        if let Some(meta) = &out.restore {
            self.restore(meta);
        }
        for committed in &out.committed {
            self.applied
                .push(String::from_utf8(committed.data.to_vec()).unwrap());
        }
        self.committed.extend(out.committed);
        self.applied_index = out.applied;
        self.rejected.extend(out.rejected);
        self.committed_changes.extend(out.committed_changes);
        self.reads.extend(out.reads);
        self.snapshot_due = out.snapshot_due;
    }

    /// Writes a snapshot of the applied commands and returns its index.
    pub(super) fn write_snapshot(&mut self) -> u64 {
        let meta = self.replica.snapshot_meta().unwrap();
        let mut writer = self.replica.snapshots().writer(meta.clone()).unwrap();
        writer.write_all(&self.payload()).unwrap();
        writer.finish().unwrap();
        let index = meta.index;
        self.replica.snapshot_written(meta).unwrap();
        index
    }
}

impl TestGroup {
    /// A new cluster of `count` voters, without a leader yet.
    pub(super) fn new(count: u64) -> Self {
        Self::with_limits(count, limits())
    }

    pub(super) fn with_limits(count: u64, limits: ReplicaLimits) -> Self {
        let mut group = Self {
            members: BTreeMap::new(),
            queue: VecDeque::new(),
            isolated: BTreeSet::new(),
            message_errors: Vec::new(),
            limits,
            starts: 0,
            proposals: 0,
        };
        for id in 1..=count {
            group.create(id, &ids(count));
        }
        group.run_until_idle();
        group
    }

    /// A cluster that replica 1 leads.
    pub(super) fn with_leader(count: u64) -> Self {
        let mut group = Self::new(count);
        group.elect(1);
        group
    }

    fn next_seed(&mut self) -> u64 {
        self.starts += 1;
        self.starts
    }

    pub(super) fn create(&mut self, id: u64, voters: &[ReplicaId]) {
        let config = config(id, self.next_seed(), self.limits);
        let disk = SimulatedDisk::new(id);
        let created = Replica::create(Arc::new(disk.clone()), config, voters).unwrap();
        self.members.insert(id, TestNode::new(created, disk));
    }

    /// Crashes replica `id` and reopens it from its disk.
    pub(super) fn restart(&mut self, id: u64) {
        self.try_restart(id).unwrap();
    }

    pub(super) fn try_restart(&mut self, id: u64) -> Result<(), ReplicaError> {
        let config = config(id, self.next_seed(), self.limits);
        let disk = self.members[&id].disk.crash();
        // Drop the old replica before opening the new one.
        self.members.remove(&id);
        let opened = Replica::open(Arc::new(disk.clone()), config)?;
        self.members.insert(id, TestNode::new(opened, disk));
        self.run_until_idle();
        Ok(())
    }

    pub(super) fn member(&mut self, id: u64) -> &mut TestNode {
        self.members.get_mut(&id).unwrap()
    }

    /// Drops all messages to and from `id` until `reconnect`.
    pub(super) fn isolate(&mut self, id: u64) {
        self.isolated.insert(id);
    }

    pub(super) fn reconnect(&mut self, id: u64) {
        self.isolated.remove(&id);
    }

    /// `id` notices that the connection from `from` broke.
    pub(super) fn lose_connection(&mut self, id: u64, from: u64) {
        let storage_id = self.member(from).replica.storage_id();
        let replica = &mut self.member(id).replica;
        replica.connection_lost(ReplicaId(from), storage_id);
    }

    /// Advances one replica and queues its messages.
    pub(super) fn advance(&mut self, id: u64) {
        let test_node = self.members.get_mut(&id).unwrap();
        if test_node.fatal.is_some() {
            return;
        }
        let mut out = Output::default();
        let queue = &mut self.queue;
        let result = test_node
            .replica
            .advance(&mut |_, message| queue.push_back(message), &mut out);
        let snapshots = std::mem::take(&mut out.snapshots_to_send);
        match result {
            Ok(()) => test_node.record_output(out),
            Err(fatal) => test_node.fatal = Some(fatal),
        }
        for snapshot in snapshots {
            let succeeded = self.transfer_snapshot(id, &snapshot);
            self.member(id)
                .replica
                .snapshot_sent(snapshot.to, succeeded);
        }
    }

    /// Copies the snapshot file to the follower, then delivers the message. Returns whether that
    /// succeeded.
    fn transfer_snapshot(&mut self, from: u64, snapshot: &crate::SnapshotToSend) -> bool {
        let to = snapshot.to.0;
        if self.isolated.contains(&from)
            || self.isolated.contains(&to)
            || !self.members.contains_key(&to)
        {
            return false;
        }
        let mut payload = Vec::new();
        let snapshots = self.members[&from].replica.snapshots();
        snapshots
            .reader(&snapshot.meta)
            .unwrap()
            .read_to_end(&mut payload)
            .unwrap();
        let receiver = self.member(to);
        let mut writer = receiver
            .replica
            .snapshots()
            .writer(snapshot.meta.clone())
            .unwrap();
        writer.write_all(&payload).unwrap();
        writer.finish().unwrap();
        receiver.replica.receive(snapshot.message.clone()).is_ok()
    }

    /// Advances all replicas and delivers their messages until the queue is empty.
    pub(super) fn run_until_idle(&mut self) {
        loop {
            self.advance_all();
            if self.queue.is_empty() {
                return;
            }
            while let Some(message) = self.queue.pop_front() {
                self.deliver(message);
            }
        }
    }

    fn deliver(&mut self, message: v1::RaftMessage) {
        if self.isolated.contains(&message.from) || self.isolated.contains(&message.to) {
            return;
        }
        if let Some(test_node) = self.members.get_mut(&message.to)
            && let Err(error) = test_node.replica.receive(message)
        {
            self.message_errors.push(error);
        }
    }

    /// Delivers the queued messages without advancing the receivers.
    pub(super) fn deliver_all_once(&mut self) {
        for message in std::mem::take(&mut self.queue) {
            self.deliver(message);
        }
    }

    pub(super) fn advance_all(&mut self) {
        for id in self.members.keys().copied().collect::<Vec<_>>() {
            self.advance(id);
        }
    }

    pub(super) fn drop_messages(&mut self) {
        self.queue.clear();
    }

    pub(super) fn queued_messages(&self) -> impl Iterator<Item = &v1::RaftMessage> {
        self.queue.iter()
    }

    /// Ticks every replica `ticks` times, delivering all messages after each tick.
    pub(super) fn run_ticks(&mut self, ticks: u32) {
        for _ in 0..ticks {
            for test_node in self.members.values_mut() {
                test_node.replica.tick();
            }
            self.run_until_idle();
        }
    }

    /// Makes `id` the leader. The others must have had no recent contact with a leader.
    pub(super) fn elect(&mut self, id: u64) {
        self.member(id).replica.campaign();
        self.run_until_idle();
        assert!(self.is_leader(id), "{:?}", self.member(id).replica.role());
    }

    pub(super) fn is_leader(&self, id: u64) -> bool {
        matches!(self.members[&id].replica.role(), Role::Leader { .. })
    }

    pub(super) fn leader(&self) -> Option<u64> {
        let leaders = self.members.iter().filter(|(id, _)| self.is_leader(**id));
        leaders
            .max_by_key(|(_, test_node)| test_node.replica.role().term())
            .map(|(id, _)| *id)
    }

    fn next_proposal(&mut self) -> ProposalId {
        self.proposals += 1;
        ProposalId(self.proposals)
    }

    /// Proposes without delivering anything.
    pub(super) fn propose(&mut self, id: u64, text: &str) -> ProposalId {
        let proposal = self.next_proposal();
        self.member(id)
            .replica
            .propose(proposal, text.as_bytes().to_vec());
        proposal
    }

    /// Proposes a command and runs the group until it is idle.
    pub(super) fn write(&mut self, id: u64, text: &str) -> ProposalId {
        let proposal = self.propose(id, text);
        self.run_until_idle();
        proposal
    }

    pub(super) fn propose_change(&mut self, id: u64, change: MembershipChange) -> ProposalId {
        let proposal = self.next_proposal();
        self.member(id).replica.change_membership(proposal, change);
        proposal
    }

    pub(super) fn change(&mut self, id: u64, change: MembershipChange) -> ProposalId {
        let proposal = self.propose_change(id, change);
        self.run_until_idle();
        proposal
    }

    pub(super) fn membership(&self, id: u64) -> &Replicas {
        self.members[&id].replica.members()
    }

    pub(super) fn voters(&self, id: u64) -> Vec<u64> {
        self.membership(id)
            .voters
            .iter()
            .map(|voter| voter.0)
            .collect()
    }

    /// Asserts that each replica in `ids` has applied exactly these commands.
    pub(super) fn assert_applied(&self, ids: &[u64], expected: &[&str]) {
        for id in ids {
            assert_eq!(self.members[id].applied, expected, "of replica {id}");
        }
    }
}
