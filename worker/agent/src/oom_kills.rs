//! Detects whether a worker was killed by the kernel's OOM killer.
//!
//! The victim gets an ordinary `SIGKILL`, and only root can read the kernel log. However, the
//! kernel counts OOM kills per memory cgroup, whichever limit was reached. A `SIGKILL`
//! shortly after the counter of the worker's cgroup increases is attributed to the OOM killer.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use convoy_process::cgroup_files;

use crate::limits::{OOM_COUNTER_FILES, WorkerCgroup, read_oom_kills};

/// The counter is polled so that an earlier kill of another process is not mistaken for a recent
/// one.
const READ_PERIOD: Duration = Duration::from_secs(1);

/// The kernel counts a kill when it sends the signal. The victim exits once its pages are freed,
/// which takes seconds for hundreds of gigabytes.
const MAX_EXIT_DELAY: Duration = Duration::from_secs(10);

/// Watches the count of OOM kills while one worker runs.
pub(crate) struct OomKills {
    /// The counter file, which has a line `oom_kill N`.
    file: PathBuf,
    count: Option<u64>,
    increased_at: Option<Instant>,
}

impl OomKills {
    /// Counts from now on, in the worker's own cgroup, else in the agent's, else on the host.
    pub(crate) fn new(cgroup: Option<&WorkerCgroup>) -> Self {
        let own = cgroup.map(WorkerCgroup::oom_counter).into_iter();
        let mut files = own.chain(cgroup_files("memory", OOM_COUNTER_FILES));
        let file = files.find(|file| read_oom_kills(file).is_some());
        Self::from_file(file.unwrap_or_else(|| "/proc/vmstat".into()))
    }

    fn from_file(file: PathBuf) -> Self {
        Self {
            count: read_oom_kills(&file),
            file,
            increased_at: None,
        }
    }

    /// Keeps reading the count.
    pub(crate) async fn watch(&mut self) -> ! {
        loop {
            tokio::time::sleep(READ_PERIOD).await;
            self.read(Instant::now());
        }
    }

    /// Whether a process that ended by `SIGKILL` at `now` was the OOM killer's victim.
    pub(crate) fn explains_kill(&mut self, now: Instant) -> bool {
        self.read(now);
        self.increased_at
            .is_some_and(|at| now.duration_since(at) <= MAX_EXIT_DELAY)
    }

    fn read(&mut self, now: Instant) {
        let Some(count) = read_oom_kills(&self.file) else {
            return;
        };
        let previous = self.count.replace(count);
        if previous.is_some_and(|previous| count > previous) {
            self.increased_at = Some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_oom_kill_explains_a_sigkill() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("memory.events");
        let count = |kills: u32| {
            let text = format!("oom_kill_disable 0\noom 9\noom_kill {kills}\n");
            std::fs::write(&file, text).unwrap();
        };
        count(4);
        let (mut kills, now) = (OomKills::from_file(file.clone()), Instant::now());
        assert!(!kills.explains_kill(now), "those came before the worker");
        count(5);
        assert!(kills.explains_kill(now));
        assert!(!kills.explains_kill(now + 2 * MAX_EXIT_DELAY));
    }
}
