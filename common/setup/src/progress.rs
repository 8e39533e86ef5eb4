//! Shows the progress of a pip or apt-get download by polling the size of its folder, since these
//! tools don't report it to us.

use std::fs;
use std::io::IsTerminal;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use convoy_output::eprint_line;
use indicatif::{ProgressBar, ProgressStyle};

/// Frequent enough for a smooth bar; listing a few files takes microseconds.
const POLL_PERIOD: Duration = Duration::from_millis(200);
/// Without a terminal, one line at most this often.
const LINE_PERIOD: Duration = Duration::from_secs(5);

/// Does `work` while showing how much of `total_bytes` has arrived in `folder`.
pub(crate) fn while_downloading<T>(folder: &Path, total_bytes: u64, work: impl FnOnce() -> T) -> T {
    let (done_sender, done_receiver) = mpsc::channel::<()>();
    thread::scope(|scope| {
        scope.spawn(move || {
            let display = ProgressDisplay::new(total_bytes);
            let mut line_due = Instant::now() + LINE_PERIOD;
            // Nothing is ever sent; dropping the sender stops the loop.
            while done_receiver.recv_timeout(POLL_PERIOD) == Err(RecvTimeoutError::Timeout) {
                display.show(folder_bytes(folder).min(total_bytes), &mut line_due);
            }
            display.bar.finish_and_clear();
        });
        let result = work();
        drop(done_sender);
        result
    })
}

/// The total size of the files under `folder`. Missing files and folders count as 0.
fn folder_bytes(folder: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(folder) else {
        return 0;
    };
    entries
        .flatten()
        .map(|entry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => folder_bytes(&entry.path()),
            Ok(metadata) => metadata.len(),
            Err(_) => 0,
        })
        .sum()
}

struct ProgressDisplay {
    bar: ProgressBar,
    total_bytes: u64,
    is_terminal: bool,
}

impl ProgressDisplay {
    fn new(total_bytes: u64) -> Self {
        let bar = ProgressBar::new(total_bytes);
        let style = "    {bar:40} {bytes}/{total_bytes}  {bytes_per_sec}  {eta} left";
        if let Ok(style) = ProgressStyle::with_template(style) {
            bar.set_style(style);
        }
        Self {
            bar,
            total_bytes,
            is_terminal: std::io::stderr().is_terminal(),
        }
    }

    fn show(&self, bytes: u64, line_due: &mut Instant) {
        if self.is_terminal {
            self.bar.set_position(bytes);
        } else if Instant::now() >= *line_due {
            *line_due += LINE_PERIOD;
            eprint_line(format_args!(
                "    {} of {} MB",
                bytes / 1_000_000,
                self.total_bytes / 1_000_000
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_of_nested_files_are_counted_and_a_missing_folder_has_none() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("inner")).unwrap();
        fs::write(folder.path().join("a"), [0; 10]).unwrap();
        fs::write(folder.path().join("inner/b"), [0; 5]).unwrap();
        assert_eq!(folder_bytes(folder.path()), 15);
        assert_eq!(folder_bytes(&folder.path().join("absent")), 0);
    }

    #[test]
    fn result_of_the_work_is_returned() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(while_downloading(folder.path(), 1, || 42), 42);
    }
}
