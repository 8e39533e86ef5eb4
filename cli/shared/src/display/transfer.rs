//! Shows the progress of reading, uploading or downloading a job's input files.

use std::io::{IsTerminal, stderr};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use convoy_inputs::Progress;
use convoy_output::eprint_line;
use indicatif::{ProgressBar, ProgressStyle};

use crate::formatting::printable;

/// How often the display is updated. Operations that are shorter than this show nothing.
const POLL_PERIOD: Duration = Duration::from_millis(200);
/// The initial interval between lines when there is no terminal.
const LINE_PERIOD: Duration = Duration::from_secs(2);
/// Long transfers must not fill a log: the pause between lines doubles up to this.
const MAX_LINE_PERIOD: Duration = Duration::from_secs(30);

/// Shows a bar on a terminal, or periodic lines otherwise, until it is dropped.
#[derive(Debug)]
pub struct TransferBar {
    progress: Arc<Progress>,
    /// Dropping the sender ends the thread.
    thread: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
}

impl TransferBar {
    /// Shows nothing until a stage is started on [`Self::progress`]. `plain` forces lines instead
    /// of a bar.
    #[must_use]
    pub fn start(plain: bool) -> Self {
        let progress = Arc::<Progress>::default();
        let (stop, stopped) = mpsc::channel();
        let shared = Arc::clone(&progress);
        let is_live = !plain && stderr().is_terminal();
        let thread = thread::spawn(move || show(&shared, &stopped, is_live));
        Self {
            progress,
            thread: Some((stop, thread)),
        }
    }

    /// The progress that the transfer should update.
    #[must_use]
    pub fn progress(&self) -> &Arc<Progress> {
        &self.progress
    }
}

impl Drop for TransferBar {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.thread.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}

fn show(progress: &Progress, stopped: &mpsc::Receiver<()>, is_live: bool) {
    let mut bar = None;
    let (mut period, mut last_line) = (LINE_PERIOD, Instant::now());
    while stopped.recv_timeout(POLL_PERIOD) == Err(RecvTimeoutError::Timeout) {
        let Some(status) = progress.status() else {
            continue;
        };
        let text = printable(&status.to_string());
        if is_live {
            let bar: &ProgressBar = bar.get_or_insert_with(|| {
                let style = ProgressStyle::with_template("{bar:20} {wide_msg}");
                ProgressBar::new(1)
                    .with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
            });
            bar.set_length(status.total_bytes.max(status.done_bytes).max(1));
            bar.set_position(status.done_bytes);
            bar.set_message(text);
        } else if last_line.elapsed() >= period {
            (period, last_line) = (MAX_LINE_PERIOD.min(2 * period), Instant::now());
            eprint_line(text);
        }
    }
    if let Some(bar) = bar {
        bar.finish_and_clear();
    }
}
