//! How far the consequences of a command reach.

use convoy_common::accounts::AccountChange;

use super::Command;

/// What has to be looked at again after a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// What is shown of the job, at most: nothing is decided by it.
    Shown,
    /// Also the plan, decisions about jobs, and what is owed to their workers.
    Decided,
}

impl Command {
    /// What has to be looked at again after it.
    #[must_use]
    pub fn reach(&self) -> Reach {
        match self {
            Self::ChangeAccounts(AccountChange::RevokeNode { .. }) => Reach::Decided,
            Self::AnnotateJob { .. }
            | Self::RemoveJob { .. }
            | Self::RecordProgress { .. }
            | Self::RecordVerified { .. }
            | Self::RecordClasses { .. }
            | Self::WorkerSlow(_)
            | Self::ChangeAccounts(_)
            | Self::SetClusterVersion { .. }
            | Self::SetCoordinator { .. }
            | Self::RemoveCoordinator { .. }
            | Self::LeaderElected { .. } => Reach::Shown,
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
            | Self::ManifestWritten { .. }
            | Self::EvictWorker { .. }
            | Self::BarNode { .. }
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
            | Self::PauseJob { .. }
            | Self::ResumeJob { .. }
            | Self::MoveJob { .. }
            | Self::RegisterNode { .. }
            | Self::NodeLost { .. }
            | Self::AgentLeaves { .. }
            | Self::DrainNode { .. }
            | Self::RemoveNode { .. }
            | Self::ForgetNode(_)
            | Self::CopyLost(_)
            | Self::RequeueJob(_)
            | Self::PlaceWorkers { .. }
            | Self::ReplaceWorkers { .. }
            | Self::WorkerEnded { .. }
            | Self::FinishJob { .. }
            | Self::FailJob { .. } => Reach::Decided,
        }
    }
}
