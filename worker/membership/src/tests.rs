//! Tests of one worker's membership state machine. In the input builders, `counter` is the number
//! of the attempt.

mod properties;
mod switch;

use convoy_common::digest::StateDigest;
use convoy_common::ids::{
    Attempt, Generation, Incarnation, JobId, Phase, Position, Rank, ShardIndex, StepIndex,
    WorkerId, WorkerRef,
};

use crate::{Member, MemberList, Membership, Report, StartPoint, StateSource};

/// The tests use a number as the checkpoint location.
type Input = crate::Input<u32>;
type Output = crate::Output<u32>;

const DIGEST: StateDigest = StateDigest([7; 16]);

fn worker(id: u32, incarnation: u64) -> WorkerRef {
    WorkerRef {
        job: JobId::try_from("mnist-1".to_owned()).unwrap(),
        worker: WorkerId(id),
        incarnation: Incarnation(incarnation),
    }
}

fn attempt(counter: u64) -> Attempt {
    Attempt { term: 1, counter }
}

fn position(generation: u64, step: u64) -> Position {
    Position {
        generation: Generation(generation),
        step: StepIndex(step),
        phase: Phase::Train,
    }
}

fn members() -> Vec<Member> {
    (0..2)
        .map(|id| Member {
            worker: worker(id, 10 + u64::from(id)),
            rank: Rank(id),
            data_address: format!("127.0.0.1:{}", 4000 + id),
            shards: vec![ShardIndex(id)],
        })
        .collect()
}

fn start() -> StartPoint<u32> {
    StartPoint {
        parent: Generation(0),
        step: StepIndex(3),
        phase: Phase::Train,
        state: StateSource::Checkpoint {
            source: Rank(0),
            checkpoint: 3,
        },
    }
}

fn stop(counter: u64) -> Input {
    Input::Stop {
        attempt: attempt(counter),
    }
}

fn worker_state(counter: u64) -> Input {
    Input::WorkerState {
        attempt: attempt(counter),
        position: position(0, 5),
        generation_start: StepIndex(0),
        state_digest: DIGEST,
    }
}

fn prepare(counter: u64) -> Input {
    Input::Prepare {
        attempt: attempt(counter),
        members: MemberList::complete(members()),
        start: start(),
    }
}

fn built(counter: u64) -> Input {
    Input::CollectiveBuilt {
        attempt: attempt(counter),
        state_digest: DIGEST,
    }
}

fn failed(counter: u64) -> Input {
    Input::CollectiveFailed {
        attempt: attempt(counter),
        reason: "lost rank 0".to_owned(),
        unreachable: vec![Rank(0)],
        is_peer_closed: true,
    }
}

fn restore_failed(counter: u64) -> Input {
    Input::RestoreFailed {
        attempt: attempt(counter),
        step: StepIndex(3),
        reason: "a slice is gone".to_owned(),
    }
}

fn go(counter: u64, generation: u64) -> Input {
    Input::Go {
        attempt: attempt(counter),
        generation: Generation(generation),
    }
}

fn entered_at(counter: u64, generation: u64) -> Input {
    Input::Entered {
        attempt: attempt(counter),
        generation: Generation(generation),
        start: StepIndex(3),
    }
}

fn done(generation: u64) -> Input {
    Input::TrainingDone {
        generation: Generation(generation),
        position: position(generation, 9),
    }
}

/// The inputs that take an attempt from `Stop` to training.
fn training_inputs(counter: u64, generation: u64) -> [Input; 5] {
    [
        stop(counter),
        worker_state(counter),
        prepare(counter),
        built(counter),
        go(counter, generation),
    ]
}

/// Feeds `inputs` to worker 1. Returns its state and the outputs of the last input.
fn run_inputs(inputs: impl IntoIterator<Item = Input>) -> (Membership, Vec<Output>) {
    let mut membership = Membership::new(worker(1, 11));
    let outputs = inputs
        .into_iter()
        .map(|input| membership.step(input))
        .last()
        .unwrap_or_default();
    (membership, outputs)
}

#[track_caller]
fn assert_ignored(outputs: &[Output]) {
    assert!(matches!(outputs, [Output::Ignored { .. }]), "{outputs:?}");
}

#[track_caller]
fn assert_stops(outputs: &[Output], counter: u64) {
    let [
        Output::LeaveCollective { .. },
        Output::QueryState { attempt: queried },
    ] = outputs
    else {
        panic!("{outputs:?}")
    };
    assert_eq!(*queried, attempt(counter));
}

#[test]
fn job_runs_from_stop_to_exit() {
    let mut membership = Membership::new(worker(1, 11));
    assert_stops(&membership.step(stop(1)), 1);
    let stopped = Report::Stopped {
        attempt: attempt(1),
        position: position(0, 5),
        generation_start: StepIndex(0),
        state_digest: DIGEST,
    };
    assert_eq!(membership.step(worker_state(1)), [Output::Report(stopped)]);
    let build = Output::BuildCollective {
        attempt: attempt(1),
        members: MemberList::complete(members()),
        own_index: 1,
        start: start(),
    };
    assert_eq!(membership.step(prepare(1)), [build]);
    let ready = Report::Ready {
        attempt: attempt(1),
        state_digest: DIGEST,
    };
    assert_eq!(membership.step(built(1)), [Output::Report(ready)]);
    let start_training = Output::StartTraining {
        attempt: attempt(1),
        generation: Generation(1),
    };
    assert_eq!(membership.step(go(1, 1)), [start_training]);
    let entered = Report::Entered {
        attempt: attempt(1),
        generation: Generation(1),
        start: StepIndex(3),
    };
    assert_eq!(membership.step(entered_at(1, 1)), [Output::Report(entered)]);
    let trained = Report::Trained {
        generation: Generation(1),
        position: position(1, 9),
    };
    assert_eq!(membership.step(done(1)), [Output::Report(trained)]);
    let outputs = membership.step(Input::Finish {
        reason: "the job is complete".to_owned(),
    });
    assert!(matches!(
        outputs[..],
        [Output::LeaveCollective { .. }, Output::Exit { .. }]
    ));
}

/// Input sequences that bring a worker into each phase of an attempt.
fn inputs_to_every_phase() -> Vec<Vec<Input>> {
    let [first, second, third, fourth, fifth] = training_inputs(1, 1);
    let path = [first, second, third, fourth, fifth, done(1)];
    let mut sequences: Vec<_> = (0..=path.len())
        .map(|length| path[..length].to_vec())
        .collect();
    sequences.push([&path[..3], &[failed(1)]].concat());
    sequences.push([&path[..3], &[restore_failed(1)]].concat());
    sequences.push([&path[..5], &[failed(1)]].concat());
    sequences
}

#[test]
fn stop_of_a_newer_attempt_is_obeyed_in_every_phase() {
    for inputs in inputs_to_every_phase() {
        let (mut worker, _) = run_inputs(inputs);
        assert_stops(&worker.step(stop(2)), 2);
        // Late events from the old attempt are ignored.
        for stale in [
            worker_state(1),
            built(1),
            failed(1),
            restore_failed(1),
            done(1),
        ] {
            assert_ignored(&worker.step(stale));
        }
        assert!(matches!(
            worker.step(worker_state(2))[..],
            [Output::Report(Report::Stopped { .. })]
        ));
        assert!(matches!(
            worker.step(prepare(2))[..],
            [Output::BuildCollective { .. }]
        ));
    }
}

#[test]
fn a_newer_generation_is_trained_after_an_older_one() {
    let (mut worker, outputs) = run_inputs(
        training_inputs(1, 1)
            .into_iter()
            .chain(training_inputs(2, 2)),
    );
    let start_training = Output::StartTraining {
        attempt: attempt(2),
        generation: Generation(2),
    };
    assert_eq!(outputs, [start_training]);
    assert_ignored(&worker.step(done(1)));
    assert!(matches!(
        worker.step(done(2))[..],
        [Output::Report(Report::Trained {
            generation: Generation(2),
            ..
        })]
    ));
}

#[test]
fn generation_is_never_started_twice() {
    let outputs = run_inputs(
        training_inputs(1, 3)
            .into_iter()
            .chain(training_inputs(2, 3)),
    )
    .1;
    let [Output::Ignored { description }] = &outputs[..] else {
        panic!("{outputs:?}")
    };
    assert!(description.contains("generation 3"), "{description}");
}

#[test]
fn prepare_is_ignored_until_the_position_is_reported() {
    for inputs in inputs_to_every_phase() {
        assert_ignored(&run_inputs(inputs.into_iter().chain([prepare(2)])).1);
    }
    assert_ignored(&run_inputs([stop(1), prepare(1)]).1);
    assert_ignored(&run_inputs([prepare(0)]).1);
}

#[test]
fn an_attempt_whose_group_broke_is_not_tried_again() {
    for failure in [failed(1), restore_failed(1)] {
        let (mut worker, outputs) = run_inputs([stop(1), worker_state(1), prepare(1), failure]);
        assert!(matches!(outputs[..], [Output::Report(_)]));
        for stale in [worker_state(1), prepare(1), built(1), failed(1), go(1, 1)] {
            assert_ignored(&worker.step(stale));
        }
    }
}

#[test]
fn stale_input_is_ignored_and_the_reason_names_both_attempts() {
    let stale = [
        stop(1),
        worker_state(1),
        prepare(1),
        built(1),
        failed(1),
        restore_failed(1),
        go(1, 1),
    ];
    for stale in stale {
        let (_, outputs) = run_inputs([stop(2), stale]);
        let [Output::Ignored { description }] = &outputs[..] else {
            panic!("{outputs:?}")
        };
        assert!(
            description.contains("1.1") && description.contains("1.2"),
            "{description}"
        );
    }
}

#[test]
fn prepare_without_this_incarnation_is_reported_as_broken() {
    let mut replaced = Membership::new(worker(1, 99));
    let outputs: Vec<Output> = [stop(1), worker_state(1), prepare(1)]
        .map(|input| replaced.step(input))
        .concat();
    let Some(Output::Report(Report::Broken { reason, .. })) = outputs.last() else {
        panic!("{outputs:?}")
    };
    assert!(reason.contains("incarnation 99"), "{reason}");
}

#[test]
fn broken_group_is_reported_with_its_generation_and_unreachable_ranks() {
    let (_, outputs) = run_inputs(training_inputs(1, 3).into_iter().chain([failed(1)]));
    let broken = Report::Broken {
        attempt: attempt(1),
        generation: Generation(3),
        reason: "lost rank 0".to_owned(),
        unreachable: vec![Rank(0)],
        is_peer_closed: true,
    };
    assert_eq!(outputs, [Output::Report(broken)]);
}

#[test]
fn a_checkpoint_that_can_not_be_read_is_reported_with_its_step() {
    let (_, outputs) = run_inputs([stop(1), worker_state(1), prepare(1), restore_failed(1)]);
    let report = Report::RestoreFailed {
        attempt: attempt(1),
        step: StepIndex(3),
        reason: "a slice is gone".to_owned(),
    };
    assert_eq!(outputs, [Output::Report(report)]);
}

#[test]
fn early_and_duplicate_go_are_ignored() {
    assert_ignored(&run_inputs([stop(1), worker_state(1), prepare(1), go(1, 1)]).1);
    assert_ignored(&run_inputs(training_inputs(1, 1).into_iter().chain([go(1, 1)])).1);
    assert_ignored(&run_inputs([stop(1), go(1, 1)]).1);
}
