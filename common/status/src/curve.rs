//! Status API types for a job's training curve: loss, accuracy and throughput over time.

use convoy_common::metrics::NO_LOSS;
use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A job's training curve. A long one has only the lowest and highest value of each interval of
/// steps. Evaluations are listed in the job itself.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Curve {
    /// Sorted by step.
    pub points: Vec<CurvePoint>,
    /// For a Python script: its `learning_rate` and the values that it logs, sorted by name.
    #[serde(default)]
    pub values: Vec<ValueCurve>,
}

/// One value of a script over time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ValueCurve {
    /// The name under which the script logs it.
    pub name: String,
    /// Sorted by step.
    pub points: Vec<ValuePoint>,
}

/// A value in one training step.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ValuePoint {
    /// The number of completed steps.
    pub step: u64,
    /// The mean over the step's samples.
    pub value: f32,
}

/// The latest finite value that a script has logged under one name.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct LoggedValue {
    /// The name under which the script logs it.
    pub name: String,
    /// The step that logged it, from 1.
    pub step: u64,
    /// The mean over the step's samples.
    pub value: f64,
}

/// The measurements of one training step.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct CurvePoint {
    /// The number of completed steps.
    pub step: u64,
    /// The time of the step.
    pub unix_ms: u64,
    /// The step's loss over all workers; null if not finite.
    pub loss: Option<f32>,
    /// The step's accuracy, from 0 to 1; null for a network that declares inputs or targets.
    pub accuracy: Option<f32>,
    /// Total throughput in the last few seconds of steps, excluding evaluations and checkpoints.
    pub images_per_second: f32,
    /// The step's scheduled learning rate; null for a Python script, whose rate is among the
    /// curve's `values`.
    #[serde(default)]
    pub learning_rate: Option<f64>,
}

/// Whether a step's loss was measured, and is NaN or infinite.
pub(crate) fn has_diverged(loss: f64) -> bool {
    !loss.is_finite() && loss != NO_LOSS
}

impl From<v1::CurveReply> for Curve {
    fn from(curve: v1::CurveReply) -> Self {
        // A rate of 0 means that the worker had not measured a step yet.
        let points = curve
            .points
            .into_iter()
            .filter(|point| point.images_per_second > 0.0);
        let points = points.map(|point| CurvePoint {
            step: point.step,
            unix_ms: point.unix_ms,
            loss: Some(point.loss).filter(|loss| loss.is_finite()),
            // A negative value means that the network has no accuracy.
            accuracy: Some(point.accuracy).filter(|share| *share >= 0.0),
            images_per_second: point.images_per_second,
            learning_rate: None,
        });
        Self {
            points: points.collect(),
            values: curve.values.into_iter().map(ValueCurve::from).collect(),
        }
    }
}

impl From<v1::ValueCurve> for ValueCurve {
    fn from(curve: v1::ValueCurve) -> Self {
        let point = |v1::ValuePoint { step, value }| ValuePoint { step, value };
        Self {
            name: curve.name,
            points: curve.points.into_iter().map(point).collect(),
        }
    }
}

impl From<v1::LoggedValue> for LoggedValue {
    fn from(v1::LoggedValue { name, step, value }: v1::LoggedValue) -> Self {
        Self { name, step, value }
    }
}
