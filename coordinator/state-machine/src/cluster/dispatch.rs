//! Which method carries out which command.

use super::Cluster;
use crate::command::{Answer, Command, Outcome};

impl Cluster {
    #[expect(clippy::too_many_lines, reason = "one arm for each command")]
    pub(super) fn run(&mut self, command: Command) -> Answer {
        self.check_version(&command)?;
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
            Command::CancelJob { job, reason } => self.cancel_job(&job, reason),
            Command::PauseJob { job, reason } => self.pause_job(&job, reason),
            Command::ResumeJob {
                job,
                anew,
                may_move,
            } => self.resume_job(&job, anew, may_move),
            Command::RemoveJob { job, models } => self.remove_job(&job, models),
            Command::AnnotateJob { job, key, value } => self.annotate_job(&job, key, value),
            Command::PinInputs { job, pins } => self.pin_inputs(&job, pins),
            Command::RegisterNode { agent, offer } => self.register_node(agent, offer),
            Command::NodeLost { agent, reason } => self.node_lost(&agent, reason),
            Command::AgentLeaves { agent, reason } => self.agent_leaves(&agent, reason),
            Command::DrainNode { node, reason } => self.drain_node(node, reason),
            Command::RemoveNode { node } => self.remove_node(node),
            Command::ForgetNode(removal) => self.forget_node(removal),
            Command::RequeueJob(requeue) => self.requeue_job(requeue),
            Command::WorkerSlow(slow) => self.current_worker(&slow.worker).map(|_| Outcome::Done),
            Command::CopyLost(loss) => self.copy_lost(&loss),
            Command::PlaceWorkers { job, slots } => self.place_workers(&job, &slots),
            Command::WorkerStarted {
                agent,
                worker,
                pid,
                log_path,
            } => self.worker_started(&agent, &worker, pid, log_path),
            Command::WorkerEnded {
                agent,
                worker,
                obituary,
            } => self.worker_ended(&agent, &worker, obituary),
            Command::FormGeneration(formation) => self.form_generation(formation),
            Command::PlanGeneration(formation) => self.plan_generation(formation),
            Command::GenerationStarted { by, start } => self.generation_started(&by, start),
            Command::RecordProgress { by, progress } => self.record_progress(&by, progress),
            Command::RecordEvaluation { by, evaluation } => self.record_evaluation(&by, evaluation),
            Command::RecordClasses { by, results } => self.record_classes(&by, results),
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
            } => self.copy_kept(agent, &job, (generation, step), folder, is_shared),
            Command::CopyDeleted {
                agent,
                job,
                generation,
                step,
            } => self.copy_deleted(&agent, &job, (generation, step)),
            Command::ManifestWritten { by, step } => self.manifest_written(&by, step),
            Command::FinishJob {
                job,
                generation,
                evaluation,
                checkpoint,
            } => self.finish_job(&job, generation, evaluation, checkpoint),
            Command::EvictWorker { worker, reason } => self.evict_worker(&worker, reason),
            Command::BarNode {
                worker,
                reason,
                numerics,
            } => self.bar_node(&worker, reason, numerics),
            Command::MoveJob {
                job,
                current,
                numerics,
            } => self.move_job(&job, current, numerics),
            Command::AttemptFailed {
                job,
                attempt,
                accused,
            } => self.attempt_failed(&job, attempt, &accused),
            Command::RecordVerified { by, step } => self.record_verified(&by, step),
            Command::ReplaceWorkers { job, places } => self.replace_workers(&job, &places),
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
            } => self.checkpoint_deleted(&worker, generation, step),
            Command::AdoptCheckpoint(adopted) => self.adopt_checkpoint(*adopted),
            Command::FailJob { job, reason } => self.fail_job(&job, reason),
            Command::ChangeAccounts(change) => self.change_accounts(change),
            Command::SetClusterVersion { version } => self.set_version(version),
            Command::SetCoordinator {
                replica,
                description,
            } => self.set_coordinator(replica, description),
            Command::RemoveCoordinator { replica } => Ok(self.remove_coordinator(replica)),
            // Only to be told: who leads is decided by consensus, not here.
            Command::LeaderElected { .. } => Ok(Outcome::Done),
        }
    }
}
