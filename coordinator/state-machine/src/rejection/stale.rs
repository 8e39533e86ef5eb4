//! Distinguishes harmless rejections of late commands from real errors.

use super::Rejection;

impl Rejection {
    /// Whether the command was rejected only because it arrived too late.
    #[must_use]
    pub fn is_stale(&self) -> bool {
        if let Self::WrongAttempt { given, formed, .. } = self {
            // A report from an earlier attempt is late. One from a later attempt is an error.
            return given < formed;
        }
        if let Self::CheckpointOutside { step, end, .. } = self {
            // The report is stale if the job has meanwhile continued from a step before the
            // checkpoint's.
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
                // The checkpoint has meanwhile expired, or was discarded by a rollback.
                | Self::UnknownCheckpoint { .. }
                | Self::AgentReplaced { .. }
        )
    }
}
