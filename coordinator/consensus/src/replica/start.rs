//! Creates a Raft replica in an empty data folder, or opens an existing one. Each data folder has a
//! random *storage id*, by which peers notice if it was wiped.

use std::sync::Arc;

use convoy_common::ids::ReplicaId;
use convoy_journal::{
    Disk, Entry, EntryKind, HardState, Identity, Journal, Position, RecoveredLog, Snapshots,
};
use raft::{Config, RawNode, ReadOnlyOption};

use super::{ElectionTimer, Replica};
use crate::config::ReplicaConfig;
use crate::error::ReplicaError;
use crate::logger;
use crate::membership::{self, Replicas};
use crate::output::ReplicaStartup;
use crate::payload::Author;
use crate::proposals::Proposals;
use crate::random::Random;
use crate::reads::Reads;
use crate::storage::LogStore;
use crate::storage_ids::{self, StorageIds};
use crate::wire::{from_journal, hard_state_from_journal};

/// The term of the entries that bootstrap a cluster. Elected leaders have greater terms.
pub(super) const BOOTSTRAP_TERM: u64 = 1;

/// The random values derived from `ReplicaConfig::seed`.
struct SeededValues {
    storage_id: u64,
    incarnation: u64,
    election_seed: u64,
}

impl SeededValues {
    fn from_seed(seed: u64) -> Self {
        let mut random = Random::new(seed);
        Self {
            storage_id: random.next(),
            incarnation: random.next(),
            election_seed: random.next(),
        }
    }
}

impl<D: Disk> Replica<D> {
    /// Creates a replica in an empty folder, or completes an interrupted creation. To bootstrap a
    /// cluster, pass the same `voters` to every replica. Pass no voters to join an existing cluster
    /// as a learner.
    ///
    /// A voter that lost its disk must not be recreated under the same id: its votes and
    /// acknowledged entries are gone.
    ///
    /// # Errors
    /// If the folder holds a replica already or belongs to another one, and if the disk fails.
    pub fn create(
        disk: Arc<D>,
        config: ReplicaConfig,
        voters: &[ReplicaId],
    ) -> Result<(Self, ReplicaStartup), ReplicaError> {
        config.check()?;
        let mut initial_voters: Vec<u64> = voters.iter().map(|voter| voter.0).collect();
        initial_voters.sort_unstable();
        initial_voters.dedup();
        if !initial_voters.is_empty() && !initial_voters.contains(&config.id.0) {
            return Err(ReplicaError::NotAmongVoters {
                id: config.id,
                voters: initial_voters,
            });
        }
        if StorageIds::open(Arc::clone(&disk))?.is_some() {
            return Err(ReplicaError::AlreadyCreated { id: config.id });
        }
        let (mut journal, recovered) = Journal::open(Arc::clone(&disk), config.limits.journal)?;
        match recovered.identity {
            Some(existing) => check_identity(existing, &config)?,
            None => journal.initialise(identity(&config))?,
        }
        let initial_entries = bootstrap_entries(&initial_voters);
        let existing = &recovered.entries;
        // An interrupted creation leaves a prefix of the initial entries. Any other log belongs to
        // a replica that has run and then lost its storage id file.
        if !initial_entries.starts_with(existing) || recovered.start != Position::default() {
            return Err(ReplicaError::StorageIdsMissing {
                file: storage_ids::FILE,
                last_index: recovered.last().index,
            });
        }
        let hard_state = HardState {
            term: BOOTSTRAP_TERM,
            vote: 0,
            commit: initial_entries.len() as u64,
        };
        // Write and sync the entries that are still missing. The commit index is recovered only
        // with its entries, so a matching hard state shows that all are there.
        if !initial_entries.is_empty() && recovered.hard_state != hard_state {
            journal.append(Some(hard_state), &initial_entries[existing.len()..], true)?;
        }
        // `Self::open` below opens the journal again.
        drop(journal);
        let seeded = SeededValues::from_seed(config.seed);
        // Written last: this file marks the creation as complete.
        StorageIds::create(Arc::clone(&disk), config.id.0, seeded.storage_id)?;
        Self::open(disk, config)
    }

    /// Opens the replica in this folder. Commands after the snapshot are delivered again once they
    /// are known to be committed.
    ///
    /// # Errors
    /// If the folder holds no replica or a different one, or durable data is corrupt.
    pub fn open(
        disk: Arc<D>,
        config: ReplicaConfig,
    ) -> Result<(Self, ReplicaStartup), ReplicaError> {
        config.check()?;
        let snapshots = Snapshots::open(Arc::clone(&disk))?;
        let (journal, recovered) = Journal::open(Arc::clone(&disk), config.limits.journal)?;
        let Some(found) = recovered.identity else {
            return Err(ReplicaError::NotCreated { id: config.id });
        };
        check_identity(found, &config)?;
        let Some(storage_ids) = StorageIds::open(disk)? else {
            let last_index = recovered.last().index;
            return Err(if last_index == 0 {
                ReplicaError::NotCreated { id: config.id }
            } else {
                ReplicaError::StorageIdsMissing {
                    file: storage_ids::FILE,
                    last_index,
                }
            });
        };
        let storage_id =
            storage_ids
                .get(config.id.0)
                .ok_or_else(|| ReplicaError::StorageIdsCorrupt {
                    file: storage_ids::FILE,
                    reason: format!("it has no entry for coordinator {}", config.id),
                })?;
        let start = ReplicaStartup {
            restore: recovered.snapshot.clone(),
            torn_bytes: recovered.torn_bytes,
            quarantined: recovered.quarantined.clone(),
        };
        let storage = OpenedStorage {
            storage_id,
            storage_ids,
            journal,
            snapshots,
        };
        Ok((Self::assemble(config, storage, recovered)?, start))
    }

    fn assemble(
        config: ReplicaConfig,
        storage: OpenedStorage<D>,
        recovered: RecoveredLog,
    ) -> Result<Self, ReplicaError> {
        let seeded = SeededValues::from_seed(config.seed);
        let snapshot = recovered.snapshot.as_ref();
        let applied = snapshot.map_or(Position::default(), |meta| meta.position());
        let members = snapshot
            .map(|meta| Replicas::from_conf_state(&membership::conf_state(meta)))
            .unwrap_or_default();
        let hard_state = recovered.hard_state;
        let raw = raw_node(&config, recovered, applied.index)?;
        let mut replica = Self {
            author: Author {
                replica: config.id.0,
                incarnation: seeded.incarnation,
            },
            storage_id: storage.storage_id,
            storage_ids: storage.storage_ids,
            bytes_since_snapshot: raw.store().bytes_after(applied.index),
            raw,
            journal: storage.journal,
            snapshots: storage.snapshots,
            hard_state,
            members,
            applied,
            proposals: Proposals::default(),
            reads: Reads::default(),
            pending_rejections: Vec::new(),
            election_timer: ElectionTimer::new(seeded.election_seed, config.election_ticks),
            now: 0,
            low_space_reason: None,
            read_leader_and_term: (0, 0),
            reported_role: None,
            members_changed: true,
            pending_fatal: None,
            has_stopped: false,
            mutation: None,
            config,
        };
        replica.check_disk_space();
        replica.override_election_timeout(true);
        Ok(replica)
    }
}

struct OpenedStorage<D: Disk> {
    storage_id: u64,
    storage_ids: StorageIds<D>,
    journal: Journal<D>,
    snapshots: Snapshots<D>,
}

fn identity(config: &ReplicaConfig) -> Identity {
    Identity {
        cluster: config.cluster,
        replica: config.id.0,
    }
}

fn check_identity(found: Identity, config: &ReplicaConfig) -> Result<(), ReplicaError> {
    let configured = identity(config);
    if found != configured {
        return Err(ReplicaError::IdentityMismatch { found, configured });
    }
    Ok(())
}

/// The initial log: one entry per voter, because raft-rs adds them one at a time.
fn bootstrap_entries(voters: &[u64]) -> Vec<Entry> {
    let indexes = 1..;
    let entries = voters.iter().zip(indexes).map(|(&voter, index)| Entry {
        index,
        term: BOOTSTRAP_TERM,
        kind: EntryKind::Membership,
        data: membership::encode_bootstrap_voter(voter),
    });
    entries.collect()
}

fn raw_node(
    config: &ReplicaConfig,
    recovered: RecoveredLog,
    applied: u64,
) -> Result<RawNode<LogStore>, ReplicaError> {
    let limits = &config.limits;
    let election_tick = config.election_ticks as usize;
    let settings = Config {
        id: config.id.0,
        election_tick,
        heartbeat_tick: config.heartbeat_ticks as usize,
        applied,
        max_size_per_msg: limits.max_message_bytes,
        max_inflight_msgs: limits.max_inflight_messages,
        // A leader without a majority steps down, so that its clients look for another.
        check_quorum: true,
        // A partitioned replica does not disrupt the cluster when it reconnects.
        pre_vote: true,
        min_election_tick: election_tick,
        max_election_tick: 2 * election_tick,
        read_only_option: ReadOnlyOption::Safe,
        // Followers learn the commit index from the next entry or heartbeat. Their state is not
        // read, and broadcasting each commit would double the messages per write.
        skip_bcast_commit: true,
        // This option can lose entries; see the crate's documentation.
        batch_append: false,
        priority: 0,
        max_uncommitted_size: limits.max_uncommitted_bytes,
        max_committed_size_per_ready: raft::NO_LIMIT,
    };
    let store = LogStore::new(
        hard_state_from_journal(recovered.hard_state),
        recovered.start,
        recovered.entries.into_iter().map(from_journal).collect(),
        recovered.snapshot,
    );
    RawNode::new(&settings, store, &logger::bridge()).map_err(ReplicaError::Raft)
}
