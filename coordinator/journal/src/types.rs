//! The Raft types that the journal stores, defined independently of raft-rs.

/// The replica that owns a log. Written once by [`Journal::initialise`](crate::Journal::initialise)
/// and returned by every open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster's random id.
    pub cluster: u64,
    /// The replica's id within the cluster.
    pub replica: u64,
}

/// The Raft state that must survive a restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The latest term that this replica has seen.
    pub term: u64,
    /// The replica voted for in `term`; 0 for none.
    pub vote: u64,
    /// Index of the last entry known to be committed; never beyond the log's last entry.
    pub commit: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    /// For the state machine (raft-rs: `EntryNormal`).
    Command,
    /// A change of voters or learners (raft-rs: `EntryConfChangeV2`).
    Membership,
}

/// One entry of the replicated log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Position in the log, from 1, without gaps.
    pub index: u64,
    /// The term of the leader that created the entry. Terms never decrease along the log.
    pub term: u64,
    pub kind: EntryKind,
    /// Opaque to the journal, and may be empty. At most
    /// [`JournalLimits::max_entry_bytes`](crate::JournalLimits::max_entry_bytes) long.
    pub data: Vec<u8>,
}

/// A position in the log with the term of the entry there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// Index of the entry; 0 before the first.
    pub index: u64,
    /// Its term; 0 before the first.
    pub term: u64,
}

/// The log position that a snapshot covers, and the Raft membership at that position.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// The last entry it contains.
    pub index: u64,
    /// Term of that entry.
    pub term: u64,
    /// Ids of voters.
    pub voters: Vec<u64>,
    /// Ids of learners.
    pub learners: Vec<u64>,
    /// In a joint configuration, voters of the outgoing one.
    pub voters_outgoing: Vec<u64>,
    /// In a joint configuration, the voters that become learners when it ends.
    pub learners_next: Vec<u64>,
    /// Whether Raft leaves the joint configuration automatically.
    pub auto_leave: bool,
}

impl SnapshotMeta {
    /// The position of the last entry that the snapshot covers.
    #[must_use]
    pub fn position(&self) -> Position {
        Position {
            index: self.index,
            term: self.term,
        }
    }
}

/// The state recovered by [`Journal::open`](crate::Journal::open). It is consistent: `entries`
/// follow `start` without a gap, `snapshot` covers at least `start`, and `hard_state.commit` is
/// between `start` and the last entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveredLog {
    /// `None` for a new folder, which needs [`Journal::initialise`](crate::Journal::initialise).
    pub identity: Option<Identity>,
    /// The latest hard state, advanced to at least the snapshot's term and index.
    pub hard_state: HardState,
    /// The entry before the first of `entries`: compacted, or contained in the snapshot.
    pub start: Position,
    /// Contiguous, after conflicts are resolved. May begin before the snapshot's end.
    pub entries: Vec<Entry>,
    /// The newest snapshot; its whole file was verified.
    pub snapshot: Option<SnapshotMeta>,
    /// The length of the discarded torn tail: bytes written but not synced before a crash.
    pub torn_bytes: u64,
    /// Corrupt snapshot files that were renamed to `*.corrupt`, because an older one and the log
    /// together replace them.
    pub quarantined: Vec<String>,
}

impl RecoveredLog {
    /// The position of the last entry, or `start` if there are no entries.
    #[must_use]
    pub fn last(&self) -> Position {
        self.entries.last().map_or(self.start, |entry| Position {
            index: entry.index,
            term: entry.term,
        })
    }
}
