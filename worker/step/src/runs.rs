//! Decides, after a step has been computed and all-reduced, whether it is applied, skipped or
//! computed again. Each computation of the step is a *run*.
//!
//! **Invariant:** the decision depends only on all-reduced values, so all workers make the same
//! one.

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::StepIndex;

use crate::counts::Counts;
use crate::loss_scale::LossScale;
use crate::report::StepReport;

/// If gradients overflow their fixed-point scales, as in a job's first step, the step is rerun with
/// scales measured from those gradients. Needing more runs than this means that the gradients are
/// nondeterministic.
const MAX_RUNS: u32 = 3;

/// Whether a step's gradients are usable, judged from all-reduced values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GradientStatus {
    Valid,
    /// Some gradients are NaN or infinite.
    NotFinite,
    /// Some gradients exceeded the fixed-point limit. The step must be recomputed with new scales.
    ScaleOverflow,
}

/// Why a step can't be applied.
#[derive(Debug, thiserror::Error)]
pub enum StepError {
    /// Two members computed different results from the same data.
    #[error(
        "two workers computed different results for a data shard of step {step}: the step was not applied"
    )]
    ResultMismatch { step: StepIndex },
    /// Recomputing the step gives different gradients each time.
    #[error("{0}")]
    NondeterministicGradients(#[source] Diagnostic),
}

impl StepError {
    fn nondeterministic_gradients(step: StepIndex, runs: u32) -> Self {
        let headline = "the same batches give different gradients each time, so this job can't be \
                        trained with training.reproducibility = \"bitwise\"";
        let error = Diagnostic::error(Code::NONDETERMINISTIC, headline)
            .cause(format_args!(
                "step {step} overflowed the fixed-point gradient sum {runs} times in a row"
            ))
            .hint("set training.reproducibility = \"fast\"");
        Self::NondeterministicGradients(error)
    }
}

/// The runs of one step.
pub struct StepRuns {
    step: StepIndex,
    /// The number of the current run, from 1.
    run: u32,
    max_runs: u32,
    scale: LossScale,
}

/// The result of a step after all reductions.
#[derive(Clone, Copy)]
pub struct StepOutcome {
    pub counts: Counts,
    /// Something was not finite, so no update is applied.
    pub skipped: bool,
    /// How many times the step was computed.
    pub runs: u32,
    /// The loss scale with which the gradients were computed.
    pub scale: LossScale,
}

impl StepRuns {
    pub fn new(step: StepIndex, scale: LossScale) -> Self {
        Self {
            step,
            run: 1,
            max_runs: MAX_RUNS,
            scale,
        }
    }

    /// Whether the current run takes its fixed-point scales from the run before.
    pub fn is_retry(&self) -> bool {
        self.run > 1
    }

    /// The loss scale of the current run.
    pub fn scale(&self) -> LossScale {
        self.scale
    }

    /// Judges the current run. Returns `None` if the step must be computed again.
    pub fn finish_run(
        &mut self,
        counts: Counts,
        status: GradientStatus,
    ) -> Result<Option<StepOutcome>, StepError> {
        // `runs` is the number of runs so far, including the one being judged.
        let (step, runs, scale) = (self.step, self.run, self.scale);
        self.run += 1;
        if counts.comparison != 0 {
            return Err(StepError::ResultMismatch { step });
        }
        // Non-finite gradients from a finite loss suggest that the f16 loss scale is too high.
        let may_be_loss_scale_overflow =
            status == GradientStatus::NotFinite && counts.not_finite == 0;
        if may_be_loss_scale_overflow && let Some(lower) = scale.lowered() {
            // This run's non-finite gradients give no fixed-point scales, so allow two more runs:
            // one to measure, one to compute.
            (self.scale, self.max_runs) = (lower, runs + 2);
            return Ok(None);
        }
        let skipped = match status {
            GradientStatus::NotFinite => true,
            // A loss or a buffer is not finite, which another run would not change.
            GradientStatus::Valid | GradientStatus::ScaleOverflow if counts.not_finite > 0 => true,
            GradientStatus::ScaleOverflow if runs < self.max_runs => {
                tracing::debug!(
                    step = step.0,
                    "gradients outgrew their scales: the step is computed again"
                );
                return Ok(None);
            }
            GradientStatus::ScaleOverflow => {
                return Err(StepError::nondeterministic_gradients(step, runs));
            }
            GradientStatus::Valid => false,
        };
        Ok(Some(StepOutcome {
            counts,
            skipped,
            runs,
            scale,
        }))
    }
}

impl StepOutcome {
    pub fn report(&self, is_classifier: bool) -> StepReport {
        let counts = &self.counts;
        StepReport {
            samples: counts.samples,
            correct: is_classifier.then_some(counts.correct),
            loss: counts.mean_loss(),
            skipped: self.skipped,
            runs: self.runs,
            writers: counts.writers,
            recent_checkpoints: counts.recent_checkpoints,
            next_generation_sum: counts.next_generation_sum,
        }
    }
}
