//! Chooses the kind of work, and so the timeout, with which each task begins. See
//! [`convoy_common::hangs`].

use convoy_common::hangs::Work;
use convoy_common::ids::StepIndex;
use convoy_membership::{Agenda, WorkerTask};

use super::load::LoadedJob;

/// The first steps of a generation build ranks, start loaders and select kernels.
const WARM_UP_STEPS: u64 = 2;

pub(super) fn work_kind(
    task: WorkerTask,
    loaded: &LoadedJob,
    agenda: &Agenda,
    is_profiling: bool,
) -> Work {
    match task {
        WorkerTask::Step { .. } if is_profiling => Work::Profiling,
        WorkerTask::Step { .. } => step_work_kind(loaded, agenda),
        // A Trainer has validated inside the step, so this task says nothing about that.
        WorkerTask::Evaluate { .. } if loaded.spec.runs_trainer_loop() => Work::Other,
        WorkerTask::Evaluate { .. } => Work::Evaluation,
        WorkerTask::Save(_) | WorkerTask::Switch | WorkerTask::Done => Work::Other,
    }
}

fn step_work_kind(loaded: &LoadedJob, agenda: &Agenda) -> Work {
    let step = agenda.position().step;
    let timeline = loaded.timeline();
    // A Trainer runs its hooks for the end of an epoch in this step, which may differ in each
    // epoch. Its validation batches mark themselves as evaluation.
    let ends_epoch = timeline.completed_epoch(step.next()).is_some();
    if ends_epoch && loaded.spec.runs_trainer_loop() {
        return Work::Other;
    }
    let generation_start = agenda.training_position().generation_start;
    let is_warming_up = step.0 < generation_start.0 + WARM_UP_STEPS;
    let samples = &loaded.job.plan.samples;
    let previous = StepIndex(step.0.saturating_sub(1));
    let begins_pass = samples.pass_of(step) != samples.pass_of(previous);
    if is_warming_up || begins_pass || timeline.completed_epoch(step).is_some() {
        return Work::FirstBatch;
    }
    Work::Step
}
