//! Which job or node a command is about.

use convoy_common::accounts::AccountChange;
use convoy_common::ids::{JobId, NodeId};

use super::{AgentRef, Command, NodeRemoval};

impl Command {
    /// The node whose state the command changes.
    #[must_use]
    pub fn node(&self) -> Option<&NodeId> {
        let (Self::RegisterNode {
            agent: AgentRef { node, .. },
            ..
        }
        | Self::NodeLost {
            agent: AgentRef { node, .. },
            ..
        }
        | Self::AgentLeaves {
            agent: AgentRef { node, .. },
            ..
        }
        | Self::DrainNode { node, .. }
        | Self::ChangeAccounts(AccountChange::RevokeNode { node })
        | Self::RemoveNode { node }
        | Self::ForgetNode(NodeRemoval { node, .. })) = self
        else {
            return None;
        };
        Some(node)
    }

    /// `None` for a submission, whose job has no id yet, and for cluster-wide commands.
    #[must_use]
    #[expect(clippy::too_many_lines, reason = "one arm for each command")]
    pub fn job(&self) -> Option<&JobId> {
        match self {
            Self::SubmitJob { .. }
            | Self::RegisterNode { .. }
            | Self::NodeLost { .. }
            | Self::AgentLeaves { .. }
            | Self::DrainNode { .. }
            | Self::RemoveNode { .. }
            | Self::ForgetNode(_)
            | Self::ChangeAccounts(_)
            | Self::SetQuota { .. }
            | Self::SetLimits { .. }
            | Self::RecordUsage { .. }
            | Self::SetClusterVersion { .. }
            | Self::SetCoordinator { .. }
            | Self::RemoveCoordinator { .. }
            | Self::AdvanceWebhook { .. }
            | Self::RecordNodeFault { .. }
            | Self::LeaderElected { .. } => None,
            Self::CancelJob { job, .. }
            | Self::ChangeJob { job, .. }
            | Self::ResizeJob { job, .. }
            | Self::ChangeRun { job, .. }
            | Self::PauseJob { job, .. }
            | Self::ResumeJob { job, .. }
            | Self::RemoveJob { job, .. }
            | Self::CopyKept { job, .. }
            | Self::CopyDeleted { job, .. }
            | Self::FilesCopied { job, .. }
            | Self::AnnotateJob { job, .. }
            | Self::PinInputs { job, .. }
            | Self::PlaceWorkers { job, .. }
            | Self::ReplaceWorkers { job, .. }
            | Self::RestoreFrom { job, .. }
            | Self::MoveJob { job, .. }
            | Self::AcceptCode { job, .. }
            | Self::ReleaseCheckpoint { job, .. }
            | Self::AttemptFailed { job, .. }
            | Self::RecordLongWait { job, .. }
            | Self::EndLongWait { job }
            | Self::RecordStall { job, .. }
            | Self::RecordCurves { job, .. }
            | Self::RecordUpload { job, .. }
            | Self::RecordHangs { job, .. }
            | Self::FinishJob { job, .. }
            | Self::FailJob { job, .. } => Some(job),
            Self::EvictWorker { worker, .. }
            | Self::ExcludeNode { worker, .. }
            | Self::RestartWorker { worker, .. }
            | Self::CheckpointDeleted { worker, .. }
            | Self::WorkerStarted { worker, .. }
            | Self::WorkerEnded { worker, .. }
            | Self::CommitCopies { worker, .. }
            | Self::CommitCheckpoint { worker, .. } => Some(&worker.job),
            Self::GenerationStarted { by: fence, .. }
            | Self::RecordProgress { by: fence, .. }
            | Self::RecordVerified { by: fence, .. }
            | Self::RecordEvaluation { by: fence, .. }
            | Self::RecordClasses { by: fence, .. }
            | Self::ManifestWritten { by: fence, .. } => Some(&fence.worker.job),
            Self::CopyLost(loss) => Some(&loss.job),
            Self::RequeueJob(requeue) => Some(&requeue.job),
            Self::WorkerSlow(slow) => Some(&slow.worker.job),
            Self::RecordNotFinite { worker, .. } => Some(&worker.job),
            Self::FormGeneration(formation) => Some(&formation.job),
            Self::AdoptCheckpoint(found) => Some(&found.job),
            Self::PlanGeneration(formation) => Some(&formation.job),
        }
    }
}
