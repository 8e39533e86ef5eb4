//! Checkpoints that are not kept any longer.

use convoy_common::ids::{Generation, JobId, NodeId, StepIndex, WorkerRef};

use super::Cluster;
use crate::command::{AgentRef, Answer, Outcome};
use crate::job::Job;
use crate::limits::MAX_CHECKPOINTS;
use crate::records::Checkpoint;
use crate::refusal::Refusal;
use crate::retention::best_step;

impl Cluster {
    pub(super) fn release_checkpoint(&mut self, id: &JobId, step: StepIndex) -> Answer {
        let job = self.training_job(id)?;
        let place = job
            .checkpoints
            .iter()
            .position(|known| known.key.step == step);
        let Some(place) = place else {
            let newest = job.checkpoints.last().map(|newest| newest.key.step);
            return Err(Refusal::UnknownCheckpoint {
                generation: job.current_generation(),
                step,
                newest,
            });
        };
        if place + 1 == job.checkpoints.len() {
            let job = id.clone();
            return Err(Refusal::NewestCheckpoint { job, step });
        }
        let job = self.changed_job(id)?;
        let released = job.checkpoints.remove(place);
        let best = best_step(&job.checkpoints, &job.evaluations);
        let lost = job.abandon_lost(|lost| lost == step || (lost < step && Some(lost) != best));
        release(job, lost.into_iter().chain([released]));
        Ok(Outcome::Done)
    }

    pub(super) fn checkpoint_deleted(
        &mut self,
        worker: &WorkerRef,
        generation: Generation,
        step: StepIndex,
    ) -> Answer {
        self.speaking(worker)?;
        let (_, deleter) = self.current_worker(worker)?;
        let node = deleter.node.clone();
        self.deleted_on(&worker.job, &node, (generation, step))
    }

    /// An agent deleted what no worker of the job could.
    pub(super) fn copy_deleted(
        &mut self,
        agent: &AgentRef,
        id: &JobId,
        which: (Generation, StepIndex),
    ) -> Answer {
        self.current_agent(agent)?;
        self.deleted_on(id, &agent.node, which)
    }

    fn deleted_on(
        &mut self,
        id: &JobId,
        node: &NodeId,
        (generation, step): (Generation, StepIndex),
    ) -> Answer {
        let is_it = |known: &Checkpoint| {
            let has_own = known.holders.iter().any(|holder| holder.node == *node);
            (known.key.generation, known.key.step) == (generation, step)
                && (known.holders.is_empty() || has_own)
        };
        if !self.known_job(id)?.released.iter().any(is_it) {
            return Ok(Outcome::Unchanged);
        }
        let released = &mut self.changed_job(id)?.released;
        released.retain_mut(|known| {
            let is_it = is_it(known);
            known
                .holders
                .retain(|holder| !is_it || holder.node != *node);
            !is_it || !known.holders.is_empty()
        });
        Ok(Outcome::Done)
    }
}

/// Their files are deleted by whoever looks after them.
pub(super) fn release(job: &mut Job, checkpoints: impl IntoIterator<Item = Checkpoint>) {
    job.released.extend(checkpoints);
    let forgotten = job.released.len().saturating_sub(MAX_CHECKPOINTS);
    job.released.drain(..forgotten);
}

/// What was recorded beyond the point from which a job goes on is no part of its history. The files of such checkpoints go.
pub(super) fn forget_abandoned(job: &mut Job, start: StepIndex) {
    job.forget_epochs_after(start);
    job.evaluations
        .retain(|evaluation| evaluation.step <= start);
    let is_void = |checkpoint: &mut Checkpoint| checkpoint.key.step > start;
    let void: Vec<Checkpoint> = job.checkpoints.extract_if(.., is_void).collect();
    let lost = job.abandon_lost(|step| step > start);
    release(job, lost.into_iter().chain(void));
    job.verified = job.verified.min(Some(start));
}
