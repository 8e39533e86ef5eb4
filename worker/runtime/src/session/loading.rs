//! Detects whether a worker is making progress in loading its job. The leader's load timeout counts
//! only time without progress.

use std::sync::Arc;

use anyhow::Context;
use convoy_data::Files;
use convoy_inputs::{PinnedFiles, Progress};

pub(super) struct LoadingMonitor {
    progress: Arc<Progress>,
    last_count: u64,
}

impl LoadingMonitor {
    /// Returns the job's files (those staged by the agent, or else those on disk) and a monitor of
    /// the work done on them.
    pub(super) fn start() -> anyhow::Result<(Files, Self)> {
        let pinned = PinnedFiles::from_environment().context("the pinned data can't be opened")?;
        let progress = Arc::<Progress>::default();
        let files = Files::new(pinned, Arc::clone(&progress));
        let monitor = Self {
            progress,
            last_count: 0,
        };
        Ok((files, monitor))
    }

    /// Whether loading has advanced since the last call.
    pub(super) fn has_progressed(&mut self) -> bool {
        let count = self.progress.ticks();
        let has_changed = count != self.last_count;
        self.last_count = count;
        has_changed
    }
}
