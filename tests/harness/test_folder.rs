//! A temporary folder that outlives a failed test, with the logs of all processes in it.

use std::fmt::Write;
use std::path::Path;
use std::{env, fs, thread};

use tempfile::TempDir;

use crate::files_below;

/// How many lines of each log a failed test prints. CI keeps only what is printed.
const PRINTED_LINES: usize = 60;

/// A test's temporary folder. It is removed on drop, unless the test is failing: then it is kept,
/// and the test prints [`Self::failure_report`].
pub struct TestFolder(TempDir);

impl TestFolder {
    #[must_use]
    pub fn new() -> Self {
        Self::new_in(&env::temp_dir())
    }

    #[must_use]
    pub fn new_in(parent: &Path) -> Self {
        Self(tempfile::tempdir_in(parent).unwrap())
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// The path and the last lines of each `*.log` below the folder, and then the folder's path.
    #[must_use]
    pub fn failure_report(&self) -> String {
        let mut report = String::new();
        for file in files_below(self.path()) {
            let file = self.path().join(file);
            let is_log = file.extension().is_some_and(|extension| extension == "log");
            // Reading a FIFO would block.
            if is_log && file.is_file() {
                let log = fs::read(&file).unwrap_or_default();
                let tail = last_lines(&String::from_utf8_lossy(&log));
                let _ = writeln!(report, "--- {}\n{tail}", file.display());
            }
        }
        let folder = self.path().display();
        format!("{report}the failed test's files and logs are kept in {folder}")
    }
}

impl Default for TestFolder {
    fn default() -> Self {
        Self::new()
    }
}

impl AsRef<Path> for TestFolder {
    fn as_ref(&self) -> &Path {
        self.path()
    }
}

impl Drop for TestFolder {
    fn drop(&mut self) {
        if thread::panicking() {
            self.0.disable_cleanup(true);
            eprintln!("{}", self.failure_report());
        }
    }
}

/// The end of a log, as a failed test prints it.
pub(crate) fn last_lines(log: &str) -> String {
    let lines = Vec::from_iter(log.lines());
    lines[lines.len().saturating_sub(PRINTED_LINES)..].join("\n")
}
