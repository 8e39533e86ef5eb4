//! The values that a script logs in its training steps, such as the terms of its loss.

use serde::{Deserialize, Serialize};

use crate::ids::StepIndex;
use crate::limits::MAX_METRIC_NAME_BYTES;

/// How many different names a job may log. The coordinators store a curve for each.
pub const MAX_LOGGED_NAMES: usize = 32;
/// Values per progress report: the logged ones, plus the learning rate.
pub const MAX_REPORTED_VALUES: usize = MAX_LOGGED_NAMES + 1;
/// The name under which the learning rate is reported. It is reserved, so scripts can't log it.
pub const LEARNING_RATE: &str = "learning_rate";

/// The latest finite value logged under one name. The field names are stored in the Raft log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LoggedValue {
    pub name: String,
    /// The step that logged the value, counted from 1.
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
