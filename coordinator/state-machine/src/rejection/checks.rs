//! The rejections that several commands have in common.

use convoy_common::ids::{Generation, StepIndex, WorkerId};

use super::Rejection;
use crate::job::{AssignedWorker, Job, PhaseName};

impl Job {
    pub(crate) fn require_worker(&self, id: WorkerId) -> Result<&AssignedWorker, Rejection> {
        self.workers
            .get(&id)
            .ok_or_else(|| Rejection::UnknownWorker {
                job: self.id.clone(),
                worker: id,
                workers: self.workers.len(),
            })
    }

    pub(crate) fn stale_generation(&self, given: Generation) -> Rejection {
        Rejection::StaleGeneration {
            job: self.id.clone(),
            given,
            current: self.current_generation(),
        }
    }

    pub(crate) fn not_started(&self, generation: Generation) -> Rejection {
        let job = self.id.clone();
        Rejection::NotStarted { job, generation }
    }

    pub(crate) fn wrong_phase(&self, wanted: PhaseName) -> Rejection {
        let (job, phase) = (self.id.clone(), self.phase.name());
        Rejection::WrongPhase { job, phase, wanted }
    }

    pub(crate) fn already_over(&self) -> Rejection {
        let (job, phase) = (self.id.clone(), self.phase.name());
        Rejection::JobOver { job, phase }
    }

    pub(crate) fn stale_resize(&self) -> Rejection {
        let (job, size) = (self.id.clone(), self.size());
        Rejection::StaleResize { job, size }
    }

    pub(crate) fn unknown_checkpoint(&self, generation: Generation, step: StepIndex) -> Rejection {
        Rejection::UnknownCheckpoint {
            generation,
            step,
            newest: self.checkpoints.last().map(|newest| newest.key.step),
        }
    }
}
