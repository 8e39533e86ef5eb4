//! Which refusals only say that a command came too late.

use super::Refusal;

impl Refusal {
    /// Whether what was refused comes from the past: nothing is wrong, it is only too late.
    #[must_use]
    pub fn is_stale(&self) -> bool {
        if let Self::WrongAttempt { given, formed, .. } = self {
            return given < formed;
        }
        if let Self::CheckpointOutside { step, end, .. } = self {
            // The job went on from a step before it.
            return end.is_some_and(|end| *step > end);
        }
        matches!(
            self,
            Self::JobOver { .. }
                | Self::StaleSequence { .. }
                | Self::StaleIncarnation { .. }
                | Self::WorkerHasEnded { .. }
                | Self::StaleGeneration { .. }
                | Self::StaleAttempt { .. }
                | Self::EvaluationTooLate { .. }
                // Of a point that the job went back behind.
                | Self::CheckpointOutside { .. }
                // Not kept any longer, or of steps that the job went back behind.
                | Self::UnknownCheckpoint { .. }
                | Self::AgentReplaced { .. }
        )
    }
}
