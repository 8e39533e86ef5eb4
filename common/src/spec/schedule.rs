//! The job spec's `[schedule]` table: the learning-rate schedule.

use garde::Validate;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The default `gamma` of PyTorch's `MultiStepLR`.
const DEFAULT_GAMMA: f64 = 0.1;

/// How the learning rate changes: linear warm-up, then one of several curves.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields, default)]
pub struct ScheduleSpec {
    /// The shape of the schedule.
    #[garde(skip)]
    pub name: ScheduleName,
    /// Epochs of the warm-up; fractions are allowed.
    #[garde(range(min = 0.0, max = 1_000_000.0))]
    pub warmup_epochs: f64,
    /// For cosine: the final learning rate as a fraction of the peak.
    #[garde(range(min = 0.0, max = 1.0))]
    pub final_factor: f64,
    /// For step: epochs after which the rate is multiplied by `gamma`. Ascending; fractions are
    /// allowed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[garde(length(max = 1000), inner(range(min = 0.0, max = 1_000_000.0)))]
    pub milestones: Vec<f64>,
    /// For step: the factor applied at each milestone. Default: 0.1.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1e-6, max = 1.0))]
    pub gamma: Option<f64>,
}

impl ScheduleSpec {
    /// The factor at each milestone.
    #[must_use]
    pub fn gamma(&self) -> f64 {
        self.gamma.unwrap_or(DEFAULT_GAMMA)
    }
}

/// The supported schedules.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, strum::Display,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum ScheduleName {
    /// Linear warm-up, then a half cosine.
    #[default]
    Cosine,
    /// Linear warm-up, then a factor at each milestone, as PyTorch's `MultiStepLR`.
    Step,
    /// One rise and one fall, as PyTorch's `OneCycleLR` with its defaults, but with constant
    /// momentum.
    OneCycle,
    /// Linear warm-up, then a constant rate.
    Constant,
}
