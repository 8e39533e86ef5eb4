//! Counts how often a job's workers have hung without getting further.

use convoy_common::ids::{Generation, Position, StepIndex};
use serde::{Deserialize, Serialize};

/// Counts the generations that hung without getting past `step`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HangCount {
    /// The number of completed steps at the first hang.
    step: StepIndex,
    /// The most recent generation that hung.
    generation: Generation,
    pub count: u32,
}

impl HangCount {
    /// Counts a hang at `position`. Workers that hang in the same generation count once.
    #[must_use]
    pub fn after(previous: Option<Self>, position: Position) -> Self {
        let generation = position.generation;
        match previous {
            Some(previous) if position.step <= previous.step => Self {
                step: previous.step,
                generation: generation.max(previous.generation),
                count: previous.count + u32::from(generation > previous.generation),
            },
            Some(_) | None => Self {
                step: position.step,
                generation,
                count: 1,
            },
        }
    }
}
