//! Limits how often a job's status line is printed when there is no live progress bar.

use std::time::Duration;

use convoy_proto::v1::JobState;

/// The time between lines: short enough to show progress, and long enough to keep an overnight log
/// readable.
const PERIOD: Duration = Duration::from_secs(10);

/// Remembers the time and milestone of the last printed line.
#[derive(Debug, Default)]
pub(crate) struct StatusThrottle {
    last: Option<(Duration, Milestone)>,
}

/// The job's state and its number of completed epochs. A change is printed immediately.
pub(crate) type Milestone = (JobState, u32);

impl StatusThrottle {
    /// Whether to print a line at `now` (time since the run started): on the first call, on a new
    /// milestone, or `PERIOD` after the last line.
    pub(crate) fn is_due(&mut self, now: Duration, milestone: Milestone) -> bool {
        let due = self.last.is_none_or(|(printed_at, last)| {
            last != milestone || now.saturating_sub(printed_at) >= PERIOD
        });
        if due {
            self.last = Some((now, milestone));
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_comes_every_ten_seconds_and_with_each_milestone() {
        let mut throttle = StatusThrottle::default();
        let (forming, training) = (JobState::Forming, JobState::Training);
        let views = [
            (0, forming, 0),
            (1, forming, 0),
            (2, training, 0),
            (8, training, 0),
            (12, training, 0),
            (13, training, 1),
        ];
        let due = views.map(|(seconds, state, epochs)| {
            throttle.is_due(Duration::from_secs(seconds), (state, epochs))
        });
        assert_eq!(due, [true, false, true, false, true, true]);
    }
}
