//! What a job's wall time was worth, for people.

use std::time::Duration;

use convoy_common::goodput::Goodput;
use convoy_proto::v1;

use crate::words::{duration, percent_roughly};

/// A smaller part of the time is not worth a word.
const LEAST_SHOWN: f64 = 0.0005;

/// As the coordinators tell it.
pub fn goodput(view: &v1::JobView) -> Option<Goodput> {
    view.goodput.map(|told| of(told.into()))
}

/// The same, from what programs are told.
pub fn of(told: convoy_status::Goodput) -> Goodput {
    Goodput {
        share: told.share,
        wall_seconds: told.wall_seconds,
        steps_seconds: told.steps_seconds,
        evaluation_seconds: told.evaluation_seconds,
        checkpoints_seconds: told.checkpoints_seconds,
        recovery_seconds: told.recovery_seconds,
        waiting_seconds: told.waiting_seconds,
        rework_seconds: told.rework_seconds,
    }
}

/// `95.0 % of 1 min 05 s: steps 95.0 %, missing workers 1.2 %, evaluation 3.8 %`; none before the first step.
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
        ("rework", goodput.rework_seconds),
    ];
    let shares = parts.map(|(what, seconds)| (what, seconds / wall));
    let shown = shares.iter().filter(|(_, share)| *share >= LEAST_SHOWN);
    let parts: Vec<String> = shown
        .map(|(what, share)| format!("{what} {}", percent_roughly(*share)))
        .collect();
    let wall = duration(Duration::try_from_secs_f64(wall).unwrap_or_default());
    let share = percent_roughly(goodput.share?);
    Some(format!("{share} of {wall}: {}", parts.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_names_what_took_time() {
        let told = v1::JobView {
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
        let expected = "95.0 % of 1 min 05 s: steps 95.0 %, missing workers 1.2 %, evaluation 3.0 %, recovery 0.8 %";
        assert_eq!(line(&goodput(&told).unwrap()).unwrap(), expected);
    }

    #[test]
    fn nothing_is_said_before_the_first_step() {
        assert_eq!(goodput(&v1::JobView::default()), None);
        assert_eq!(line(&Goodput::default()), None);
    }
}
