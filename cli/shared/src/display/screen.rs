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

/// The spinner looks smooth at this period, and redrawing it costs little.
const SPINNER_PERIOD: Duration = Duration::from_millis(120);

/// If workers take longer than this to start, the status says in detail what the job waits for.
const LONG_STARTUP: Duration = Duration::from_secs(20);

/// The flags `--plain` and `--verbose` of a command that follows a job.
#[derive(Clone, Copy, Debug)]
pub struct OutputStyle {
    /// Prints periodic status lines instead of a live bar, even on a terminal.
    pub plain: bool,
    /// Also prints generations, worker starts, paths and the details of routine waits.
    pub verbose: bool,
}

impl OutputStyle {
    pub const PLAIN: Self = Self {
        plain: true,
        verbose: false,
    };
}

/// Writes to stderr, so that stdout contains only the summary table.
pub struct Screen {
    started: Instant,
    events: EventLines,
    progress: ProgressView,
    printer: LinePrinter,
    /// When the current wait for workers began, as the time since `started`.
    startup_began: Option<Duration>,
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
    /// Uses a live bar if stderr is a terminal and `style` allows it. Paths are shown relative to
    /// `folder`; `started` is the start of the run.
    pub fn new(style: OutputStyle, folder: PathBuf, started: Instant) -> Self {
        let progress = if style.plain || !stderr().is_terminal() {
            ProgressView::Plain(StatusThrottle::default())
        } else {
            ProgressView::Live(live_bar())
        };
        let bar = match &progress {
            ProgressView::Live(bar) => Some(bar.clone()),
            ProgressView::Plain(_) => None,
        };
        let mut events = EventLines::new(folder);
        events.is_verbose = style.verbose;
        Self {
            started,
            events,
            progress,
            startup_began: None,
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

    /// Call when the user stops the job. From then on only verbose output shows the status, which
    /// would say that the job waits for the workers that are being stopped.
    pub fn set_stopping(&mut self) {
        self.events.is_stopping = true;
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

    /// Returns a handle with which other tasks can print lines while this screen is in use.
    pub fn printer(&self) -> LinePrinter {
        self.printer.clone()
    }

    /// Prints the new events in `view` and updates the progress.
    pub fn show(&mut self, view: &v1::JobView) {
        for line in self.events.update(view) {
            self.print_line(&line);
        }
        let now = self.started.elapsed();
        let Some(status) = self.status(view, now) else {
            return;
        };
        let progress = view.progress.clone().unwrap_or_default();
        let count = progress::step_count(&progress);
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

    /// The status line at `now`, the time since the start of the run.
    fn status(&mut self, view: &v1::JobView, now: Duration) -> Option<String> {
        if self.events.is_verbose {
            return progress::status(view);
        }
        if self.events.is_stopping {
            return None;
        }
        let Some(brief) = progress::startup_status(view) else {
            self.startup_began = None;
            return progress::status(view);
        };
        self.startup_began = self.startup_began.or(Some(now));
        if self.is_startup_long(now) {
            return progress::status(view);
        }
        Some(brief.to_owned())
    }

    fn is_startup_long(&self, now: Duration) -> bool {
        self.startup_began
            .is_some_and(|began| now >= began + LONG_STARTUP)
    }

    /// Shows the last view again if the job is waiting for a data store or for slow workers. Call
    /// this periodically: no new view arrives during such a wait, and the last status line may have
    /// been throttled or shortened.
    pub fn repeat_wait(&mut self, view: &v1::JobView) {
        if progress::waits_for_inputs(view) || self.is_startup_long(self.started.elapsed()) {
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
        let mut screen = Screen::new(OutputStyle::PLAIN, PathBuf::new(), Instant::now());
        screen.set_silent(true);
        let printer = screen.printer();
        assert!(printer.is_silent());
        screen.set_silent(false);
        assert!(!printer.is_silent());
    }

    fn status_at(screen: &mut Screen, state: v1::JobState, seconds: u64) -> Option<String> {
        let view = v1::JobView {
            state: state.into(),
            reason: "details".to_owned(),
            ..Default::default()
        };
        screen.status(&view, Duration::from_secs(seconds))
    }

    #[test]
    fn details_are_shown_for_a_queued_job_and_after_a_long_startup() {
        let mut screen = Screen::new(OutputStyle::PLAIN, PathBuf::new(), Instant::now());
        let brief = "waiting for workers to start";
        for (state, seconds, expected) in [
            (v1::JobState::Forming, 0, brief),
            (v1::JobState::Forming, 19, brief),
            (v1::JobState::Forming, 20, "details"),
            (v1::JobState::Waiting, 21, "details"),
            (v1::JobState::Forming, 22, brief),
        ] {
            assert_eq!(status_at(&mut screen, state, seconds).unwrap(), expected);
        }
    }

    #[test]
    fn only_verbose_output_has_the_status_of_a_stopping_job() {
        let mut screen = Screen::new(OutputStyle::PLAIN, PathBuf::new(), Instant::now());
        screen.set_stopping();
        assert_eq!(status_at(&mut screen, v1::JobState::Forming, 0), None);
        screen.events.is_verbose = true;
        let status = status_at(&mut screen, v1::JobState::Forming, 0);
        assert_eq!(status.unwrap(), "details");
    }

    #[test]
    fn templates_can_be_parsed() {
        for template in ["{spinner} {wide_msg}", "{spinner} {bar:10} {wide_msg}"] {
            ProgressStyle::with_template(template).unwrap();
        }
    }
}
