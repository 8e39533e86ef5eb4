//! In-memory bookkeeping of the log: the indexes and terms of its entries, and which segments still
//! hold live (uncompacted) entries.

use std::collections::VecDeque;

use crate::types::Position;

/// Where the log begins and ends, and the terms in between. `start` is the position just before the
/// first entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct LogIndex {
    start: Position,
    last: Position,
    /// Entries up to this index are in segments that were not replayed, so their terms are unknown.
    /// In an intact log, this is at most `start.index`.
    last_unread: u64,
    /// First position of each run of entries of one term. For example, entries 1 to 5 with the
    /// terms 1, 1, 3, 3, 3 have two runs: (index 1, term 1) and (index 3, term 3).
    runs: VecDeque<Position>,
}

impl LogIndex {
    /// A log whose bounds are known, but none of whose entries have been read.
    pub(super) fn from_bounds(start: Position, last: Position) -> Self {
        Self {
            start,
            last,
            last_unread: last.index,
            runs: VecDeque::new(),
        }
    }

    pub(super) fn start(&self) -> Position {
        self.start
    }

    pub(super) fn last(&self) -> Position {
        self.last
    }

    /// First and last index of live entries that were not read, if there are any.
    pub(super) fn missing(&self) -> Option<(u64, u64)> {
        (self.last_unread > self.start.index).then(|| (self.start.index + 1, self.last_unread))
    }

    /// The term at `index`, if known.
    pub(super) fn term_at(&self, index: u64) -> Option<u64> {
        if index == self.start.index {
            return Some(self.start.term);
        }
        if index == self.last.index {
            return Some(self.last.term);
        }
        if index <= self.last_unread || index < self.start.index || index > self.last.index {
            return None;
        }
        // The entry belongs to the last run that starts at or before it.
        let after = self.runs.partition_point(|run| run.index <= index);
        Some(self.runs.get(after.checked_sub(1)?)?.term)
    }

    /// Returns why an entry can't be appended at `at`, or `None` if it can.
    pub(super) fn append_error(&self, at: Position) -> Option<String> {
        let [first, next] = [self.start, self.last].map(|at| at.index.saturating_add(1));
        if !(first..=next).contains(&at.index) {
            let index = at.index;
            return Some(format!(
                "entry {index} is out of sequence: expected an index from {first} to {next}"
            ));
        }
        // If the previous term is unknown, there is nothing to check.
        let previous_term = self.term_at(at.index - 1)?;
        (at.term < previous_term).then(|| {
            format!(
                "entry {} has term {}, below its predecessor's {previous_term}",
                at.index, at.term
            )
        })
    }

    /// Appends an entry at `at`, replacing all entries from that index on. The caller must check
    /// `append_error` first.
    pub(super) fn push(&mut self, at: Position) {
        while self.runs.back().is_some_and(|run| run.index >= at.index) {
            self.runs.pop_back();
        }
        // Unread entries that this one replaces no longer count as missing.
        self.last_unread = self.last_unread.min(at.index - 1);
        if self.runs.back().is_none_or(|run| run.term != at.term) {
            self.runs.push_back(at);
        }
        self.last = at;
    }

    /// Makes the log start after `start`. Later entries are kept only if `last > start.index`.
    pub(super) fn restart(&mut self, start: Position, last: u64) {
        // If entries remain, drop only the runs that end before the first of them. A run ends where
        // the next begins, so look at the second run to decide about the first.
        if last > start.index {
            while self
                .runs
                .get(1)
                .is_some_and(|run| run.index <= start.index.saturating_add(1))
            {
                self.runs.pop_front();
            }
        } else {
            self.runs.clear();
            self.last_unread = 0;
            self.last = start;
        }
        self.start = start;
    }
}

/// One live segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Segment {
    pub(super) sequence: u64,
    /// Bytes that were written, header included.
    pub(super) used_bytes: u64,
    /// An upper bound on the indexes of the live entries in this segment.
    max_index: u64,
}

/// The live segments, oldest first. The last one is the active segment.
#[derive(Clone, Debug, Default)]
pub(super) struct Segments {
    list: VecDeque<Segment>,
}

impl Segments {
    pub(super) fn add(&mut self, sequence: u64, used_bytes: u64) {
        self.list.push_back(Segment {
            sequence,
            used_bytes,
            max_index: 0,
        });
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.list.iter().map(|segment| segment.used_bytes).sum()
    }

    pub(super) fn set_used_bytes(&mut self, bytes: u64) {
        if let Some(newest) = self.list.back_mut() {
            newest.used_bytes = bytes;
        }
    }

    /// Records that entry `index` was written to the newest segment. `last` is the log's previous
    /// last index.
    pub(super) fn on_append(&mut self, index: u64, last: u64) {
        // Overwriting an entry discards all later ones, also in older segments.
        if index <= last {
            for segment in &mut self.list {
                segment.max_index = segment.max_index.min(index - 1);
            }
        }
        if let Some(newest) = self.list.back_mut() {
            newest.max_index = index;
        }
    }

    /// Records that all entries of the log were discarded.
    pub(super) fn on_log_cleared(&mut self) {
        for segment in &mut self.list {
            segment.max_index = 0;
        }
    }

    /// The oldest segment, if it has no entry above `index` and is not the active one.
    pub(super) fn oldest_obsolete(&self, index: u64) -> Option<Segment> {
        let oldest = self.list.front()?;
        (self.list.len() > 1 && oldest.max_index <= index).then_some(*oldest)
    }

    pub(super) fn pop_oldest(&mut self) {
        self.list.pop_front();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(index: u64, term: u64) -> Position {
        Position { index, term }
    }

    fn terms(log: &LogIndex) -> Vec<Option<u64>> {
        (log.start().index..=log.last().index)
            .map(|index| log.term_at(index))
            .collect()
    }

    fn log_with_terms(terms: &[u64]) -> LogIndex {
        let mut log = LogIndex::default();
        for (index, term) in (1..).zip(terms) {
            assert_eq!(log.append_error(at(index, *term)), None);
            log.push(at(index, *term));
        }
        log
    }

    #[test]
    fn terms_are_known_through_conflicts_and_compaction() {
        let mut log = log_with_terms(&[1, 1, 2, 2, 3]);
        let known_terms = |log: &LogIndex| {
            terms(log)
                .into_iter()
                .map(Option::unwrap)
                .collect::<Vec<_>>()
        };
        assert_eq!(known_terms(&log), [0, 1, 1, 2, 2, 3]);
        log.push(at(4, 4));
        assert_eq!(known_terms(&log), [0, 1, 1, 2, 4]);
        log.restart(at(2, 1), 4);
        assert_eq!(known_terms(&log), [1, 2, 4]);
        log.restart(at(9, 6), 9);
        assert_eq!(known_terms(&log), [6]);
        assert_eq!(log.missing(), None);
    }

    #[test]
    fn append_rejects_gap_compacted_index_and_decreasing_term() {
        let mut log = log_with_terms(&[1, 1, 2]);
        log.restart(at(1, 1), 3);
        for (invalid, expected) in [
            (at(5, 2), "an index from 2 to 4"),
            (at(1, 2), "an index from 2 to 4"),
            (at(4, 1), "below its predecessor's 2"),
        ] {
            let reason = log.append_error(invalid).unwrap();
            assert!(reason.contains(expected), "{reason}");
        }
    }

    #[test]
    fn entries_that_were_not_read_are_missing_until_replaced_or_compacted() {
        let mut log = LogIndex::from_bounds(at(2, 1), at(9, 3));
        assert_eq!(log.missing(), Some((3, 9)));
        log.push(at(7, 4));
        assert_eq!(log.missing(), Some((3, 6)));
        log.restart(at(6, 3), 7);
        assert_eq!(log.missing(), None);
        assert_eq!(terms(&log), [Some(3), Some(4)]);
    }

    #[test]
    fn oldest_segment_is_obsolete_once_it_has_no_live_entry() {
        let mut segments = Segments::default();
        segments.add(1, 100);
        (1..=5).for_each(|index| segments.on_append(index, index - 1));
        segments.add(2, 100);
        segments.on_append(6, 5);
        assert_eq!(segments.oldest_obsolete(4), None);
        segments.on_append(4, 6);
        assert_eq!(segments.oldest_obsolete(2), None);
        assert_eq!(segments.oldest_obsolete(3).unwrap().sequence, 1);
        segments.pop_oldest();
        assert_eq!(segments.oldest_obsolete(100), None, "the newest stays");
    }
}
