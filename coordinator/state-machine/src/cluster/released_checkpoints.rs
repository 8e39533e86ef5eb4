//! Releases checkpoints that the job's retention rule no longer keeps, and tracks them until their
//! files are deleted on every node.

use convoy_common::ids::{Generation, JobId, NodeId, StepIndex, WorkerRef};

use super::Cluster;
use crate::command::{AgentRef, CommandResult, Outcome};
use crate::job::Job;
use crate::limits::MAX_CHECKPOINTS;
use crate::records::Checkpoint;
use crate::rejection::Rejection;
use crate::retention::best_step;

impl Cluster {
    pub(super) fn release_checkpoint(&mut self, id: &JobId, step: StepIndex) -> CommandResult {
        let job = self.training_job(id)?;
        let index = job
            .checkpoints
            .iter()
            .position(|checkpoint| checkpoint.key.step == step);
        let Some(index) = index else {
            return Err(job.unknown_checkpoint(job.current_generation(), step));
        };
        if index + 1 == job.checkpoints.len() {
            let job = id.clone();
            return Err(Rejection::NewestCheckpoint { job, step });
        }
        let job = self.job_mut(id)?;
        let released = job.checkpoints.remove(index);
        let best = best_step(&job.checkpoints, &job.evaluations);
        // Also stop looking for lost copies of this checkpoint and of older ones, except the best.
        let lost = job.abandon_lost(|lost_step| {
            lost_step == step || (lost_step < step && Some(lost_step) != best)
        });
        release(job, lost.into_iter().chain([released]));
        Ok(Outcome::Done)
    }

    pub(super) fn on_checkpoint_deleted(
        &mut self,
        worker: &WorkerRef,
        generation: Generation,
        step: StepIndex,
    ) -> CommandResult {
        self.check_reporter(worker)?;
        let (_, deleter) = self.current_worker(worker)?;
        let node = deleter.node.clone();
        self.record_deletion(&worker.job, &node, (generation, step))
    }

    /// Records that an agent deleted a copy that no worker of the job could reach.
    pub(super) fn on_copy_deleted(
        &mut self,
        agent: &AgentRef,
        id: &JobId,
        checkpoint_id: (Generation, StepIndex),
    ) -> CommandResult {
        self.current_agent(agent)?;
        self.record_deletion(id, &agent.node, checkpoint_id)
    }

    fn record_deletion(
        &mut self,
        id: &JobId,
        node: &NodeId,
        checkpoint_id: (Generation, StepIndex),
    ) -> CommandResult {
        let is_target = |checkpoint: &Checkpoint| {
            checkpoint.id() == checkpoint_id && checkpoint.is_readable_on(node)
        };
        if !self.require_job(id)?.released.iter().any(is_target) {
            return Ok(Outcome::Unchanged);
        }
        let released = &mut self.job_mut(id)?.released;
        released.retain_mut(|checkpoint| {
            if !is_target(checkpoint) {
                return true;
            }
            // Keep tracking the checkpoint until its last copy is deleted.
            checkpoint.holders.retain(|holder| holder.node != *node);
            !checkpoint.holders.is_empty()
        });
        Ok(Outcome::Done)
    }
}

/// Queues checkpoints for deletion by the responsible worker or agent.
pub(super) fn release(job: &mut Job, checkpoints: impl IntoIterator<Item = Checkpoint>) {
    job.released.extend(checkpoints);
    // Beyond the limit the oldest records are dropped, although their files may remain.
    let excess = job.released.len().saturating_sub(MAX_CHECKPOINTS);
    job.released.drain(..excess);
}

/// Discards evaluations and releases checkpoints after step `start`, from which the job continues.
pub(super) fn discard_results_after(job: &mut Job, start: StepIndex) {
    job.rewind_compacted_epochs(start);
    job.evaluations
        .retain(|evaluation| evaluation.step <= start);
    let is_abandoned = |checkpoint: &mut Checkpoint| checkpoint.key.step > start;
    let abandoned: Vec<Checkpoint> = job.checkpoints.extract_if(.., is_abandoned).collect();
    let lost = job.abandon_lost(|step| step > start);
    release(job, lost.into_iter().chain(abandoned));
    // `None` (nothing verified) is the smallest value, so it stays.
    job.verified = job.verified.min(Some(start));
}
