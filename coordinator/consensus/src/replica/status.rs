//! Read-only accessors for a replica's role, membership and replication progress.

use convoy_common::ids::ReplicaId;
use convoy_journal::Disk;
use raft::{ProgressState, StateRole};

use super::Replica;
use crate::membership::Replicas;
use crate::output::{PeerStatus, Role, Status};

impl<D: Disk> Replica<D> {
    #[must_use]
    pub fn id(&self) -> ReplicaId {
        self.config.id
    }

    /// The random id of this replica's data folder, which is sent with every message.
    #[must_use]
    pub fn storage_id(&self) -> u64 {
        self.storage_id
    }

    #[must_use]
    pub fn role(&self) -> Role {
        let raft = &self.raw.raft;
        let term = raft.term;
        match raft.state {
            StateRole::Leader => Role::Leader {
                term,
                is_settled: self.applied.term == term,
            },
            StateRole::Follower => Role::Follower {
                term,
                leader: self.known_leader(),
            },
            StateRole::Candidate | StateRole::PreCandidate => Role::Candidate { term },
        }
    }

    /// The membership as of the applied index.
    #[must_use]
    pub fn members(&self) -> &Replicas {
        &self.members
    }

    /// Index of the last entry delivered to the caller.
    #[must_use]
    pub fn applied(&self) -> u64 {
        self.applied.index
    }

    #[must_use]
    pub fn status(&self) -> Status {
        let raft = &self.raw.raft;
        let store = self.raw.store();
        Status {
            id: self.config.id,
            role: self.role(),
            members: self.members.clone(),
            departed: self.departed(),
            commit: raft.raft_log.committed,
            applied: self.applied.index,
            first_index: store.start().index + 1,
            last_index: raft.raft_log.last_index(),
            snapshot_index: store.snapshot_meta().map_or(0, |meta| meta.index),
            journal_bytes: self.journal.bytes(),
            peers: self.peers(),
        }
    }

    /// Former members: replicas whose storage id is recorded, but that are not in the membership.
    fn departed(&self) -> Vec<ReplicaId> {
        let known = self.storage_ids.all().map(|entry| ReplicaId(entry.replica));
        known.filter(|id| !self.members.contains(*id)).collect()
    }

    fn peers(&self) -> Vec<PeerStatus> {
        let raft = &self.raw.raft;
        if raft.state != StateRole::Leader {
            return Vec::new();
        }
        let others = raft.prs().iter().filter(|(id, _)| **id != raft.id);
        let mut peers: Vec<_> = others
            .map(|(&id, progress)| PeerStatus {
                id: ReplicaId(id),
                matched: progress.matched,
                is_active: progress.recent_active,
                needs_snapshot: progress.state == ProgressState::Snapshot,
            })
            .collect();
        peers.sort_unstable_by_key(|peer| peer.id);
        peers
    }
}
