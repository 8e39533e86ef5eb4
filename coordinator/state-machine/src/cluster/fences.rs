//! Fencing checks that reject stale reports. A worker's report carries a *fence*: its incarnation
//! (which process it is), its generation (the set of workers that it trains with), and the attempt
//! that formed that generation. An agent's report carries only its incarnation.

use convoy_common::ids::{Attempt, StepIndex, WorkerRef};

use super::Cluster;
use crate::command::{AgentRef, Fence};
use crate::job::{AssignedWorker, Job};
use crate::records::GenerationRecord;
use crate::rejection::Rejection;

impl Cluster {
    /// Checks that the reporter is the current incarnation of a member of the generation, and that
    /// the attempt matches.
    pub(super) fn check_fence(
        &self,
        fence: &Fence,
    ) -> Result<(&Job, &GenerationRecord), Rejection> {
        let (job, generation) = self.check_fence_of_any_worker(fence)?;
        if !generation.members.has(&fence.worker) {
            return Err(fence.not_a_member());
        }
        Ok((job, generation))
    }

    /// Like [`Cluster::check_fence`], but the worker need not be a member of the generation.
    pub(super) fn check_fence_of_any_worker(
        &self,
        fence: &Fence,
    ) -> Result<(&Job, &GenerationRecord), Rejection> {
        let job = self.check_reporter(&fence.worker)?;
        let generation = job.generation(fence.generation);
        let generation = generation.ok_or_else(|| job.stale_generation(fence.generation))?;
        fence.check_attempt(generation.attempt)?;
        Ok((job, generation))
    }

    /// Checks that the worker is the current incarnation and was not evicted. Returns its job.
    pub(super) fn check_reporter(&self, worker: &WorkerRef) -> Result<&Job, Rejection> {
        let job = self.training_job(&worker.job)?;
        let (_, assigned) = self.current_worker(worker)?;
        if assigned.is_evicted
            && let Some(description) = assigned.exit_reason()
        {
            return Err(Rejection::WorkerHasEnded {
                worker: worker.clone(),
                description: description.to_owned(),
            });
        }
        Ok(job)
    }

    /// Like [`Cluster::check_fence`], and also requires that the generation was not rolled back and
    /// did not end before `step`. A generation may report results after its successor has started,
    /// even for steps that it inherited from its predecessors.
    pub(super) fn check_fence_in_history(
        &self,
        fence: &Fence,
        step: StepIndex,
    ) -> Result<&Job, Rejection> {
        let (job, generation) = self.check_fence(fence)?;
        if !generation.started {
            return Err(job.not_started(generation.number));
        }
        let contribution = job.contribution(generation.number);
        if !contribution.is_some_and(|part| part.reaches(step)) {
            return Err(job.stale_generation(generation.number));
        }
        Ok(job)
    }

    /// Like [`Cluster::check_fence`], and requires the newest generation that has reported work.
    pub(super) fn check_fence_is_newest(&self, fence: &Fence) -> Result<&Job, Rejection> {
        let (job, generation) = self.check_fence(fence)?;
        let given = generation.number;
        match job.newest_started() {
            Some(newest) if newest.number == given => Ok(job),
            Some(newest) if newest.number > given => Err(Rejection::StaleGeneration {
                job: job.id.clone(),
                given,
                current: newest.number,
            }),
            Some(_) | None => Err(job.not_started(given)),
        }
    }

    /// Checks that `agent` is the current agent of the node on which `worker` is placed.
    pub(super) fn check_agent_runs_worker(
        &self,
        agent: &AgentRef,
        worker: &WorkerRef,
    ) -> Result<&AssignedWorker, Rejection> {
        self.current_agent(agent)?;
        let (_, assigned) = self.current_worker(worker)?;
        if assigned.node != agent.node {
            return Err(Rejection::OnAnotherNode {
                worker: worker.clone(),
                given: agent.node.clone(),
                current: assigned.node.clone(),
            });
        }
        Ok(assigned)
    }
}

impl Fence {
    /// Checks that the fence names `formed`, the attempt that formed its generation.
    pub(super) fn check_attempt(&self, formed: Attempt) -> Result<(), Rejection> {
        if formed == self.attempt {
            return Ok(());
        }
        Err(Rejection::WrongAttempt {
            job: self.worker.job.clone(),
            generation: self.generation,
            given: self.attempt,
            formed,
        })
    }

    pub(super) fn not_a_member(&self) -> Rejection {
        let (worker, generation) = (self.worker.clone(), self.generation);
        Rejection::NotAMember { worker, generation }
    }
}
