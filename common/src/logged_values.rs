//! The values that a script logs in its training steps, such as the terms of its loss.

use serde::{Deserialize, Serialize};

use crate::ids::StepIndex;
use crate::limits::MAX_METRIC_NAME_BYTES;

/// The names that a job may log. The coordinators store a curve for each.
pub const MAX_LOGGED_NAMES: usize = 32;
/// Reports of a script's progress have its learning rate too.
pub const MAX_REPORTED_VALUES: usize = MAX_LOGGED_NAMES + 1;
/// No script can log a value of this name.
pub const LEARNING_RATE: &str = "learning_rate";

/// The latest finite value of one name. The field names are part of the log format.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LoggedValue {
    pub name: String,
    /// The step that logged it, from 1.
    pub step: StepIndex,
    pub value: f64,
}

impl LoggedValue {
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.value.is_finite() && (1..=MAX_METRIC_NAME_BYTES).contains(&self.name.len())
    }
}

/// The name of a value's curve in TensorBoard, in `convoy metrics` and in trackers.
#[must_use]
pub fn curve_name(name: &str) -> String {
    format!("train/{name}")
}
