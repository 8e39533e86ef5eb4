//! The status API type for a job's work since its last usable checkpoint, which it would have to
//! repeat if it lost all its workers.

use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The work that a job would repeat if it lost all its workers now or, with a bucket, all its
/// machines.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct UnsavedWork {
    /// The step after which the job would continue.
    pub saved_step: u64,
    /// Whether only uploaded checkpoints count, since the job has a bucket.
    pub needs_upload: bool,
    /// The steps since then.
    pub steps: u64,
    /// The time that these steps take at the job's speed; null while that is unknown.
    pub seconds: Option<f64>,
}

impl UnsavedWork {
    /// Returns `None` before the job has reported progress, and once it has ended.
    #[must_use]
    pub fn from_view(view: &v1::JobView) -> Option<Self> {
        let point = view.recovery_point?;
        let progress = view.progress.as_ref()?;
        let step = progress.position?.step;
        Some(Self::new(
            point,
            step,
            progress.samples as f64 / progress.images_per_second,
        ))
    }

    pub(crate) fn from_summary(job: &v1::JobSummary) -> Option<Self> {
        // An unknown rate becomes 0, so that the quotient is not finite, which `new` takes as
        // unknown.
        let total_seconds = job.samples as f64 / job.images_per_second.unwrap_or(0.0);
        Some(Self::new(job.recovery_point?, job.step?, total_seconds))
    }

    /// `total_seconds` is the time of all steps up to `step`. It is NaN or infinite if unknown.
    fn new(point: v1::RecoveryPoint, step: u64, total_seconds: f64) -> Self {
        let steps = step.saturating_sub(point.step);
        let step_seconds = total_seconds / step as f64;
        Self {
            saved_step: point.step,
            needs_upload: point.is_in_bucket,
            steps,
            seconds: Some(steps as f64 * step_seconds).filter(|seconds| seconds.is_finite()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_since_the_recovery_point_are_timed_once_the_speed_is_known() {
        let unsaved = |step, images_per_second| {
            let view = v1::JobView {
                recovery_point: Some(v1::RecoveryPoint {
                    step: 100,
                    is_in_bucket: true,
                }),
                progress: Some(v1::Progress {
                    position: Some(v1::Position {
                        step,
                        ..Default::default()
                    }),
                    samples: 32 * step,
                    images_per_second,
                    ..Default::default()
                }),
                ..Default::default()
            };
            let work = UnsavedWork::from_view(&view).unwrap();
            (work.steps, work.seconds)
        };
        assert_eq!(unsaved(130, 16.0), (30, Some(60.0)));
        assert_eq!(unsaved(130, 0.0), (30, None));
        assert_eq!(unsaved(90, 16.0), (0, Some(0.0)));
    }
}
