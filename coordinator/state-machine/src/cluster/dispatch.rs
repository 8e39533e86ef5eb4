//! Dispatches each command to the method that applies it.

use super::Cluster;
use crate::command::{Command, CommandResult, Outcome};
use crate::migrations;

impl Cluster {
    #[expect(clippy::too_many_lines, reason = "one arm for each command")]
    pub(super) fn dispatch(&mut self, mut command: Command) -> CommandResult {
        migrations::commands::migrate(&mut command, self.version)?;
        match command {
            Command::SubmitJob {
                spec,
                workers,
                request,
            } => self.submit_job(spec, workers, request),
            Command::ChangeJob {
                job,
                workers,
                priority,
            } => self.change_job(&job, workers, priority),
            Command::ResizeJob { job, resize } => self.resize_job(&job, resize),
            Command::SetQuota { user, slots } => self.set_quota(user, slots),
            Command::SetLimits { user, limits } => self.set_limits(user, limits),
            Command::RecordUsage { gpus } => Ok(self.record_usage(gpus)),
            Command::ChangeRun { job, run, change } => self.change_run(&job, run, change),
            Command::CancelJob { job, reason } => self.cancel_job(&job, reason),
            Command::PauseJob { job, reason } => self.pause_job(&job, reason),
            Command::ResumeJob {
                job,
                from_start,
                may_move,
            } => self.resume_job(&job, from_start, may_move),
            Command::RemoveJob { job, models } => self.remove_job(&job, models),
            Command::AnnotateJob { job, key, value } => self.annotate_job(&job, key, value),
            Command::RecordUpload { job, note } => self.record_upload(&job, note),
            Command::RecordCurves { job, curves } => self.record_curves(&job, curves),
            Command::RecordHangs { job, hangs } => self.record_hangs(&job, hangs),
            Command::PinInputs { job, pins } => self.pin_inputs(&job, pins),
            Command::FilesCopied { job, copy } => self.on_files_copied(&job, copy),
            Command::RegisterNode { agent, offer } => self.register_node(agent, offer),
            Command::NodeLost { agent, reason } => self.on_node_lost(&agent, reason),
            Command::AgentLeaves { agent, reason } => self.on_agent_leaving(&agent, reason),
            Command::RecordNodeFault { agent, fault } => self.record_node_fault(&agent, fault),
            Command::RestartWorker { worker, reason } => self.restart_worker(&worker, reason),
            Command::DrainNode { node, reason } => self.drain_node(node, reason),
            Command::RemoveNode { node } => self.remove_node(node),
            Command::ForgetNode(removal) => self.forget_node(removal),
            Command::RequeueJob(requeue) => self.requeue_job(requeue),
            Command::WorkerSlow(slow) => self.on_worker_slow(&slow),
            Command::CopyLost(loss) => self.on_copy_lost(&loss),
            Command::PlaceWorkers { job, slots } => self.place_workers(&job, &slots),
            Command::WorkerStarted {
                agent,
                worker,
                pid,
                log_path,
            } => self.on_worker_started(&agent, &worker, pid, log_path),
            Command::WorkerEnded {
                agent,
                worker,
                exit_report,
            } => self.on_worker_exited(&agent, &worker, exit_report),
            Command::FormGeneration(formation) => self.form_generation(formation),
            Command::PlanGeneration(formation) => self.plan_generation(formation),
            Command::GenerationStarted { by: fence, start } => {
                self.on_generation_started(&fence, start)
            }
            Command::RecordProgress {
                by: fence,
                progress,
            } => self.record_progress(&fence, progress),
            Command::RecordEvaluation {
                by: fence,
                evaluation,
            } => self.record_evaluation(&fence, evaluation),
            Command::RecordClasses { by: fence, results } => self.record_classes(&fence, results),
            Command::RecordNotFinite { worker, step } => self.record_not_finite(&worker, *step),
            Command::CommitCheckpoint {
                worker,
                key,
                slices,
            } => self.commit_checkpoint(worker, key, slices),
            Command::CommitCopies {
                worker,
                key,
                copies,
            } => self.commit_copies(worker, key, copies),
            Command::CopyKept {
                agent,
                job,
                generation,
                step,
                folder,
                is_shared,
            } => self.on_copy_stored(agent, &job, (generation, step), folder, is_shared),
            Command::CopyDeleted {
                agent,
                job,
                generation,
                step,
            } => self.on_copy_deleted(&agent, &job, (generation, step)),
            Command::ManifestWritten { by: fence, step } => self.on_manifest_written(&fence, step),
            Command::FinishJob {
                job,
                generation,
                evaluation,
                checkpoint,
            } => self.finish_job(&job, generation, evaluation, checkpoint),
            Command::EvictWorker { worker, reason } => self.evict_worker(&worker, reason),
            Command::ExcludeNode {
                worker,
                reason,
                numerics,
                has_changed_code,
            } => self.exclude_node(&worker, reason, numerics, has_changed_code),
            Command::MoveJob {
                job,
                current,
                numerics,
            } => self.move_job(&job, current, numerics),
            Command::AcceptCode {
                job,
                current,
                numerics,
            } => self.accept_code(&job, current, numerics),
            Command::AttemptFailed {
                job,
                attempt,
                suspected,
            } => self.on_attempt_failed(&job, attempt, &suspected),
            Command::RecordVerified { by: fence, step } => self.record_verified(&fence, step),
            Command::ReplaceWorkers { job, placements } => self.replace_workers(&job, &placements),
            Command::RestoreFrom {
                job,
                current,
                attempt,
                checkpoint,
                reason,
            } => self.restore_from(&job, current, attempt, checkpoint, reason),
            Command::ReleaseCheckpoint { job, step } => self.release_checkpoint(&job, step),
            Command::CheckpointDeleted {
                worker,
                generation,
                step,
            } => self.on_checkpoint_deleted(&worker, generation, step),
            Command::AdoptCheckpoint(adopted) => self.adopt_checkpoint(*adopted),
            Command::FailJob {
                job,
                reason,
                diagnostic,
            } => self.fail_job(&job, reason, diagnostic),
            Command::ChangeAccounts(change) => self.change_accounts(change),
            Command::SetClusterVersion { version } => self.set_version(version),
            Command::SetCoordinator {
                replica,
                description,
            } => self.set_coordinator(replica, description),
            Command::RemoveCoordinator { replica } => Ok(self.remove_coordinator(replica)),
            Command::AdvanceWebhook { name, event } => Ok(self.advance_webhook(name, event)),
            Command::RecordLongWait { job, waited_ms, .. } => self.record_long_wait(job, waited_ms),
            Command::EndLongWait { job } => Ok(self.end_long_wait(&job)),
            // Changes no state. It is only checked here, and then recorded as an event.
            Command::RecordStall { job, .. } => self.open_job(&job).map(|_| Outcome::Done),
            // Only recorded as an event: Raft decides the leader.
            Command::LeaderElected { .. } => Ok(Outcome::Done),
        }
    }
}
