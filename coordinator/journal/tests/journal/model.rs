//! A reference model of the log for the crash tests. It tracks every state that recovery may
//! legally return.

use convoy_journal::{Entry, HardState, Position, RecoveredLog, SnapshotMeta};

/// The contents of the log at one point in time.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct LogState {
    pub(crate) hard_state: HardState,
    pub(crate) start: Position,
    pub(crate) entries: Vec<Entry>,
}

impl LogState {
    pub(crate) fn last(&self) -> Position {
        self.entries.last().map_or(self.start, position)
    }

    pub(crate) fn term_at(&self, index: u64) -> Option<u64> {
        if index == self.start.index {
            return Some(self.start.term);
        }
        let offset = index.checked_sub(self.start.index + 1)?;
        self.entries.get(offset as usize).map(|entry| entry.term)
    }

    /// The state after each record of one append. The last is the final result.
    pub(crate) fn append_states(
        &self,
        hard_state: Option<HardState>,
        entries: &[Entry],
    ) -> Vec<Self> {
        let mut states = Vec::new();
        let mut current = self.clone();
        let previous_index = entries
            .first()
            .map_or(self.last().index, |first| first.index - 1);
        if let Some(new_hard_state) = hard_state {
            current.hard_state = HardState {
                commit: new_hard_state.commit.min(previous_index),
                ..new_hard_state
            };
            states.push(current.clone());
        }
        for entry in entries {
            current.entries.retain(|old| old.index < entry.index);
            current.entries.push(entry.clone());
            states.push(current.clone());
        }
        if let Some(new_hard_state) = hard_state {
            current.hard_state = new_hard_state;
            states.push(current.clone());
        }
        states
    }

    /// The state after the log is compacted or restarted to begin after `start`.
    pub(crate) fn with_start(&self, start: Position) -> Self {
        let mut after = self.clone();
        if self.term_at(start.index) == Some(start.term) {
            after.entries.retain(|entry| entry.index > start.index);
        } else {
            after.entries.clear();
        }
        after.start = start;
        after
    }

    /// The state that recovery should return with `snapshot`, or `None` if the snapshot doesn't
    /// cover the compacted entries.
    pub(crate) fn after_recovery(&self, snapshot: Option<&SnapshotMeta>) -> Option<Self> {
        let Some(meta) = snapshot else {
            return (self.start.index == 0).then(|| self.clone());
        };
        if meta.index < self.start.index {
            return None;
        }
        let mut state = self.clone();
        if self.term_at(meta.index) != Some(meta.term) {
            state = state.with_start(meta.position());
        }
        let term = state.last().term.max(meta.term);
        if term > state.hard_state.term {
            state.hard_state.term = term;
            state.hard_state.vote = 0;
        }
        let min_commit = state.start.index.max(meta.index);
        state.hard_state.commit = state.hard_state.commit.max(min_commit);
        Some(state)
    }
}

pub(crate) fn position(entry: &Entry) -> Position {
    Position {
        index: entry.index,
        term: entry.term,
    }
}

/// All states that a crash could leave at this point.
pub(crate) struct Model {
    /// Every state since the last sync, oldest first.
    pub(crate) states: Vec<LogState>,
    /// The newest durable snapshot, and any whose write may have completed since.
    pub(crate) snapshots: Vec<Option<SnapshotMeta>>,
}

impl Model {
    pub(crate) fn new() -> Self {
        Self {
            states: vec![LogState::default()],
            snapshots: vec![None],
        }
    }

    pub(crate) fn current(&self) -> &LogState {
        &self.states[self.states.len() - 1]
    }

    /// Adds states that may have reached the disk.
    pub(crate) fn record_writes(&mut self, states: Vec<LogState>) {
        self.states.extend(states);
    }

    /// Keeps only the latest state, which is now durable.
    pub(crate) fn mark_synced(&mut self) {
        self.states.drain(..self.states.len() - 1);
    }

    /// Checks that `recovered` is one of the possible states, and continues from it.
    pub(crate) fn check_recovery(&mut self, recovered: &RecoveredLog) -> Result<(), String> {
        if !self.snapshots.contains(&recovered.snapshot) {
            return Err(format!(
                "snapshot {:?} is none of {:?}",
                recovered.snapshot, self.snapshots
            ));
        }
        let actual = LogState {
            hard_state: recovered.hard_state,
            start: recovered.start,
            entries: recovered.entries.clone(),
        };
        let snapshot = recovered.snapshot.as_ref();
        let mut possible = self.states.iter().rev();
        let Some(state) =
            possible.find(|state| state.after_recovery(snapshot).as_ref() == Some(&actual))
        else {
            let states: Vec<String> = self.states.iter().map(summarize).collect();
            return Err(format!("{} is none of {states:#?}", summarize(&actual)));
        };
        // Recovery advances the hard state only in memory, so the model keeps the stored one.
        let hard_state = state.hard_state;
        self.states = vec![LogState {
            hard_state,
            ..actual
        }];
        self.snapshots = vec![recovered.snapshot.clone()];
        Ok(())
    }
}

fn summarize(state: &LogState) -> String {
    let entries: Vec<(u64, u64)> = state
        .entries
        .iter()
        .map(|entry| (entry.index, entry.term))
        .collect();
    format!(
        "{:?} after {:?}: {entries:?}",
        state.hard_state, state.start
    )
}
