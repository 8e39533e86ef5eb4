//! Formats a job's goodput (the share of its wall time spent training at full speed) and a
//! breakdown of the remaining time.

use std::time::Duration;

use convoy_common::goodput::Goodput;
use convoy_proto::v1;

use crate::formatting::{duration, percent_roughly};

/// Smaller shares of the wall time are omitted.
const MIN_SHOWN_SHARE: f64 = 0.0005;

/// The goodput in a coordinator's view of the job.
pub fn goodput(view: &v1::JobView) -> Option<Goodput> {
    view.goodput.map(|reported| from_status(reported.into()))
}

/// Converts from the type of the JSON status API.
pub fn from_status(reported: convoy_status::Goodput) -> Goodput {
    Goodput {
        share: reported.share,
        wall_seconds: reported.wall_seconds,
        steps_seconds: reported.steps_seconds,
        evaluation_seconds: reported.evaluation_seconds,
        checkpoints_seconds: reported.checkpoints_seconds,
        recovery_seconds: reported.recovery_seconds,
        waiting_seconds: reported.waiting_seconds,
        rework_seconds: reported.rework_seconds,
    }
}

/// Formats a line such as `95.0% of 1 min 05 s: steps 95.0%, missing workers 1.2%, evaluation
/// 3.8%`. Returns `None` before the first step.
pub fn line(goodput: &Goodput) -> Option<String> {
    let wall = goodput.wall_seconds;
    let full_speed = goodput.share? * wall;
    let parts = [
        ("steps", full_speed),
        ("missing workers", goodput.steps_seconds - full_speed),
        ("evaluation", goodput.evaluation_seconds),
        ("checkpoints", goodput.checkpoints_seconds),
        ("recovery", goodput.recovery_seconds),
        ("waiting", goodput.waiting_seconds),
        ("repeated steps", goodput.rework_seconds),
    ];
    let shares = parts.map(|(label, seconds)| (label, seconds / wall));
    let shown = shares.iter().filter(|(_, share)| *share >= MIN_SHOWN_SHARE);
    let parts: Vec<String> = shown
        .map(|(label, share)| format!("{label} {}", percent_roughly(*share)))
        .collect();
    let wall = duration(Duration::try_from_secs_f64(wall).unwrap_or_default());
    let share = percent_roughly(goodput.share?);
    Some(format!("{share} of {wall}: {}", parts.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_breaks_down_the_wall_time() {
        let view = v1::JobView {
            goodput: Some(v1::Goodput {
                share: Some(0.95),
                wall_seconds: 65.0,
                steps_seconds: 62.53,
                evaluation_seconds: 1.95,
                recovery_seconds: 0.51,
                waiting_seconds: 0.01,
                ..Default::default()
            }),
            ..Default::default()
        };
        let expected = "95.0% of 1 min 05 s: steps 95.0%, missing workers 1.2%, evaluation 3.0%, recovery 0.8%";
        assert_eq!(line(&goodput(&view).unwrap()).unwrap(), expected);
    }

    #[test]
    fn there_is_no_goodput_before_the_first_step() {
        assert_eq!(goodput(&v1::JobView::default()), None);
        assert_eq!(line(&Goodput::default()), None);
    }
}
