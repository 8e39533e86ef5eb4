//! How a job's loss, accuracy and speed went.

use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// How a job's training went, as far apart as some hundred points allow. Its evaluations stand in the job itself.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Curve {
    /// By step.
    pub points: Vec<CurvePoint>,
}

/// A moment of a job's training.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct CurvePoint {
    /// Completed steps.
    pub step: u64,
    /// When.
    pub unix_ms: u64,
    /// Of this step, over all workers; null where it is not finite.
    pub loss: Option<f32>,
    /// Share of right answers in this step, from 0 to 1; null for a network that declares inputs or targets.
    pub accuracy: Option<f32>,
    /// Over all workers, without evaluations and checkpoints.
    pub images_per_second: f32,
    /// Of this step, by the job's schedule; null where a coordinator of an older build leads.
    #[serde(default)]
    pub learning_rate: Option<f64>,
}

impl From<v1::CurveReply> for Curve {
    fn from(curve: v1::CurveReply) -> Self {
        // Without a rate, the worker had measured no step yet.
        let points = curve
            .points
            .into_iter()
            .filter(|point| point.images_per_second > 0.0);
        let points = points.map(|point| CurvePoint {
            step: point.step,
            unix_ms: point.unix_ms,
            loss: Some(point.loss).filter(|loss| loss.is_finite()),
            accuracy: Some(point.accuracy).filter(|share| *share >= 0.0),
            images_per_second: point.images_per_second,
            learning_rate: None,
        });
        Self {
            points: points.collect(),
        }
    }
}
