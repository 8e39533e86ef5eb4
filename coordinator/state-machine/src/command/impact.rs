//! Classifies commands by what the leader must recompute after applying them.

use convoy_common::accounts::AccountChange;

use super::Command;

/// What a command can affect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandImpact {
    /// The command affects at most the status that users see.
    Views,
    /// The command can also affect the scheduler's plan, the leader's decisions about jobs, and the
    /// pending actions for workers.
    Decisions,
}

impl Command {
    #[must_use]
    #[expect(clippy::too_many_lines, reason = "one arm for each command")]
    pub fn impact(&self) -> CommandImpact {
        match self {
            // Unlike the other account changes below, this one changes the state of a node.
            Self::ChangeAccounts(AccountChange::RevokeNode { .. }) => CommandImpact::Decisions,
            Self::AnnotateJob { .. }
            | Self::RemoveJob { .. }
            | Self::RecordProgress { .. }
            | Self::RecordCurves { .. }
            | Self::RecordUpload { .. }
            | Self::RecordVerified { .. }
            | Self::RecordClasses { .. }
            | Self::AdvanceWebhook { .. }
            | Self::RecordLongWait { .. }
            | Self::EndLongWait { .. }
            | Self::RecordStall { .. }
            | Self::RecordHangs { .. }
            | Self::RecordUsage { .. }
            | Self::RecordNodeFault { .. }
            | Self::RecordNotFinite { .. }
            | Self::ChangeAccounts(_)
            | Self::SetClusterVersion { .. }
            | Self::SetCoordinator { .. }
            | Self::RemoveCoordinator { .. }
            | Self::LeaderElected { .. } => CommandImpact::Views,
            Self::WorkerStarted { .. }
            | Self::PinInputs { .. }
            | Self::FormGeneration(_)
            | Self::PlanGeneration(_)
            | Self::GenerationStarted { .. }
            | Self::RecordEvaluation { .. }
            | Self::CommitCheckpoint { .. }
            | Self::CommitCopies { .. }
            | Self::CopyKept { .. }
            | Self::CopyDeleted { .. }
            | Self::FilesCopied { .. }
            | Self::ManifestWritten { .. }
            | Self::EvictWorker { .. }
            | Self::ExcludeNode { .. }
            | Self::AttemptFailed { .. }
            | Self::RestoreFrom { .. }
            | Self::AdoptCheckpoint(_)
            | Self::ReleaseCheckpoint { .. }
            | Self::CheckpointDeleted { .. }
            | Self::SubmitJob { .. }
            | Self::CancelJob { .. }
            | Self::ChangeJob { .. }
            | Self::ResizeJob { .. }
            | Self::SetQuota { .. }
            | Self::SetLimits { .. }
            | Self::ChangeRun { .. }
            | Self::PauseJob { .. }
            | Self::ResumeJob { .. }
            | Self::MoveJob { .. }
            | Self::AcceptCode { .. }
            | Self::RestartWorker { .. }
            | Self::RegisterNode { .. }
            | Self::NodeLost { .. }
            | Self::AgentLeaves { .. }
            | Self::DrainNode { .. }
            | Self::RemoveNode { .. }
            | Self::ForgetNode(_)
            | Self::CopyLost(_)
            | Self::RequeueJob(_)
            | Self::WorkerSlow(_)
            | Self::PlaceWorkers { .. }
            | Self::ReplaceWorkers { .. }
            | Self::WorkerEnded { .. }
            | Self::FinishJob { .. }
            | Self::FailJob { .. } => CommandImpact::Decisions,
        }
    }
}
