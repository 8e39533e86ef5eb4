//! Shows the progress of a replay: as a bar on a terminal, and otherwise as occasional lines.

use std::time::{Duration, Instant};

use convoy_cli::formatting::{duration, grouped};
use convoy_output::eprint_line;
use indicatif::{ProgressBar, ProgressFinish};

const FIRST_LINE_PERIOD: Duration = Duration::from_secs(2);
/// The pause between lines doubles up to this limit, so that a long replay does not flood a log.
const MAX_LINE_PERIOD: Duration = Duration::from_secs(30);

pub(crate) struct StepProgress {
    bar: ProgressBar,
    completed: u64,
    until: u64,
    line_period: Duration,
    last_line: Instant,
}

impl StepProgress {
    pub(crate) fn start(completed: u64, until: u64) -> Self {
        let bar = ProgressBar::new(until.saturating_sub(completed));
        Self {
            bar: bar.with_finish(ProgressFinish::AndClear),
            completed,
            until,
            line_period: FIRST_LINE_PERIOD,
            last_line: Instant::now(),
        }
    }

    pub(crate) fn update(&mut self, step: u64) {
        self.bar.set_position(step.saturating_sub(self.completed));
        if self.bar.is_hidden() && self.last_line.elapsed() >= self.line_period {
            self.line_period = MAX_LINE_PERIOD.min(2 * self.line_period);
            self.last_line = Instant::now();
            let (step, until) = (grouped(step), grouped(self.until));
            let left = duration(self.bar.eta());
            eprint_line(format_args!("step {step} of {until}, {left} left"));
        }
    }
}
