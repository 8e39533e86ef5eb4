//! Counts how often a job's workers have hung without getting further.

use convoy_common::hangs::{Alarms, Moment};
use convoy_common::ids::{Generation, Position, StepIndex};
use serde::{Deserialize, Serialize};

/// Counts the generations that hung without getting past `step`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HangCount {
    /// The number of completed steps at the first hang.
    step: StepIndex,
    /// The most recent generation that hung.
    generation: Generation,
    pub count: u32,
    /// The learned timeouts that have expired, which are not part of `count`. For a command, all
    /// runs that were stopped as hung.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alarms: Option<Alarms>,
}

impl HangCount {
    /// Counts a hang at `position`. Workers that hang in the same generation count once.
    #[must_use]
    pub fn after(previous: Option<Self>, position: Position) -> Self {
        let generation = position.generation;
        let alarms = previous.and_then(|previous| previous.alarms);
        match previous {
            Some(previous) if position.step <= previous.step => Self {
                step: previous.step,
                generation: generation.max(previous.generation),
                count: previous.count + u32::from(generation > previous.generation),
                alarms,
            },
            Some(_) | None => Self {
                step: position.step,
                generation,
                count: 1,
                alarms,
            },
        }
    }

    /// Counts the expiry of a learned timeout.
    #[must_use]
    pub fn after_alarm(previous: Option<Self>, moment: Moment, unix_ms: u64) -> Self {
        let previous = previous.unwrap_or_default();
        Self {
            alarms: Some(Alarms::after(previous.alarms, moment, unix_ms)),
            ..previous
        }
    }
}
