//! The configuration of a Raft replica: identity, timing and size limits.

use std::time::Duration;

use convoy_common::ids::ReplicaId;
use convoy_journal::JournalLimits;

use crate::error::ReplicaError;

/// The settings with which a replica is created or opened.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaConfig {
    pub id: ReplicaId,
    /// The cluster's random id. Messages and data folders of other clusters are rejected.
    pub cluster: u64,
    /// The tick interval. For display only: the caller drives the ticks.
    pub tick: Duration,
    /// The minimum election timeout. Each actual timeout is random, up to twice this value, so that
    /// replicas rarely campaign at the same time.
    pub election_ticks: u32,
    /// Ticks between two heartbeats of a leader.
    pub heartbeat_ticks: u32,
    /// A random number that must differ on each process start. It seeds the election timeouts, the
    /// id of this process (its *incarnation*) and, at creation, the id of the data folder (its
    /// *storage id*).
    pub seed: u64,
    pub limits: ReplicaLimits,
}

/// Sizes and counts that bound a replica's memory, disk and messages.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaLimits {
    /// Commands are batched into entries up to this size; a larger command is rejected. This also
    /// bounds how long one entry delays the next.
    pub max_entry_bytes: u64,
    /// Entries are batched into messages up to this size. Even with an entry of `max_entry_bytes`,
    /// a message stays below gRPC's 4 MiB limit.
    pub max_message_bytes: u64,
    /// The limit on append messages in flight to one follower.
    pub max_inflight_messages: usize,
    /// The limit on uncommitted entries. Further commands are queued in arrival order.
    pub max_uncommitted_bytes: u64,
    /// The limit on queued commands. Further commands are rejected as `Busy`.
    pub max_waiting_bytes: u64,
    /// A snapshot is due after this many bytes of commands. Memory and disk hold about twice as
    /// much, because the log is kept back to the second-newest snapshot.
    pub compact_after_bytes: u64,
    /// The sizes of the log's files.
    pub journal: JournalLimits,
}

impl Default for ReplicaLimits {
    fn default() -> Self {
        Self {
            max_entry_bytes: 1 << 20,
            max_message_bytes: 1 << 20,
            max_inflight_messages: 256,
            max_uncommitted_bytes: 16 << 20,
            max_waiting_bytes: 64 << 20,
            compact_after_bytes: 32 << 20,
            journal: JournalLimits::default(),
        }
    }
}

impl ReplicaConfig {
    /// Ticks after which a follower resends a read request to its leader, in case it was lost.
    pub(crate) fn read_retry_ticks(&self) -> u64 {
        u64::from(self.election_ticks)
    }

    /// Ticks after which a read fails: 1.5 times the longest election timeout.
    pub(crate) fn read_timeout_ticks(&self) -> u64 {
        3 * u64::from(self.election_ticks)
    }

    /// Validates the configuration. The error names the invalid value.
    pub(crate) fn check(&self) -> Result<(), ReplicaError> {
        let limits = &self.limits;
        let problem = if self.id.0 == 0 {
            "a coordinator's id must be a positive number".to_owned()
        } else if self.heartbeat_ticks == 0 {
            "heartbeat_ticks must be at least 1".to_owned()
        } else if self.election_ticks <= self.heartbeat_ticks {
            format!(
                "election_ticks ({}) is too low for heartbeat_ticks ({}): followers would time out between heartbeats",
                self.election_ticks, self.heartbeat_ticks
            )
        } else if limits.max_inflight_messages == 0 {
            "max_inflight_messages must be at least 1".to_owned()
        } else if limits.max_uncommitted_bytes < limits.max_message_bytes {
            format!(
                "max_uncommitted_bytes ({}) must be at least max_message_bytes ({})",
                limits.max_uncommitted_bytes, limits.max_message_bytes
            )
        } else if limits.journal.max_entry_bytes()
            < limits.max_entry_bytes.saturating_add(ENTRY_OVERHEAD_BYTES)
        {
            format!(
                "max_entry_bytes ({}) is too large for the journal's limit of {} bytes per entry",
                limits.max_entry_bytes,
                limits.journal.max_entry_bytes()
            )
        } else {
            return Ok(());
        };
        Err(ReplicaError::Config { problem })
    }
}

/// The size of an entry, excluding its commands.
pub(crate) const ENTRY_OVERHEAD_BYTES: u64 = 64;
