//! Property tests: no sequence of inputs violates the invariants of the membership protocol.

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

use super::switch::{left, next_built, next_failed, next_members, prepare_next, switch_inputs};
use super::*;

fn any_input() -> impl Strategy<Value = Input> {
    let counter = 0u64..4;
    prop_oneof![
        counter.clone().prop_map(stop),
        counter.clone().prop_map(worker_state),
        counter.clone().prop_map(prepare),
        counter.clone().prop_map(built),
        (counter.clone(), 0u64..4).prop_map(|(c, g)| go(c, g)),
        counter.clone().prop_map(failed),
        counter.clone().prop_map(restore_failed),
        (0u64..4).prop_map(done),
        (counter.clone(), 0u64..4).prop_map(|(c, g)| prepare_next(c, g, next_members())),
        counter.clone().prop_map(next_built),
        counter.clone().prop_map(next_failed),
        (counter.clone(), 0u64..4).prop_map(|(c, g)| entered_at(c, g)),
        (counter, 0u64..4).prop_map(|(c, g)| left(c, g)),
    ]
}

/// Truncated prefixes of valid attempts, mixed with arbitrary inputs.
fn input_sequences() -> impl Strategy<Value = Vec<Input>> {
    let restart = (1u64..6, 1u64..6, 0usize..7).prop_map(|(c, g, length)| {
        let mut inputs = training_inputs(c, g).to_vec();
        inputs.push(done(g));
        inputs.truncate(length);
        inputs
    });
    // Prefixes of a planned switch, for a worker that trains the previous generation or is joining.
    let switch = (1u64..6, 1u64..6, 0usize..5).prop_map(|(c, g, length)| {
        let mut inputs = switch_inputs(c, g - 1, g).to_vec();
        inputs.truncate(length);
        inputs
    });
    let any = any_input().prop_map(|input| vec![input]);
    let parts = prop_oneof![restart, switch, any];
    prop::collection::vec(parts, 0..40).prop_map(|parts| parts.concat())
}

/// Reconstructs the worker's state from its outputs and checks each output against it.
#[derive(Default)]
struct InvariantChecker {
    has_group: bool,
    reported_position: bool,
    started: Vec<Generation>,
    /// The attempt of the planned switch, and its generation once committed.
    next: Option<(Attempt, Option<Generation>)>,
}

impl InvariantChecker {
    fn check_output(
        &mut self,
        output: &Output,
        membership: &Membership,
    ) -> Result<(), TestCaseError> {
        match output {
            Output::LeaveCollective { .. } => {
                self.has_group = false;
                self.reported_position = false;
                self.next = None;
            }
            Output::BuildNext {
                attempt, own_index, ..
            } => {
                prop_assert!(*attempt > membership.adopted(), "adopted too early");
                prop_assert!(own_index.is_some() || self.has_group, "nothing to leave");
                let is_committed = self.next.is_some_and(|(_, committed)| committed.is_some());
                prop_assert!(!is_committed, "what is committed was given up");
                self.next = Some((*attempt, None));
            }
            Output::ArmSwitch {
                attempt,
                generation,
            } => {
                prop_assert!(self.has_group, "trains nothing");
                self.check_commit(*attempt, *generation)?;
            }
            Output::EnterNext {
                attempt,
                generation,
            } => {
                prop_assert!(!self.has_group, "leaves the running group");
                self.check_commit(*attempt, *generation)?;
            }
            Output::Switched => self.check_switch(membership.adopted())?,
            Output::BuildCollective { attempt, .. } => {
                prop_assert_eq!(*attempt, membership.adopted());
                prop_assert!(!self.has_group, "two groups at once");
                prop_assert!(
                    self.reported_position,
                    "built by a worker that may be anywhere"
                );
                self.has_group = true;
                self.reported_position = false;
            }
            Output::StartTraining {
                attempt,
                generation,
            } => {
                prop_assert_eq!(*attempt, membership.adopted());
                prop_assert!(self.has_group, "training without a group");
                prop_assert!(
                    self.started.last().is_none_or(|last| last < generation),
                    "{:?} then {}",
                    self.started,
                    generation
                );
                self.started.push(*generation);
            }
            Output::Report(report) => self.check_report(report, membership)?,
            Output::QueryState { attempt } => prop_assert_eq!(*attempt, membership.adopted()),
            Output::Exit { .. } | Output::Ignored { .. } => {}
        }
        Ok(())
    }

    fn check_commit(
        &mut self,
        attempt: Attempt,
        generation: Generation,
    ) -> Result<(), TestCaseError> {
        prop_assert_eq!(self.next, Some((attempt, None)));
        prop_assert!(self.started.last().is_none_or(|last| *last < generation));
        self.next = Some((attempt, Some(generation)));
        Ok(())
    }

    fn check_switch(&mut self, adopted: Attempt) -> Result<(), TestCaseError> {
        let Some((attempt, Some(generation))) = self.next.take() else {
            return Err(TestCaseError::fail("switched to what is not held"));
        };
        prop_assert_eq!(attempt, adopted);
        self.started.push(generation);
        self.has_group = true;
        Ok(())
    }

    fn check_report(
        &mut self,
        report: &Report,
        membership: &Membership,
    ) -> Result<(), TestCaseError> {
        let reported_attempt = match report {
            Report::Stopped { attempt, .. } => {
                prop_assert!(!self.has_group, "stands with a group");
                self.reported_position = true;
                Some(*attempt)
            }
            Report::Broken { attempt, .. } | Report::RestoreFailed { attempt, .. } => {
                self.has_group = false;
                self.next = None;
                Some(*attempt)
            }
            Report::Left { attempt, .. } => {
                self.has_group = false;
                Some(*attempt)
            }
            Report::Entered {
                attempt,
                generation,
                ..
            } => {
                prop_assert_eq!(self.started.last(), Some(generation));
                Some(*attempt)
            }
            Report::NextReady { attempt } => {
                prop_assert_eq!(self.next, Some((*attempt, None)));
                None
            }
            Report::NextBroken { attempt, .. } => {
                prop_assert!(*attempt > membership.adopted());
                self.next = self.next.filter(|(next, _)| next != attempt);
                None
            }
            Report::Ready { attempt, .. } => {
                prop_assert!(self.has_group, "ready without a group");
                Some(*attempt)
            }
            Report::Trained { generation, .. } => {
                prop_assert_eq!(self.started.last(), Some(generation));
                prop_assert!(self.has_group, "an end after a stop");
                None
            }
        };
        prop_assert!(reported_attempt.is_none_or(|attempt| attempt == membership.adopted()));
        Ok(())
    }
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(2), ..Config::default() })]
    #[test]
    fn no_sequence_of_inputs_breaks_the_invariants(inputs in input_sequences()) {
        let mut membership = Membership::new(worker(1, 11));
        let mut checker = InvariantChecker::default();
        for input in inputs {
            let before = membership.adopted();
            let outputs = membership.step(input);
            prop_assert!(membership.adopted() >= before);
            prop_assert!(!outputs.is_empty(), "every input is answered");
            for output in &outputs {
                checker.check_output(output, &membership)?;
            }
        }
    }

    #[test]
    fn newer_attempt_can_train_after_any_inputs(inputs in input_sequences()) {
        let mut membership = Membership::new(worker(1, 11));
        for input in inputs {
            membership.step(input);
        }
        let outputs = training_inputs(9, 9).map(|input| membership.step(input)).concat();
        prop_assert!(matches!(outputs.last(), Some(Output::StartTraining { .. })), "{:?}", outputs);
        let outputs = switch_inputs(10, 9, 10).map(|input| membership.step(input)).concat();
        prop_assert!(matches!(outputs.last(), Some(Output::Report(Report::Entered { .. }))), "{:?}", outputs);
    }
}
