//! Whether a worker gets on with loading its job: the leader's timeout counts only the time in
//! which it doesn't.

use std::sync::Arc;

use anyhow::Context;
use convoy_data::Files;
use convoy_inputs::{PinnedFiles, Progress};

/// Watches the work on a job's files.
pub(super) struct Loading {
    progress: Arc<Progress>,
    reported_moves: u64,
}

impl Loading {
    /// The files that the agent has staged, or else those on the disk.
    pub(super) fn start() -> anyhow::Result<(Files, Self)> {
        let pinned = PinnedFiles::from_environment().context("the pinned data can't be opened")?;
        let progress = Arc::<Progress>::default();
        let files = Files::new(pinned, Arc::clone(&progress));
        let loading = Self {
            progress,
            reported_moves: 0,
        };
        Ok((files, loading))
    }

    /// Since the last call.
    pub(super) fn has_moved(&mut self) -> bool {
        let moves = self.progress.ticks();
        std::mem::replace(&mut self.reported_moves, moves) != moves
    }
}
