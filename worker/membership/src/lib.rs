//! The worker's side of the membership protocol, as a pure state machine, and the choice of its
//! next training task ([`Agenda`]). A generation is a fixed set of workers that train together; an
//! attempt is one try to form a generation.
//!
//! ```text
//! Stop -> Stopped -> Prepare -> (build group, load state) -> Ready -> Go -> (train) -> Finish
//! ```
//!
//! A `Stop` can arrive in any phase and restarts the sequence. A planned change that loses no
//! worker needs no stop: the group switches between two steps (see `switch`). [`Membership::step`]
//! takes an input and returns actions. Attempts act as fencing tokens: input from an attempt older
//! than the adopted one is reported as ignored.
//!
//! **Invariant:** the adopted attempt never decreases. A worker builds a group only after it has
//! stopped and reported its position for that attempt, or alongside the running group. Training
//! starts at most once per generation, only in the newest attempt and only in a ready group. After
//! a `Stop`, nothing from an older attempt is built, trained or reported.
//!
//! **Absent:** evaluations and checkpoints, except in the agenda. Their results stay valid across
//! attempts.

mod agenda;
mod messages;
mod phase;
mod switch;

#[cfg(test)]
mod tests;

pub use agenda::{
    Agenda, DueCheckpoint, Successor, TrainingPosition, WorkerTask, all_ready_to_switch,
};
pub use messages::{
    Input, Member, MemberList, NextGroup, Output, Report, RingEncryption, StartPoint, StateSource,
};

use convoy_common::diagnostic::Diagnostic;
use convoy_common::digest::StateDigest;
use convoy_common::ids::{Attempt, Generation, Position, Rank, StepIndex, WorkerRef};

use phase::Phase;
use switch::PlannedSwitch;

/// One worker's state in the membership protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    worker: WorkerRef,
    /// The newest attempt that was adopted.
    adopted: Attempt,
    phase: Phase,
    /// The planned switch in progress, if any.
    next: Option<PlannedSwitch>,
    /// The newest generation in which training started.
    last_generation: Generation,
}

impl Membership {
    /// Creates the state of an idle worker.
    #[must_use]
    pub fn new(worker: WorkerRef) -> Self {
        Self {
            worker,
            adopted: Attempt::default(),
            phase: Phase::Idle,
            next: None,
            last_generation: Generation::default(),
        }
    }

    /// The newest attempt that was adopted.
    #[must_use]
    pub fn adopted(&self) -> Attempt {
        self.adopted
    }

    /// Handles one input and returns the actions to perform, in order.
    pub fn step<C>(&mut self, input: Input<C>) -> Vec<Output<C>> {
        match input {
            Input::Stop { attempt } => self.on_stop(attempt),
            Input::WorkerState {
                attempt,
                position,
                generation_start,
                state_digest,
            } => self.on_worker_state(attempt, position, generation_start, state_digest),
            Input::Prepare {
                attempt,
                members,
                start,
            } => self.on_prepare(attempt, members, start),
            Input::CollectiveBuilt {
                attempt,
                state_digest,
            } => self.on_collective_built(attempt, state_digest),
            Input::CollectiveFailed {
                attempt,
                reason,
                unreachable,
                is_peer_closed,
            } => self.on_collective_failed(attempt, reason, unreachable, is_peer_closed),
            Input::RestoreFailed {
                attempt,
                step,
                reason,
            } => self.on_restore_failed(attempt, step, reason),
            Input::Go {
                attempt,
                generation,
            } => self.on_go(attempt, generation),
            Input::PrepareNext { attempt, next } => self.on_prepare_next(attempt, next),
            Input::NextBuilt { attempt } => self.on_next_built(attempt),
            Input::NextFailed {
                attempt,
                reason,
                unreachable,
            } => self.on_next_failed(attempt, reason, unreachable),
            Input::Entered {
                attempt,
                generation,
                start,
            } => self.on_entered(attempt, generation, start),
            Input::Left {
                attempt,
                generation,
                position,
            } => self.on_left(attempt, generation, position),
            Input::TrainingDone {
                generation,
                position,
            } => self.on_training_done(generation, position),
            Input::Finish { reason } => vec![
                Output::LeaveCollective {
                    reason: reason.clone(),
                },
                Output::Exit { reason },
            ],
        }
    }

    fn on_stop<C>(&mut self, attempt: Attempt) -> Vec<Output<C>> {
        if attempt < self.adopted {
            return self.ignore_stale("Stop", attempt);
        }
        self.adopted = attempt;
        self.phase = Phase::Stopping;
        self.next = None;
        let reason = format!("attempt {attempt} begins");
        vec![
            Output::LeaveCollective { reason },
            Output::QueryState { attempt },
        ]
    }

    fn on_worker_state<C>(
        &mut self,
        attempt: Attempt,
        position: Position,
        generation_start: StepIndex,
        state_digest: StateDigest,
    ) -> Vec<Output<C>> {
        if (attempt, self.phase) != (self.adopted, Phase::Stopping) {
            return self.ignore_unexpected("its state", attempt);
        }
        self.phase = Phase::Stopped;
        vec![Output::Report(Report::Stopped {
            attempt,
            position,
            generation_start,
            state_digest,
        })]
    }

    fn on_prepare<C>(
        &mut self,
        attempt: Attempt,
        members: MemberList,
        start: StartPoint<C>,
    ) -> Vec<Output<C>> {
        // `Prepare` must be based on this worker's reported position, which can change until it has
        // stopped.
        if (attempt, self.phase) != (self.adopted, Phase::Stopped) {
            return self.ignore_unexpected("Prepare", attempt);
        }
        if let Some(planned_switch) = self.next {
            return ignored(format!(
                "Prepare of attempt {attempt}: {}",
                planned_switch.describe()
            ));
        }
        let Some(own_index) = members.index_of(&self.worker) else {
            self.phase = Phase::Broken;
            let reason = Diagnostic::bug(format!(
                "the worker group of attempt {attempt} (size {}) does not include {}",
                members.world_size, self.worker
            ))
            .to_string();
            return vec![Output::Report(Report::Broken {
                attempt,
                generation: Generation::default(),
                reason,
                unreachable: Vec::new(),
                is_peer_closed: false,
            })];
        };
        self.phase = Phase::Building;
        vec![Output::BuildCollective {
            attempt,
            members,
            own_index,
            start,
        }]
    }

    fn on_collective_built<C>(
        &mut self,
        attempt: Attempt,
        state_digest: StateDigest,
    ) -> Vec<Output<C>> {
        if (attempt, self.phase) != (self.adopted, Phase::Building) {
            return self.ignore_unexpected("the group", attempt);
        }
        self.phase = Phase::Ready;
        vec![Output::Report(Report::Ready {
            attempt,
            state_digest,
        })]
    }

    fn on_collective_failed<C>(
        &mut self,
        attempt: Attempt,
        reason: String,
        unreachable: Vec<Rank>,
        is_peer_closed: bool,
    ) -> Vec<Output<C>> {
        // The generation in which the failure is reported.
        let generation = if let Some(pending) = self.committed_generation(attempt) {
            // The next group broke during the switch to it.
            self.adopted = attempt;
            pending
        } else if attempt == self.adopted && self.phase.has_group() {
            // The running group broke, or the adopted attempt's group could not be built.
            self.phase.generation()
        } else {
            return self.ignore_unexpected("a broken group", attempt);
        };
        self.phase = Phase::Broken;
        self.next = None;
        vec![Output::Report(Report::Broken {
            attempt,
            generation,
            reason,
            unreachable,
            is_peer_closed,
        })]
    }

    fn on_restore_failed<C>(
        &mut self,
        attempt: Attempt,
        step: StepIndex,
        reason: String,
    ) -> Vec<Output<C>> {
        if (attempt, self.phase) != (self.adopted, Phase::Building) {
            return self.ignore_unexpected("a failed restore", attempt);
        }
        self.phase = Phase::Broken;
        vec![Output::Report(Report::RestoreFailed {
            attempt,
            step,
            reason,
        })]
    }

    fn on_go<C>(&mut self, attempt: Attempt, generation: Generation) -> Vec<Output<C>> {
        if attempt < self.adopted {
            return self.ignore_stale("Go", attempt);
        }
        // An attempt newer than the adopted one can only be a planned switch.
        if attempt > self.adopted {
            return self.on_next_committed(attempt, generation);
        }
        if generation <= self.last_generation {
            return ignored(format!(
                "Go for generation {generation}: generation {} has already started",
                self.last_generation
            ));
        }
        if self.phase != Phase::Ready {
            return self.ignore_in_phase("Go", attempt);
        }
        self.phase = Phase::Training { generation };
        self.last_generation = generation;
        vec![Output::StartTraining {
            attempt,
            generation,
        }]
    }

    fn on_training_done<C>(
        &mut self,
        generation: Generation,
        position: Position,
    ) -> Vec<Output<C>> {
        if self.phase != (Phase::Training { generation }) {
            return ignored(format!(
                "the end of generation {generation}, which is not the current generation"
            ));
        }
        self.phase = Phase::Done;
        vec![Output::Report(Report::Trained {
            generation,
            position,
        })]
    }

    /// Ignores an input that is for another attempt, or for another phase of the adopted one.
    fn ignore_unexpected<C>(&self, input_name: &str, attempt: Attempt) -> Vec<Output<C>> {
        if attempt == self.adopted {
            self.ignore_in_phase(input_name, attempt)
        } else {
            self.ignore_stale(input_name, attempt)
        }
    }

    fn ignore_stale<C>(&self, input_name: &str, attempt: Attempt) -> Vec<Output<C>> {
        ignored(format!(
            "{input_name} of attempt {attempt}: attempt {} was adopted",
            self.adopted
        ))
    }

    fn ignore_in_phase<C>(&self, input_name: &str, attempt: Attempt) -> Vec<Output<C>> {
        ignored(format!(
            "{input_name} of attempt {attempt}: {}",
            self.phase.describe()
        ))
    }
}

fn ignored<C>(description: String) -> Vec<Output<C>> {
    vec![Output::Ignored { description }]
}
