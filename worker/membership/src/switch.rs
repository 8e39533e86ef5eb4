//! Planned switches, which change a job's workers without stopping training: the next group is
//! built alongside the running one, and all members move to it between two steps.
//!
//! ```text
//! PrepareNext -> NextReady -> Go -> (wait until all members have Go) -> Entered or Left
//! ```
//!
//! The coordinator numbers each try to form a group as an *attempt*. `Go` commits that group as the
//! next *generation*.
//!
//! **Invariant:** until the switch, the new attempt is not adopted and the running group is
//! untouched. A `Stop` cancels the switch; a newer plan can't replace it once it is committed.

use convoy_common::diagnostic::Diagnostic;
use convoy_common::ids::{Attempt, Generation, Position, Rank, StepIndex};

use crate::phase::Phase;
use crate::{Membership, NextGroup, Output, Report, ignored};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PlannedSwitch {
    attempt: Attempt,
    stage: SwitchStage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SwitchStage {
    Building,
    /// The next group is connected, or this worker is ready to leave.
    Ready,
    /// The coordinator has committed the next group as this generation.
    Committed(Generation),
}

impl PlannedSwitch {
    /// The generation committed for `attempt`, if any.
    fn committed_generation(self, attempt: Attempt) -> Option<Generation> {
        match self.stage {
            SwitchStage::Committed(generation) if self.attempt == attempt => Some(generation),
            SwitchStage::Committed(_) | SwitchStage::Building | SwitchStage::Ready => None,
        }
    }
}

impl Membership {
    pub(crate) fn on_prepare_next<C>(
        &mut self,
        attempt: Attempt,
        next: NextGroup,
    ) -> Vec<Output<C>> {
        if attempt <= self.adopted {
            return self.ignore_stale("PrepareNext", attempt);
        }
        // Only a newer attempt may replace a planned switch, and only until that is committed.
        if let Some(planned) = self.next
            && (attempt <= planned.attempt || matches!(planned.stage, SwitchStage::Committed(_)))
        {
            return ignored(format!(
                "PrepareNext of attempt {attempt}: {}",
                planned.describe()
            ));
        }
        if !self.phase.can_switch(next.parent) {
            return self.ignore_in_phase("PrepareNext", attempt);
        }
        let own_index = next.members.index_of(&self.worker);
        if own_index.is_none() && !self.phase.has_group() {
            let reason = Diagnostic::bug(format!(
                "the next worker group (attempt {attempt}, size {}) does not include {}, which is \
                 not in the current group either",
                next.members.world_size, self.worker
            ))
            .to_string();
            return self.report_next_broken(attempt, reason, Vec::new());
        }
        self.next = Some(PlannedSwitch {
            attempt,
            stage: SwitchStage::Building,
        });
        vec![Output::BuildNext {
            attempt,
            next,
            own_index,
        }]
    }

    pub(crate) fn on_next_built<C>(&mut self, attempt: Attempt) -> Vec<Output<C>> {
        let building = PlannedSwitch {
            attempt,
            stage: SwitchStage::Building,
        };
        if self.next != Some(building) {
            return ignored(format!("the next group of attempt {attempt}: given up"));
        }
        self.next = Some(PlannedSwitch {
            attempt,
            stage: SwitchStage::Ready,
        });
        vec![Output::Report(Report::NextReady { attempt })]
    }

    pub(crate) fn on_next_failed<C>(
        &mut self,
        attempt: Attempt,
        reason: String,
        unreachable: Vec<Rank>,
    ) -> Vec<Output<C>> {
        if self
            .next
            .is_none_or(|planned_switch| planned_switch.attempt != attempt)
        {
            return ignored(format!(
                "the next group of attempt {attempt}, which was given up: {reason}"
            ));
        }
        self.next = None;
        self.report_next_broken(attempt, reason, unreachable)
    }

    /// Handles `Go` for an attempt that is not adopted yet, which commits the planned switch.
    pub(crate) fn on_next_committed<C>(
        &mut self,
        attempt: Attempt,
        generation: Generation,
    ) -> Vec<Output<C>> {
        let Some(planned_switch) = self
            .next
            .filter(|planned_switch| planned_switch.attempt == attempt)
        else {
            // The coordinator expects this worker in the generation, so report the failure.
            let reason = format!(
                "cannot start generation {generation} (attempt {attempt}): {} has not joined the new worker group",
                self.worker
            );
            return self.report_next_broken(attempt, reason, Vec::new());
        };
        if planned_switch.stage != SwitchStage::Ready || generation <= self.last_generation {
            return ignored(format!(
                "Go for generation {generation} of attempt {attempt}: {}",
                planned_switch.describe()
            ));
        }
        self.next = Some(PlannedSwitch {
            attempt,
            stage: SwitchStage::Committed(generation),
        });
        // A running worker switches together with its group. A joining one waits in the next group.
        vec![if self.phase.has_group() {
            Output::ArmSwitch {
                attempt,
                generation,
            }
        } else {
            Output::EnterNext {
                attempt,
                generation,
            }
        }]
    }

    /// The generation of the planned switch, if it is committed and belongs to `attempt`.
    pub(crate) fn committed_generation(&self, attempt: Attempt) -> Option<Generation> {
        self.next
            .and_then(|planned_switch| planned_switch.committed_generation(attempt))
    }

    pub(crate) fn on_entered<C>(
        &mut self,
        attempt: Attempt,
        generation: Generation,
        start: StepIndex,
    ) -> Vec<Output<C>> {
        let entered = Output::Report(Report::Entered {
            attempt,
            generation,
            start,
        });
        if self.committed_generation(attempt) == Some(generation) {
            self.complete_switch(attempt, Phase::Training { generation });
            self.last_generation = generation;
            return vec![Output::Switched, entered];
        }
        // Without a switch, this must be the generation that `Go` has just started.
        if attempt != self.adopted || self.phase != (Phase::Training { generation }) {
            return self.ignore_stale("the beginning of a generation", attempt);
        }
        vec![entered]
    }

    pub(crate) fn on_left<C>(
        &mut self,
        attempt: Attempt,
        generation: Generation,
        position: Position,
    ) -> Vec<Output<C>> {
        if self.committed_generation(attempt) != Some(generation) {
            return self.ignore_stale("leaving the group", attempt);
        }
        self.complete_switch(attempt, Phase::Left);
        let left = Report::Left {
            attempt,
            generation,
            position,
        };
        vec![Output::Switched, Output::Report(left)]
    }

    /// Adopts the attempt, now that the group has switched.
    fn complete_switch(&mut self, attempt: Attempt, phase: Phase) {
        self.adopted = attempt;
        self.phase = phase;
        self.next = None;
    }

    fn report_next_broken<C>(
        &self,
        attempt: Attempt,
        reason: String,
        unreachable: Vec<Rank>,
    ) -> Vec<Output<C>> {
        vec![Output::Report(Report::NextBroken {
            attempt,
            generation: self.phase.generation(),
            reason,
            unreachable,
        })]
    }
}

impl PlannedSwitch {
    /// Describes the stage, to explain why an input was ignored.
    pub(crate) fn describe(self) -> String {
        let attempt = self.attempt;
        match self.stage {
            SwitchStage::Building => {
                format!("the next group, of attempt {attempt}, is being built")
            }
            SwitchStage::Ready => format!("the next group, of attempt {attempt}, is ready"),
            SwitchStage::Committed(generation) => {
                format!("generation {generation} of attempt {attempt} is committed")
            }
        }
    }
}
