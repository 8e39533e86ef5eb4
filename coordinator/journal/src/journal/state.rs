//! The in-memory state of the write-ahead log, which is stored as a series of segment files. Both
//! replay at startup and later appends update this state by applying records.

use super::index::{LogIndex, Segments};
use super::record::Record;
use super::segment::Header;
use crate::types::{HardState, Identity};

/// The log's metadata, without the entries' data.
#[derive(Clone, Debug, Default)]
pub(super) struct LogState {
    pub(super) identity: Option<Identity>,
    pub(super) hard_state: HardState,
    pub(super) log_index: LogIndex,
    pub(super) segments: Segments,
}

impl LogState {
    /// The state at the start of a segment, when the earlier segments have not been read.
    pub(super) fn from_header(header: &Header) -> Self {
        Self {
            identity: Some(header.identity),
            hard_state: header.hard_state,
            log_index: LogIndex::from_bounds(header.start, header.last),
            segments: Segments::default(),
        }
    }

    /// Checks that `header` continues this log. `chain` is the checksum of the previous segment's
    /// last record. The error is the byte offset of the mismatching header field (see the table in
    /// `segment.rs`) and a description.
    pub(super) fn check_next_header(
        &self,
        header: &Header,
        chain: u32,
    ) -> Result<(), (u64, &'static str)> {
        if self.identity != Some(header.identity) {
            return Err((
                32,
                "it belongs to a different coordinator than the previous segment",
            ));
        }
        if header.chain != chain {
            return Err((104, "it does not link to the end of the previous segment"));
        }
        // This header begins a new log, so it need not continue the previous segment's state.
        if header.restarts {
            return Ok(());
        }
        if header.hard_state != self.hard_state {
            return Err((
                48,
                "its Raft state (term, vote and commit index) does not match the end of the previous segment",
            ));
        }
        if (header.start, header.last) != (self.log_index.start(), self.log_index.last()) {
            return Err((
                72,
                "it does not continue the entries of the previous segment",
            ));
        }
        Ok(())
    }

    /// Starts a segment whose header is known to be valid.
    pub(super) fn start_segment(&mut self, header: &Header, used_bytes: usize) {
        if header.restarts {
            self.hard_state = header.hard_state;
            self.log_index.restart(header.start, header.last.index);
            self.segments.on_log_cleared();
        }
        self.segments.add(header.sequence, used_bytes as u64);
    }

    /// Applies a record. If it is inconsistent with the log, changes nothing and returns the
    /// reason.
    pub(super) fn apply(&mut self, record: &Record<'_>) -> Result<(), String> {
        match record {
            Record::HardState(hard_state) => self.hard_state = *hard_state,
            Record::Entry { at, .. } => {
                if let Some(reason) = self.log_index.append_error(*at) {
                    return Err(reason);
                }
                self.segments
                    .on_append(at.index, self.log_index.last().index);
                self.log_index.push(*at);
            }
            Record::Start { start, last } => {
                // The record trims the log: `start` becomes the entry before the first one, and
                // `last` is the index of the last one. Compaction keeps the entries after `start`.
                // An installed snapshot may discard them all, and then `last` equals `start.index`.
                let keeps_suffix = *last > start.index;
                let (log_start, log_end) =
                    (self.log_index.start().index, self.log_index.last().index);
                // The start never moves back, and a log that keeps entries must keep its end.
                if start.index < log_start
                    || *last < start.index
                    || (keeps_suffix && *last != log_end)
                {
                    return Err(format!(
                        "a record trims the log to entries {} to {last}, but the log spans {log_start} to {log_end}",
                        start.index
                    ));
                }
                if keeps_suffix
                    && let Some(log_term) = self.log_index.term_at(start.index)
                    && log_term != start.term
                {
                    return Err(format!(
                        "a record trims the log at entry {} with term {}, but that entry has term {log_term}",
                        start.index, start.term
                    ));
                }
                if !keeps_suffix {
                    self.segments.on_log_cleared();
                }
                self.log_index.restart(*start, *last);
            }
            Record::Seal { .. } => {}
        }
        Ok(())
    }
}
