//! What a member of a group does next in the course of its job, and where it stands.
//!
//! **Invariant:** all members of a group decide the same: from the course, the place that they agreed on, and what all of them said with
//! the newest step.

use convoy_common::ids::{EpochIndex, Generation, Phase, Position, StepIndex};
use convoy_common::timeline::{BestEvaluation, JobTimeline};

/// Where a state stands in its job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Place {
    /// Completed steps.
    pub step: StepIndex,
    /// What comes next.
    pub phase: Phase,
    /// Completed steps at the beginning of its generation.
    pub generation_start: StepIndex,
}

/// The next thing to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    /// Train a step.
    Step {
        /// To which it belongs.
        epoch: EpochIndex,
    },
    /// Begin this checkpoint, or leave it out.
    Save(Due),
    /// Evaluate what is complete.
    Evaluate {
        /// The epoch.
        epoch: EpochIndex,
    },
    /// Go over to the next group, or leave the running one.
    Switch,
    /// Everything is done, but for the checkpoint that may still be written.
    Nothing,
}

/// A checkpoint that is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Due {
    /// Of which state.
    pub position: Position,
    /// Completed epochs.
    pub epochs: EpochIndex,
    /// Whether the job ends here.
    pub is_final: bool,
    /// How many members still wrote the one before when the newest step began; 0 where this generation made no step yet, and where this
    /// one is needed even so.
    pub writers: u64,
}

impl Due {
    /// Whether all members leave it out, since one of them is still at the one before. The final one waits for that instead.
    #[must_use]
    pub fn is_left_out(&self) -> bool {
        self.writers > 0 && !self.is_final
    }
}

/// Who trains after a group of which all members hold the next generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Successor {
    /// The next group, which this member may belong to.
    Group,
    /// Nobody: a checkpoint is left behind.
    Nobody,
}

/// Whether all members hold the same next generation, so that their group switches before its next step: `sum` is that of what each said,
/// and this one said `own`. A running generation has one successor at most, so that no two numbers can make up for each other.
#[must_use]
pub fn all_hold(own: Generation, sum: u64, members: u32) -> bool {
    own.0 > 0 && sum == own.0 * u64::from(members)
}

/// Where a member stands, and what follows from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Agenda {
    course: JobTimeline,
    generation: Generation,
    place: Place,
    /// Members that were writing a checkpoint when the newest step of this generation began.
    writers: u64,
    /// The newest step of which this generation began a checkpoint, or left it out.
    saved: Option<StepIndex>,
}

impl Agenda {
    /// At the beginning of the job.
    #[must_use]
    pub fn new(course: JobTimeline) -> Self {
        Self {
            course,
            generation: Generation::default(),
            place: Place::default(),
            writers: 0,
            saved: None,
        }
    }

    /// Where this member stands.
    #[must_use]
    pub fn position(&self) -> Position {
        let Place { step, phase, .. } = self.place;
        Position {
            generation: self.generation,
            step,
            phase,
        }
    }

    /// The same, as others are told who take the state over.
    #[must_use]
    pub fn place(&self) -> Place {
        self.place
    }

    /// From now on this member holds a state that stands there, as its generation left it.
    pub fn hold(&mut self, generation: Generation, place: Place) {
        (self.generation, self.place) = (generation, place);
    }

    /// The job went back to a checkpoint of so many steps, and with it `generation` began. Only the state says what comes next: it counts
    /// the samples that its epoch has taken, and knows the best evaluation.
    pub fn restore(
        &mut self,
        generation: Generation,
        step: StepIndex,
        epoch_samples: u64,
        best: BestEvaluation,
    ) {
        let place = Place {
            step,
            phase: self.course.phase_after_restore(step, epoch_samples, best),
            generation_start: step,
        };
        self.hold(generation, place);
    }

    /// A generation begins where this member stands.
    pub fn begin(&mut self, generation: Generation) {
        self.generation = generation;
        self.place.generation_start = self.place.step;
        (self.writers, self.saved) = (0, None);
    }

    /// A step is complete, at whose beginning so many members were writing a checkpoint.
    pub fn stepped(&mut self, writers: u64) {
        let step = self.place.step.next();
        (self.place.step, self.place.phase) = (step, self.course.phase_after(step));
        self.writers = writers;
    }

    /// The evaluation is complete, and compared with the best one.
    pub fn evaluated(&mut self, best: BestEvaluation) {
        self.place.phase = self.course.phase_after_evaluation(self.place.step, best);
    }

    /// The checkpoint that is due here was begun, or left out.
    pub fn saved(&mut self) {
        self.saved = Some(self.place.step);
    }

    /// Whether the evaluation after so many steps is one of this member's history. Each generation tells of the newest one before it, for
    /// whoever evaluated may be gone; one that comes later was of a history to which the job went back.
    #[must_use]
    pub fn is_past(&self, evaluated: StepIndex) -> bool {
        let Place { step, phase, .. } = self.place;
        evaluated < step || (evaluated == step && phase != Phase::Evaluate)
    }

    /// What comes next. There is a successor once all members hold the next generation: then the group switches before its next step, and
    /// not after the one that decided it, as what is due there is this group's.
    #[must_use]
    pub fn next_task(&self, successor: Option<Successor>) -> Task {
        let Place { step, phase, .. } = self.place;
        let is_last = successor == Some(Successor::Nobody);
        let waits = phase == Phase::Evaluate && self.course.evaluates_first();
        if self.saved != Some(step) && !waits && (is_last || self.is_checkpoint_due()) {
            return Task::Save(Due {
                position: self.position(),
                epochs: self.course.epochs_after(step),
                is_final: phase == Phase::Finish || step.0 == self.course.total_steps(),
                writers: if is_last { 0 } else { self.writers },
            });
        }
        match (phase, self.course.completed_epoch(step)) {
            (Phase::Evaluate, Some(epoch)) => Task::Evaluate { epoch },
            (Phase::Finish, _) => Task::Nothing,
            (Phase::Train | Phase::Evaluate, _) if step.0 >= self.course.total_steps() => {
                Task::Nothing
            }
            (Phase::Train | Phase::Evaluate, _) if successor.is_some() => Task::Switch,
            (Phase::Train | Phase::Evaluate, _) => Task::Step {
                epoch: self.course.epochs_after(step),
            },
        }
    }

    fn is_checkpoint_due(&self) -> bool {
        let Place {
            step,
            phase,
            generation_start,
        } = self.place;
        match phase {
            // One of the step from which this generation goes on is there, or was given up with the group before.
            Phase::Train => step > generation_start && self.course.is_checkpoint_due(step),
            Phase::Evaluate => self.course.is_checkpoint_due(step),
            // Whether it was written is not known.
            Phase::Finish => true,
        }
    }
}

#[cfg(test)]
mod tests;
