//! One Raft replica: raft-rs combined with the journal and its snapshots. This file has its state
//! and the inputs: ticks, proposals, reads and transport events.

mod advance;
mod change;
mod receive;
mod start;
mod status;
mod step;

pub use step::PendingStep;

use bytes::Bytes;
use convoy_common::ids::ReplicaId;
use convoy_journal::{Disk, HardState, Journal, Position, SnapshotMeta, Snapshots};
use convoy_proto::raft::v1;
use raft::{RawNode, SnapshotStatus, StateRole};

use crate::config::ReplicaConfig;
use crate::error::{FatalError, ProposalError};
use crate::membership::Replicas;
use crate::output::{ProposalId, ReadId, Role};
use crate::payload::{Author, accounted_bytes};
use crate::proposals::Proposals;
use crate::random::Random;
use crate::reads::Reads;
use crate::storage::LogStore;
use crate::storage_ids::StorageIds;
use crate::wire::Envelope;

/// The newest snapshot and the previous one are retained. The log is kept back to the previous one.
const RETAINED_SNAPSHOTS: usize = 2;

/// A deliberately injected bug, used to prove that the simulation detects it.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// Nothing is ever synced.
    AcknowledgeBeforeSync,
    /// Votes and acknowledgements are sent before their state is persisted.
    SendBeforeSync,
    /// Reads complete without confirmation from a majority.
    SkipReadQuorum,
    /// Enables the `batch_append` option of raft-rs, which can lose entries.
    BatchAppend,
    /// The storage ids of incoming messages are not checked.
    TrustWipedReplicas,
}

/// One Raft replica, driven by its caller. Calls block only on disk I/O.
///
/// After any input, call [`advance`](Self::advance) to process it. Many inputs may share one
/// `advance`, and thus one fsync.
pub struct Replica<D: Disk> {
    config: ReplicaConfig,
    author: Author,
    /// The random id of this replica's data folder.
    storage_id: u64,
    storage_ids: StorageIds<D>,
    /// The raft-rs state machine.
    raw: RawNode<LogStore>,
    journal: Journal<D>,
    snapshots: Snapshots<D>,
    /// The hard state of raft-rs. Its commit index may be ahead of the journal's.
    hard_state: HardState,
    /// The membership as of `applied`.
    members: Replicas,
    /// The last entry delivered to the caller or covered by a restored snapshot.
    applied: Position,
    /// Bytes of entries since the newest snapshot.
    bytes_since_snapshot: u64,
    proposals: Proposals,
    reads: Reads,
    /// Reports to send to replicas whose storage id (the id of their data folder) has changed, each
    /// with that replica's id.
    pending_rejections: Vec<(u64, v1::Refusal)>,
    election_timer: ElectionTimer,
    /// Ticks so far.
    now: u64,
    /// Set while the disk is nearly full. Commands are then rejected with this reason.
    low_space_reason: Option<String>,
    /// The leader and term under which reads were last sent.
    read_leader_and_term: (u64, u64),
    reported_role: Option<Role>,
    members_changed: bool,
    /// A fatal error that the next `advance` returns.
    pending_fatal: Option<FatalError>,
    has_stopped: bool,
    mutation: Option<Mutation>,
}

/// Seeded election timeouts. They override the unseeded ones that raft-rs picks whenever its role
/// or term changes.
struct ElectionTimer {
    random: Random,
    min_ticks: u64,
    timeout: u64,
    role_and_term: (StateRole, u64),
}

impl ElectionTimer {
    fn new(seed: u64, ticks: u32) -> Self {
        let mut election_timer = Self {
            random: Random::new(seed),
            min_ticks: u64::from(ticks),
            timeout: 0,
            role_and_term: (StateRole::Follower, 0),
        };
        election_timer.randomize();
        election_timer
    }

    fn randomize(&mut self) {
        self.timeout = self.min_ticks + self.random.below(self.min_ticks);
    }
}

impl<D: Disk> Replica<D> {
    /// Advances time by one tick. Raft's timers pause while entries wait for
    /// [`advance`](Self::advance) to persist them.
    pub fn tick(&mut self) {
        if self.is_stopping() {
            return;
        }
        self.now += 1;
        self.reads
            .expire(self.now, self.config.read_timeout_ticks());
        self.check_disk_space();
        // raft-rs assumes that a replica has persisted all its entries before it campaigns.
        if !self.raw.raft.raft_log.unstable_entries().is_empty() {
            return;
        }
        let raft = &self.raw.raft;
        // Work out whether this tick ends the election timeout. If so, a new timeout must be drawn
        // afterwards. `promotable` means that this replica is a voter.
        let timeout_fires = raft.state != StateRole::Leader
            && raft.promotable()
            && raft.election_elapsed as u64 + 1 >= self.election_timer.timeout;
        self.raw.tick();
        self.override_election_timeout(timeout_fires);
    }

    /// Proposes an opaque command. A later output reports it under `id`, as a
    /// [`CommittedCommand`](crate::CommittedCommand) or as rejected.
    pub fn propose(&mut self, id: ProposalId, data: impl Into<Bytes>) {
        let data = data.into();
        match self.check_proposal(&data) {
            Ok(()) => self.proposals.enqueue(id, data),
            Err(error) => self.proposals.reject(id, error),
        }
    }

    fn check_proposal(&self, data: &Bytes) -> Result<(), ProposalError> {
        self.check_leadership()?;
        if let Some(reason) = &self.low_space_reason {
            let reason = reason.clone();
            return Err(ProposalError::DiskFull { reason });
        }
        let (bytes, limits) = (accounted_bytes(data), &self.config.limits);
        if bytes > limits.max_entry_bytes {
            return Err(ProposalError::TooLarge {
                bytes,
                limit_bytes: limits.max_entry_bytes,
            });
        }
        let waiting_bytes = self.proposals.waiting_bytes();
        if waiting_bytes + bytes > limits.max_waiting_bytes {
            return Err(ProposalError::Busy {
                waiting_bytes,
                limit_bytes: limits.max_waiting_bytes,
            });
        }
        Ok(())
    }

    /// Checks that this replica is a leader that currently accepts proposals.
    fn check_leadership(&self) -> Result<(), ProposalError> {
        let raft = &self.raw.raft;
        if self.is_stopping() {
            Err(ProposalError::Stopped)
        } else if raft.state != StateRole::Leader {
            Err(ProposalError::NotLeader {
                leader: self.known_leader(),
            })
        } else if let Some(to) = raft.lead_transferee {
            Err(ProposalError::Transferring { to: ReplicaId(to) })
        } else {
            Ok(())
        }
    }

    fn known_leader(&self) -> Option<ReplicaId> {
        Some(self.raw.raft.leader_id)
            .filter(|id| *id != raft::INVALID_ID)
            .map(ReplicaId)
    }

    /// Requests an index at which this replica may serve a linearizable read. A follower forwards
    /// the request to its leader. If the request is lost or there is no leader, it is retried until
    /// it times out.
    pub fn read(&mut self, id: ReadId) {
        if self.is_stopping() {
            self.reads.reject(id, ProposalError::Stopped);
        } else {
            self.reads.enqueue(id, self.now);
        }
    }

    /// Starts an election now if this replica is a voter, so that a single-replica cluster need not
    /// wait. After startup, the membership is known only once [`advance`](Self::advance) has run.
    pub fn campaign(&mut self) {
        let raft = &self.raw.raft;
        if self.is_stopping() || !raft.promotable() || !raft.raft_log.unstable_entries().is_empty()
        {
            return;
        }
        if let Err(error) = self.raw.campaign() {
            tracing::debug!(%error, "no election was started");
        }
        // Campaigning counts as a timeout that has fired, so a new one is drawn.
        self.override_election_timeout(true);
    }

    /// Reports whether a follower received a snapshot's file and message.
    pub fn snapshot_sent(&mut self, to: ReplicaId, succeeded: bool) {
        let status = if succeeded {
            SnapshotStatus::Finish
        } else {
            SnapshotStatus::Failure
        };
        self.raw.report_snapshot(to.0, status);
        self.override_election_timeout(false);
    }

    /// Reports that a message to `id` was lost. Entries are sent to it one at a time until it
    /// responds.
    pub fn report_unreachable(&mut self, id: ReplicaId) {
        self.raw.report_unreachable(id.0);
        self.override_election_timeout(false);
    }

    /// Reports that the connection from `id` closed because its process exited. If it was the
    /// leader, the voters skip the election timeout and campaign in id order, two ticks apart to
    /// avoid split votes.
    ///
    /// Don't call this for a connection that merely broke. Voters that are still in contact with a
    /// live leader won't vote against it. But if a majority makes this call before the leader's
    /// next message, the leader is deposed.
    ///
    /// Does nothing unless `storage_id` is the one recorded for `id`.
    pub fn connection_lost(&mut self, id: ReplicaId, storage_id: u64) {
        if self.is_stopping() || self.storage_ids.get(id.0) != Some(storage_id) {
            return;
        }
        let (own_id, raft) = (self.config.id, &mut self.raw.raft);
        let is_follower = raft.state == StateRole::Follower && raft.leader_id == id.0;
        if !is_follower || !raft.promotable() {
            return;
        }
        // The voters that campaign before this one: those with lower ids, except for the lost
        // leader.
        let voters = self.members.voters.iter();
        let voters_ahead = voters
            .filter(|voter| **voter < own_id && **voter != id)
            .count() as u64;
        // Campaign after `1 + 2 * voters_ahead` ticks. raft-rs rejects such short timeouts, so
        // advance the elapsed time instead.
        let fast_forward = self
            .election_timer
            .timeout
            .saturating_sub(1 + 2 * voters_ahead);
        let fast_forward = usize::try_from(fast_forward).unwrap_or(usize::MAX);
        // Forget the leader. `become_follower` resets the elapsed time, so read that first.
        let elapsed = raft.election_elapsed;
        raft.become_follower(raft.term, raft::INVALID_ID);
        raft.election_elapsed = elapsed.max(fast_forward);
        self.override_election_timeout(false);
    }

    /// The metadata for a snapshot of all entries delivered so far, or `None` if there are none.
    #[must_use]
    pub fn snapshot_meta(&self) -> Option<SnapshotMeta> {
        let Position { index, term } = self.applied;
        (index > 0).then(|| self.members.to_meta(index, term))
    }

    /// Reports that a local snapshot is durable, and compacts the log up to the previous snapshot.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn snapshot_written(&mut self, meta: SnapshotMeta) -> Result<(), FatalError> {
        let store = self.raw.mut_store();
        let previous_index = store.snapshot_meta().map_or(0, |meta| meta.index);
        if meta.index <= previous_index {
            // A snapshot from the leader has superseded this one.
            return Ok(());
        }
        let keep_from = previous_index + 1;
        store.compact(meta.clone(), keep_from);
        self.bytes_since_snapshot = store.bytes_after(meta.index);
        let compacted = self.journal.compact(keep_from);
        let pruned = compacted.and_then(|()| self.snapshots.prune(RETAINED_SNAPSHOTS));
        match pruned {
            Err(error) if error.is_fatal() => Err(self.stop(FatalError::Journal(error))),
            Err(error) => {
                // This only wastes disk space; the next snapshot retries.
                tracing::warn!(%error, "cannot remove old Raft log files; retrying after the next snapshot");
                Ok(())
            }
            Ok(()) => Ok(()),
        }
    }

    /// The snapshot files, for threads that write and send them.
    #[must_use]
    pub fn snapshots(&self) -> Snapshots<D> {
        self.snapshots.clone()
    }

    #[doc(hidden)]
    #[cfg(feature = "simulation")]
    pub fn set_mutation(&mut self, mutation: Option<Mutation>) {
        self.mutation = mutation;
        let batches = mutation == Some(Mutation::BatchAppend);
        self.raw.set_batch_append(batches);
    }

    /// Always false without the `simulation` feature, so injected bugs are compiled out of
    /// installed programs.
    fn is_mutated(&self, mutation: Mutation) -> bool {
        cfg!(feature = "simulation") && self.mutation == Some(mutation)
    }

    /// Replaces any election timeout that raft-rs has picked with the seeded one. A new seeded
    /// timeout is drawn if the last one `has_fired`, or if the role or term changed.
    fn override_election_timeout(&mut self, has_fired: bool) {
        let raft = &mut self.raw.raft;
        let role_and_term = (raft.state, raft.term);
        if has_fired || role_and_term != self.election_timer.role_and_term {
            self.election_timer.role_and_term = role_and_term;
            self.election_timer.randomize();
        }
        let ticks = usize::try_from(self.election_timer.timeout).unwrap_or(usize::MAX);
        raft.set_randomized_election_timeout(ticks);
    }

    fn check_disk_space(&mut self) {
        match self.journal.disk_space() {
            Ok(space) if space.is_enough() => self.low_space_reason = None,
            Ok(space) => self.low_space_reason = Some(space.to_string()),
            Err(error) => {
                tracing::warn!(%error, "cannot determine the free disk space")
            }
        }
    }

    fn envelope(&self) -> Envelope {
        Envelope {
            cluster: self.config.cluster,
            from: self.config.id.0,
            storage_id: self.storage_id,
        }
    }

    fn is_stopping(&self) -> bool {
        self.has_stopped || self.pending_fatal.is_some()
    }

    fn stop(&mut self, error: FatalError) -> FatalError {
        self.has_stopped = true;
        error
    }
}
