//! Replays the Raft log's segments (files) in order to rebuild its state and entries. Changes
//! nothing on disk.
//!
//! Every segment but the newest ends with a *seal* record. Each record stores the checksum of the
//! one before it (`chain`), starting with that of the segment's header (`seed`).

use super::record::{self, ParseOutcome, Record};
use super::segment::{self, Header};
use super::state::LogState;
use super::tail;
use crate::disk::{Disk, DiskFile};
use crate::error::JournalError;
use crate::types::Entry;

pub(super) struct ReplayedLog<F> {
    pub(super) state: LogState,
    pub(super) entries: Vec<Entry>,
    /// The replayed segment files, oldest first. The last one is the active segment.
    pub(super) files: Vec<F>,
    pub(super) newest: ActiveTail,
    /// A segment that was created just before a crash and never used. Recovery removes it.
    pub(super) unused: Option<u64>,
}

/// Where appending resumes in the newest segment.
#[derive(Clone, Copy)]
pub(super) struct ActiveTail {
    pub(super) header: Header,
    pub(super) seed: u32,
    pub(super) chain: u32,
    /// Where the next record goes.
    pub(super) offset: usize,
    /// The length of the incomplete (torn) write at `offset`, which must be zeroed.
    pub(super) torn_bytes: usize,
}

/// One segment in memory.
struct LoadedSegment<F> {
    name: String,
    file: F,
    bytes: Vec<u8>,
    header: Header,
    seed: u32,
}

/// Where the records of a segment end.
struct SegmentEnd {
    offset: usize,
    chain: u32,
    reason: EndReason,
}

enum EndReason {
    /// The segment is complete.
    Sealed,
    /// The next bytes are not a valid record, for the given reason.
    NoRecord(&'static str),
}

/// Accumulates the entries and state during replay.
#[derive(Default)]
struct Replayer {
    state: LogState,
    entries: Vec<Entry>,
}

/// Replays the segments numbered `sequences`, which must be consecutive and not empty.
pub(super) fn replay<D: Disk>(
    disk: &D,
    sequences: &[u64],
) -> Result<ReplayedLog<D::File>, JournalError> {
    let mut replayer = Replayer::default();
    let mut files = Vec::new();
    // The checksum of the previous segment's seal, to which the next header must link.
    let mut chain = None;
    for (index, sequence) in sequences.iter().enumerate() {
        let loaded = LoadedSegment::read(disk, *sequence)?;
        replayer.start_segment(&loaded, chain)?;
        let end = replayer.replay_records(&loaded)?;
        chain = Some(end.chain);
        let following = sequences.get(index + 1);
        let EndReason::NoRecord(reason) = end.reason else {
            // The segment is sealed, so its successor must exist.
            if following.is_none() {
                return Err(JournalError::MissingSegment {
                    file: segment::name(sequence + 1),
                    entries: None,
                });
            }
            files.push(loaded.file);
            continue;
        };
        // This segment is unsealed, so it is where writing stopped. One blank segment may follow
        // it, because a rollover creates the next segment before it writes the seal. Anything more
        // means that the seal was durable and has been damaged.
        if let Some(following) = following {
            let unused = LoadedSegment::read(disk, *following)?;
            let more_segments_follow = index + 2 < sequences.len();
            if !unused.is_blank() || more_segments_follow {
                // A segment's header records where the log ended when the segment was created.
                let last_lost_index = unused.header.last.index;
                return Err(replayer.corruption_error(
                    &loaded.name,
                    end.offset,
                    reason,
                    last_lost_index,
                ));
            }
        }
        let active_tail = replayer.check_tail(&loaded, &end, reason)?;
        files.push(loaded.file);
        return Ok(ReplayedLog {
            state: replayer.state,
            entries: replayer.entries,
            files,
            newest: active_tail,
            unused: following.copied(),
        });
    }
    // Reached only if `sequences` is empty: the last iteration always returns.
    Err(JournalError::misuse(
        "the log",
        "there is no segment to read",
    ))
}

impl<F: DiskFile> LoadedSegment<F> {
    fn read<D: Disk<File = F>>(disk: &D, sequence: u64) -> Result<Self, JournalError> {
        let name = segment::name(sequence);
        let read_error = |source| JournalError::io("read", &name, source);
        let file = disk.open(&name).map_err(read_error)?;
        let length = file.len().map_err(read_error)?;
        if length > crate::JournalLimits::MAX_SEGMENT_BYTES {
            return Err(JournalError::WrongLength {
                file: name,
                found_bytes: length,
                expected_bytes: crate::JournalLimits::MAX_SEGMENT_BYTES,
            });
        }
        let mut bytes = vec![0; crate::bytes::to_usize(length)];
        let count = file.read_at(0, &mut bytes).map_err(read_error)?;
        bytes.truncate(count);
        let (header, seed) = Header::decode(&name, &bytes)?;
        Ok(Self {
            name,
            file,
            bytes,
            header,
            seed,
        })
    }

    /// Whether the segment has only zeroes after its header.
    fn is_blank(&self) -> bool {
        tail::is_zero(&self.bytes[segment::HEADER_BYTES..])
    }
}

impl Replayer {
    /// Validates and applies a segment header. `chain` is the checksum of the previous segment's
    /// seal, or `None` for the first segment.
    fn start_segment<F>(
        &mut self,
        loaded: &LoadedSegment<F>,
        chain: Option<u32>,
    ) -> Result<(), JournalError> {
        let header = &loaded.header;
        match chain {
            None => self.state = LogState::from_header(header),
            Some(chain) => self
                .state
                .check_next_header(header, chain)
                .map_err(|(offset, found)| JournalError::corrupt(&loaded.name, offset, found))?,
        }
        // An installed snapshot has replaced all entries of the earlier segments.
        if header.restarts {
            self.entries.clear();
        }
        self.state.start_segment(header, segment::HEADER_BYTES);
        Ok(())
    }

    /// Applies a segment's records up to its seal or the first invalid record.
    fn replay_records<F>(&mut self, loaded: &LoadedSegment<F>) -> Result<SegmentEnd, JournalError> {
        let mut offset = segment::HEADER_BYTES;
        let mut chain = loaded.seed;
        let reason = loop {
            let decoded = match record::parse(&loaded.bytes, offset, loaded.seed) {
                ParseOutcome::Valid(decoded) if decoded.chain == chain => decoded,
                ParseOutcome::Valid(_) => {
                    break EndReason::NoRecord("a record does not link to the previous record");
                }
                ParseOutcome::Zero => {
                    break EndReason::NoRecord("found zeroes instead of a record");
                }
                ParseOutcome::Invalid(reason) => break EndReason::NoRecord(reason),
            };
            self.apply(&decoded.record)
                .map_err(|message| JournalError::corrupt(&loaded.name, offset as u64, message))?;
            offset = decoded.end;
            chain = decoded.checksum;
            self.state.segments.set_used_bytes(offset as u64);
            if matches!(decoded.record, Record::Seal { .. }) {
                break EndReason::Sealed;
            }
        };
        Ok(SegmentEnd {
            offset,
            chain,
            reason,
        })
    }

    fn apply(&mut self, record: &Record<'_>) -> Result<(), String> {
        self.state.apply(record)?;
        match record {
            Record::Entry { at, kind, data } => {
                self.truncate_from(at.index);
                self.entries.push(Entry {
                    index: at.index,
                    term: at.term,
                    kind: *kind,
                    data: data.to_vec(),
                });
            }
            // The log now starts after `start`, and later entries remain: drop only those up to
            // `start`.
            Record::Start { start, last } if *last > start.index => {
                let is_compacted = |entry: &Entry| entry.index <= start.index;
                let count = self.entries.partition_point(is_compacted);
                self.entries.drain(..count);
            }
            // No entry after `start` remains, so the log is empty.
            Record::Start { .. } => self.entries.clear(),
            // These change only the state, which was updated above.
            Record::HardState(_) | Record::Seal { .. } => {}
        }
        Ok(())
    }

    fn truncate_from(&mut self, index: u64) {
        let count = self.entries.partition_point(|entry| entry.index < index);
        self.entries.truncate(count);
    }

    /// Checks that the bytes after the last valid record can be a torn write rather than
    /// corruption, and returns where appending resumes.
    fn check_tail<F>(
        &self,
        loaded: &LoadedSegment<F>,
        end: &SegmentEnd,
        reason: &'static str,
    ) -> Result<ActiveTail, JournalError> {
        if let Some(proof) = tail::find_corruption(&loaded.bytes, end.offset, loaded.seed) {
            return Err(self.corruption_error(&loaded.name, end.offset, reason, proof.last_index));
        }
        Ok(ActiveTail {
            header: loaded.header,
            seed: loaded.seed,
            chain: end.chain,
            offset: end.offset,
            torn_bytes: tail::torn_bytes(&loaded.bytes, end.offset),
        })
    }

    /// The error for damage at `offset`, which `found` describes. It reports the entries after the
    /// last replayed one, up to `last_lost_index`, as lost.
    fn corruption_error(
        &self,
        name: &str,
        offset: usize,
        found: &str,
        last_lost_index: u64,
    ) -> JournalError {
        let first = self.state.log_index.last().index + 1;
        JournalError::Corrupt {
            file: name.to_owned(),
            offset: offset as u64,
            reason: format!("{found}, in data that had already been synced to disk"),
            entries: (last_lost_index >= first).then_some((first, last_lost_index)),
        }
    }
}
