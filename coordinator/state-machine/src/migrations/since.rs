//! The cluster version that each command requires. Old journals hold commands that were rejected
//! for coming too early.

use convoy_common::accounts::AccountChange;
use convoy_common::exit::ExitCause;
use convoy_common::job_kind::JobKind;

use crate::command::{Command, Formation, PlannedFormation, RunChange};
use crate::version::ClusterVersion;

impl Command {
    /// The command is rejected until this cluster version is committed. A command that sets a field
    /// added later needs that field's version, so the arms are ordered from the newest version to
    /// the oldest.
    #[must_use]
    #[expect(clippy::too_many_lines, reason = "one arm for each command")]
    pub fn since(&self) -> ClusterVersion {
        match self {
            // Always allowed, or the version could never be raised.
            Self::SetClusterVersion { .. } => ClusterVersion(0),

            // Version 9.
            Self::RecordCurves { .. } => ClusterVersion::RECORDED_CURVES,
            Self::RecordUpload { .. }
            | Self::ExcludeNode {
                has_changed_code: true,
                ..
            } => ClusterVersion::TYPED_FIELDS,
            Self::WorkerEnded { exit_report, .. }
                if exit_report.cause == Some(ExitCause::DiskUnusable) =>
            {
                ClusterVersion::DISK_EXITS
            }

            // Version 8.
            Self::SetLimits {
                limits: Some(limits),
                ..
            } if limits.limits_storage() => ClusterVersion::STORAGE_LIMITS,
            Self::SubmitJob { spec, .. } if spec.edition().is_some() => ClusterVersion::EDITIONS,
            Self::SubmitJob { spec, .. } if spec.has_batch_changes() => {
                ClusterVersion::BATCH_CHANGES
            }
            Self::SubmitJob { spec, .. } if spec.learns_timeouts() => {
                ClusterVersion::LEARNED_TIMEOUTS
            }
            Self::RecordHangs { .. } => ClusterVersion::HANG_COUNTS,
            Self::FailJob {
                diagnostic: Some(_),
                ..
            }
            | Self::ChangeRun {
                change:
                    RunChange::Fail {
                        diagnostic: Some(_),
                        ..
                    },
                ..
            } => ClusterVersion::FAILURE_DIAGNOSTICS,

            // Version 7.
            Self::ChangeRun { .. } => ClusterVersion::COMMAND_JOBS,
            Self::SubmitJob { spec, .. } if matches!(spec.kind(), JobKind::Command(_)) => {
                ClusterVersion::COMMAND_JOBS
            }
            Self::WorkerEnded { exit_report, .. } if exit_report.rank_failure.is_some() => {
                ClusterVersion::COMMAND_JOBS
            }
            Self::SetLimits { .. } => ClusterVersion::LIMITS,
            Self::SubmitJob { request, .. } if request.time_limit_s.is_some() => {
                ClusterVersion::LIMITS
            }
            Self::RecordUsage { .. } => ClusterVersion::USAGE_HISTORY,
            Self::FilesCopied { .. } => ClusterVersion::FILE_COPIES,
            Self::RecordStall { .. } => ClusterVersion::STALL_EVENTS,
            Self::RecordNodeFault { .. } => ClusterVersion::NODE_FAULTS,
            Self::RestartWorker { .. } => ClusterVersion::WORKER_RESTARTS,
            Self::AcceptCode { .. } => ClusterVersion::SCRIPT_FINGERPRINTS,
            Self::FormGeneration(Formation {
                numerics: Some(numerics),
                ..
            })
            | Self::PlanGeneration(PlannedFormation {
                numerics: Some(numerics),
                ..
            })
            | Self::ExcludeNode {
                numerics: Some(numerics),
                ..
            }
            | Self::MoveJob { numerics, .. }
                if numerics.script.is_some() =>
            {
                ClusterVersion::SCRIPT_FINGERPRINTS
            }

            // Version 6.
            Self::CopyLost(_) => ClusterVersion::COPY_VERIFICATION,
            Self::ForgetNode(_) => ClusterVersion::GUARDED_NODE_REMOVAL,
            Self::RequeueJob(_) => ClusterVersion::QUEUE_AFTER_BAD_START,
            Self::WorkerSlow(_) => ClusterVersion::STRAGGLERS,
            Self::AdvanceWebhook { .. } => ClusterVersion::WEBHOOKS,
            Self::RecordLongWait { .. } | Self::EndLongWait { .. } => ClusterVersion::LONG_WAITS,
            Self::RecordNotFinite { .. } => ClusterVersion::NOT_FINITE_STEPS,
            Self::WorkerEnded { exit_report, .. }
                if exit_report.cause == Some(ExitCause::OverLimit) =>
            {
                ClusterVersion::WORKER_LIMITS
            }
            Self::SubmitJob { spec, .. } if spec.spares() > 0 => ClusterVersion::SPARES,
            Self::SubmitJob { spec, .. } if spec.has_bucket() => ClusterVersion::BUCKETS,
            Self::ChangeAccounts(
                AccountChange::BeginRotation { .. } | AccountChange::CompleteRotationStep(_),
            ) => ClusterVersion::AUTHORITY_ROTATION,

            // Version 5.
            Self::AdoptCheckpoint(_) => ClusterVersion::BACKUP_RECOVERY,
            Self::PinInputs { .. } => ClusterVersion::PINNED_INPUTS,
            Self::ChangeJob { .. } | Self::ResizeJob { .. } | Self::SetQuota { .. } => {
                ClusterVersion::SCHEDULING
            }
            Self::ChangeAccounts(_) => ClusterVersion::ACCOUNTS,
            Self::RemoveJob { .. } => ClusterVersion::JOB_REMOVAL,
            Self::SubmitJob { spec, .. } if !spec.uploads().is_empty() => {
                ClusterVersion::PINNED_INPUTS
            }
            Self::SubmitJob { spec, .. } if spec.inherited_epochs().is_some() => {
                ClusterVersion::FORKS
            }
            Self::SubmitJob { spec, .. } if spec.slots_per_worker() > 1 => ClusterVersion::STAGES,
            Self::SubmitJob { spec, .. } if spec.needs_same_hardware() => {
                ClusterVersion::HARDWARE_MOVES
            }
            Self::SubmitJob { request, .. } if !request.is_default() => ClusterVersion::SCHEDULING,
            Self::RegisterNode { offer, .. } if offer.has_certificate => ClusterVersion::ACCOUNTS,
            Self::RecordEvaluation { evaluation, .. }
                if evaluation.ranking.is_some() || evaluation.skipped_samples.is_some() =>
            {
                ClusterVersion::RANKED_EVALUATIONS
            }
            Self::CopyKept {
                is_shared: true, ..
            } => ClusterVersion::SHARED_COPIES,
            Self::MoveJob { .. }
            | Self::ResumeJob { may_move: true, .. }
            | Self::ExcludeNode {
                numerics: Some(_), ..
            } => ClusterVersion::HARDWARE_MOVES,
            Self::FormGeneration(Formation {
                numerics: Some(numerics),
                ..
            })
            | Self::PlanGeneration(PlannedFormation {
                numerics: Some(numerics),
                ..
            }) if numerics.on_gpu.is_some() => ClusterVersion::GPU_NUMERICS,
            Self::WorkerEnded { exit_report, .. } if exit_report.cause.is_some() => {
                ClusterVersion::EXIT_CAUSES
            }

            // Version 4.
            Self::PauseJob { .. } | Self::ResumeJob { .. } => ClusterVersion::PAUSES,
            Self::CopyKept { .. } | Self::CopyDeleted { .. } => ClusterVersion::CHECKPOINT_COPIES,
            Self::RecordClasses { .. } => ClusterVersion::CLASS_RESULTS,
            Self::RemoveNode { .. } => ClusterVersion::NODE_REMOVAL,
            Self::RecordEvaluation { evaluation, .. }
                if evaluation.validation.is_some()
                    || evaluation.without_accuracy
                    || evaluation.score.is_some()
                    || !evaluation.metrics.is_empty() =>
            {
                ClusterVersion::CUSTOM_METRICS
            }

            // Version 3.
            Self::LeaderElected { .. } => ClusterVersion::EVENTS,

            // Version 2.
            Self::EvictWorker { .. }
            | Self::ReplaceWorkers { .. }
            | Self::RestoreFrom { .. }
            | Self::AttemptFailed { .. }
            | Self::FormGeneration(Formation {
                current: Some(_), ..
            }) => ClusterVersion::ELASTIC_JOBS,
            Self::ExcludeNode { .. }
            | Self::FormGeneration(Formation {
                numerics: Some(_), ..
            }) => ClusterVersion::NUMERICS_CLASSES,
            Self::RecordVerified { .. } => ClusterVersion::VERIFIED_STEPS,
            Self::PlanGeneration(_) | Self::GenerationStarted { start: Some(_), .. } => {
                ClusterVersion::PLANNED_GENERATIONS
            }
            Self::AgentLeaves { .. } | Self::DrainNode { .. } => ClusterVersion::DRAINS,
            Self::ReleaseCheckpoint { .. } | Self::CheckpointDeleted { .. } => {
                ClusterVersion::CHECKPOINT_RETENTION
            }
            Self::CommitCopies { .. } => ClusterVersion::LOCAL_CHECKPOINTS,

            // Version 1.
            Self::SubmitJob { .. }
            | Self::CancelJob { .. }
            | Self::AnnotateJob { .. }
            | Self::RegisterNode { .. }
            | Self::NodeLost { .. }
            | Self::PlaceWorkers { .. }
            | Self::WorkerStarted { .. }
            | Self::WorkerEnded { .. }
            | Self::FormGeneration(_)
            | Self::GenerationStarted { start: None, .. }
            | Self::RecordProgress { .. }
            | Self::RecordEvaluation { .. }
            | Self::CommitCheckpoint { .. }
            | Self::ManifestWritten { .. }
            | Self::FinishJob { .. }
            | Self::FailJob { .. }
            | Self::SetCoordinator { .. }
            | Self::RemoveCoordinator { .. } => ClusterVersion::FIRST,
        }
    }
}
