//! Formats a job's *unsaved work*: the training that would have to be repeated if all its workers
//! or machines were lost now.

use std::time::Duration;

use convoy_status::UnsavedWork;

use crate::formatting::{count, duration, grouped};

/// Shorter times are left out of the progress line, where they would only be clutter.
const MIN_NOTABLE: Duration = Duration::from_secs(60);

/// Formats a sentence such as `losing all machines now would cost 120 steps (3 min 20 s), back to
/// step 400`.
#[must_use]
pub fn sentence(work: UnsavedWork) -> String {
    let lost = if work.needs_upload {
        "machines"
    } else {
        "workers"
    };
    if work.steps == 0 {
        return format!("losing all {lost} now would cost no progress");
    }
    let steps = count(work.steps, "step");
    let time = time(work).map_or_else(String::new, |time| format!(" ({})", duration(time)));
    let saved = grouped(work.saved_step);
    format!("losing all {lost} now would cost {steps}{time}, back to step {saved}")
}

/// Formats a note for a progress line, such as `3 min 20 s unsaved`.
#[must_use]
pub fn note(work: UnsavedWork) -> Option<String> {
    let time = time(work).filter(|time| *time >= MIN_NOTABLE)?;
    Some(format!("{} unsaved", duration(time)))
}

/// Formats a table cell: a time such as `3 min 20 s`, or the number of steps if the time is
/// unknown.
#[must_use]
pub fn amount(work: UnsavedWork) -> String {
    time(work).map_or_else(|| count(work.steps, "step"), duration)
}

fn time(work: UnsavedWork) -> Option<Duration> {
    Duration::try_from_secs_f64(work.seconds?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cost_is_given_in_steps_and_time_and_noted_from_a_minute_on() {
        let work = |seconds| UnsavedWork {
            saved_step: 1_400,
            needs_upload: true,
            steps: 120,
            seconds,
        };
        assert_eq!(
            sentence(work(Some(200.0))),
            "losing all machines now would cost 120 steps (3 min 20 s), back to step 1,400"
        );
        assert_eq!(note(work(Some(200.0))).unwrap(), "3 min 20 s unsaved");
        for seconds in [None, Some(59.0), Some(-1.0)] {
            assert_eq!(note(work(seconds)), None);
        }
    }
}
