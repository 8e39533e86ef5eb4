//! Status API types for a job's training curve: loss, accuracy and throughput over time.

use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A job's training curve, downsampled to a few hundred points. Evaluations are listed in the job
/// itself.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Curve {
    /// Sorted by step.
    pub points: Vec<CurvePoint>,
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
    /// Total throughput, excluding evaluations and checkpoints.
    pub images_per_second: f32,
    /// The step's scheduled learning rate; null for a Python script, and if the leader runs an
    /// older version.
    #[serde(default)]
    pub learning_rate: Option<f64>,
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
        }
    }
}
