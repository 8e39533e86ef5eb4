//! Prints a running job's events and progress: as a live bar on a terminal, otherwise as plain
//! lines.

use std::io::{IsTerminal, stderr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use convoy_output::eprint_line;
use convoy_proto::v1;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use super::event_lines::EventLines;
use super::progress::{self, StepCount};
use super::throttle::StatusThrottle;
use crate::summary::completed_epochs;

/// Smooth enough, and cheap.
const SPINNER_PERIOD: Duration = Duration::from_millis(120);

/// Writes to stderr, so that stdout contains only the summary table.
pub struct Screen {
    started: Instant,
    events: EventLines,
    progress: ProgressView,
    printer: LinePrinter,
}

enum ProgressView {
    /// A line at the bottom that is redrawn in place.
    Live(ProgressBar),
    /// Periodic status lines.
    Plain(StatusThrottle),
}

/// Prints permanent lines, above the live bar of its screen if that has one. It is silent whenever
/// its screen is.
#[derive(Clone)]
pub struct LinePrinter {
    bar: Option<ProgressBar>,
    is_silent: Arc<AtomicBool>,
}

impl LinePrinter {
    #[must_use]
    pub fn is_silent(&self) -> bool {
        self.is_silent.load(Ordering::Relaxed)
    }

    pub fn print_line(&self, line: &str) {
        if self.is_silent() {
            return;
        }
        match &self.bar {
            Some(bar) => bar.suspend(|| eprint_line(line)),
            None => eprint_line(line),
        }
    }
}

impl Screen {
    /// Uses a live bar if stderr is a terminal and `plain` is false. Paths are shown relative to
    /// `folder`; `started` is the start of the run.
    pub fn new(plain: bool, folder: PathBuf, started: Instant) -> Self {
        let progress = if plain || !stderr().is_terminal() {
            ProgressView::Plain(StatusThrottle::default())
        } else {
            ProgressView::Live(live_bar())
        };
        let bar = match &progress {
            ProgressView::Live(bar) => Some(bar.clone()),
            ProgressView::Plain(_) => None,
        };
        Self {
            started,
            events: EventLines::new(folder),
            progress,
            printer: LinePrinter {
                bar,
                is_silent: Arc::default(),
            },
        }
    }

    /// While silent, a plain screen prints nothing but still tracks the job's events.
    pub fn set_silent(&mut self, is_silent: bool) {
        self.printer.is_silent.store(is_silent, Ordering::Relaxed);
    }

    /// Call before the first view, if the job's results so far are from an earlier run.
    pub fn set_resumed(&mut self, is_resumed: bool) {
        self.events.is_resumed = is_resumed;
    }

    pub fn is_silent(&self) -> bool {
        self.printer.is_silent()
    }

    /// Prints a permanent line, above the live bar if there is one.
    pub fn print_line(&self, line: &str) {
        self.printer.print_line(line);
    }

    /// Prints lines while this screen is in use elsewhere.
    pub fn printer(&self) -> LinePrinter {
        self.printer.clone()
    }

    /// Prints the new events in `view` and updates the progress.
    pub fn show(&mut self, view: &v1::JobView) {
        for line in self.events.update(view) {
            self.print_line(&line);
        }
        let Some(status) = progress::status(view) else {
            return;
        };
        let progress = view.progress.clone().unwrap_or_default();
        let count = progress::step_count(&progress);
        let now = self.started.elapsed();
        match &mut self.progress {
            ProgressView::Live(bar) => draw(bar, count, status),
            ProgressView::Plain(throttle) => {
                let milestone = (view.state(), completed_epochs(count.steps, &progress));
                if throttle.is_due(now, milestone) {
                    self.print_line(&status);
                }
            }
        }
    }

    /// Call periodically. While a job waits for a store no new view comes, and the status line of
    /// the last one may have been throttled.
    pub fn repeat_wait(&mut self, view: &v1::JobView) {
        if view.staging.is_some() || view.data_wait.iter().any(|wait| wait.reason.is_some()) {
            self.show(view);
        }
    }

    /// Removes the live bar.
    pub fn close(&self) {
        match &self.progress {
            ProgressView::Live(bar) => bar.finish_and_clear(),
            ProgressView::Plain(_) => {}
        }
    }
}

fn live_bar() -> ProgressBar {
    let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
    bar.set_style(style("{spinner} {wide_msg}"));
    bar.enable_steady_tick(SPINNER_PERIOD);
    bar
}

fn draw(bar: &ProgressBar, count: StepCount, status: String) {
    if count.total > 0 {
        if bar.length().is_none() {
            bar.set_style(style("{spinner} {bar:10} {wide_msg}"));
        }
        bar.set_length(count.total);
        bar.set_position(count.steps);
    }
    bar.set_message(status);
}

fn style(template: &str) -> ProgressStyle {
    // Templates are constants of this file; a test parses them.
    ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printer_of_a_silent_screen_prints_once_that_takes_over() {
        let mut screen = Screen::new(true, PathBuf::new(), Instant::now());
        screen.set_silent(true);
        let printer = screen.printer();
        assert!(printer.is_silent());
        screen.set_silent(false);
        assert!(!printer.is_silent());
    }

    #[test]
    fn templates_can_be_parsed() {
        for template in ["{spinner} {wide_msg}", "{spinner} {bar:10} {wide_msg}"] {
            ProgressStyle::with_template(template).unwrap();
        }
    }
}
