//! Tests of planned switches, in which a job's workers change without stopping training.

use super::*;
use crate::NextGroup;

/// The current members plus worker 2.
pub(super) fn next_members() -> Vec<Member> {
    let joiner = Member {
        worker: worker(2, 12),
        rank: Rank(2),
        data_address: "127.0.0.1:4002".to_owned(),
        shards: vec![ShardIndex(2)],
    };
    members().into_iter().chain([joiner]).collect()
}

fn next_group(parent: u64, members: Vec<Member>) -> NextGroup {
    NextGroup {
        parent: Generation(parent),
        members: MemberList::complete(members),
        source: Rank(0),
        receivers: vec![Rank(2)],
    }
}

pub(super) fn prepare_next(counter: u64, parent: u64, members: Vec<Member>) -> Input {
    Input::PrepareNext {
        attempt: attempt(counter),
        next: next_group(parent, members),
    }
}

pub(super) fn next_built(counter: u64) -> Input {
    Input::NextBuilt {
        attempt: attempt(counter),
    }
}

pub(super) fn next_failed(counter: u64) -> Input {
    Input::NextFailed {
        attempt: attempt(counter),
        reason: "rank 2 was not reached".to_owned(),
        unreachable: vec![Rank(2)],
    }
}

pub(super) fn left(counter: u64, generation: u64) -> Input {
    Input::Left {
        attempt: attempt(counter),
        generation: Generation(generation),
        position: position(generation - generation.min(1), 9),
    }
}

/// The inputs of a complete switch.
pub(super) fn switch_inputs(counter: u64, parent: u64, generation: u64) -> [Input; 4] {
    [
        prepare_next(counter, parent, next_members()),
        next_built(counter),
        go(counter, generation),
        entered_at(counter, generation),
    ]
}

/// Feeds `inputs` to worker 1 while it trains generation 1 of attempt 1.
fn run_while_training(inputs: impl IntoIterator<Item = Input>) -> (Membership, Vec<Output>) {
    run_inputs(training_inputs(1, 1).into_iter().chain(inputs))
}

fn reports(outputs: &[Output]) -> Vec<&Report> {
    let mut reports = Vec::new();
    for output in outputs {
        if let Output::Report(report) = output {
            reports.push(report);
        }
    }
    reports
}

#[test]
fn member_adopts_the_next_attempt_only_when_it_switches() {
    let (mut membership, _) = run_while_training([]);
    let build = Output::BuildNext {
        attempt: attempt(2),
        next: next_group(1, next_members()),
        own_index: Some(1),
    };
    assert_eq!(membership.step(prepare_next(2, 1, next_members())), [build]);
    let ready = Report::NextReady {
        attempt: attempt(2),
    };
    assert_eq!(membership.step(next_built(2)), [Output::Report(ready)]);
    let hold = Output::ArmSwitch {
        attempt: attempt(2),
        generation: Generation(2),
    };
    assert_eq!(membership.step(go(2, 2)), [hold]);
    assert_eq!(membership.adopted(), attempt(1), "it trains generation 1");
    let entered = Report::Entered {
        attempt: attempt(2),
        generation: Generation(2),
        start: StepIndex(3),
    };
    let switched = [Output::Switched, Output::Report(entered)];
    assert_eq!(membership.step(entered_at(2, 2)), switched);
    assert_eq!(membership.adopted(), attempt(2));
    assert!(matches!(
        membership.step(done(2))[..],
        [Output::Report(Report::Trained { .. })]
    ));
}

#[test]
fn joining_worker_enters_the_next_group_once_it_is_committed() {
    let enter = Output::EnterNext {
        attempt: attempt(2),
        generation: Generation(2),
    };
    let before = [vec![], vec![stop(1), worker_state(1)]];
    for before in before {
        let [prepare, built, go, entered] = switch_inputs(2, 1, 2);
        let (mut joiner, outputs) = run_inputs(before.into_iter().chain([prepare, built, go]));
        assert_eq!(outputs[..], *std::slice::from_ref(&enter));
        let outputs = joiner.step(entered);
        assert!(matches!(
            outputs[..],
            [Output::Switched, Output::Report(Report::Entered { .. })]
        ));
        assert_stops(&joiner.step(stop(3)), 3);
    }
}

#[test]
fn worker_outside_the_next_group_leaves_and_can_rejoin() {
    let others = || vec![members().remove(0)];
    let (mut membership, outputs) = run_while_training([prepare_next(2, 1, others())]);
    assert!(matches!(
        outputs[..],
        [Output::BuildNext {
            own_index: None,
            ..
        }]
    ));
    membership.step(next_built(2));
    assert!(matches!(
        membership.step(go(2, 2))[..],
        [Output::ArmSwitch { .. }]
    ));
    let left_report = Report::Left {
        attempt: attempt(2),
        generation: Generation(2),
        position: position(1, 9),
    };
    let outputs = membership.step(left(2, 2));
    assert_eq!(outputs, [Output::Switched, Output::Report(left_report)]);
    assert_ignored(&membership.step(go(2, 2)));
    let outputs = switch_inputs(3, 2, 3)
        .map(|input| membership.step(input))
        .concat();
    assert!(outputs.contains(&Output::EnterNext {
        attempt: attempt(3),
        generation: Generation(3),
    }));
    assert_stops(&membership.step(stop(4)), 4);
}

#[test]
fn stop_cancels_a_switch_at_every_stage() {
    for length in 0..=4 {
        let (mut worker, _) = run_while_training(switch_inputs(2, 1, 2).into_iter().take(length));
        assert_stops(&worker.step(stop(3)), 3);
        for stale in
            switch_inputs(2, 1, 2)
                .into_iter()
                .chain([next_failed(2), left(2, 2), failed(2)])
        {
            assert_ignored(&worker.step(stale));
        }
        worker.step(worker_state(3));
        assert!(matches!(
            worker.step(prepare(3))[..],
            [Output::BuildCollective { .. }]
        ));
    }
}

#[test]
fn newer_plan_replaces_only_an_uncommitted_one() {
    let [prepare, built, old_go, _] = switch_inputs(2, 1, 2);
    let (mut worker, _) = run_while_training([prepare, built]);
    assert_ignored(&worker.step(prepare_next(2, 1, next_members())));
    assert!(matches!(
        worker.step(prepare_next(3, 1, next_members()))[..],
        [Output::BuildNext { .. }]
    ));
    assert_ignored(&worker.step(next_built(2)));
    assert_ignored(&worker.step(next_failed(2)));
    worker.step(next_built(3));
    worker.step(go(3, 2));
    assert_ignored(&worker.step(prepare_next(4, 1, next_members())));
    let outputs = worker.step(old_go);
    assert!(
        matches!(reports(&outputs)[..], [Report::NextBroken { .. }]),
        "it has no group of attempt 2 any more: {outputs:?}"
    );
}

#[test]
fn switch_must_continue_the_running_generation() {
    assert_ignored(&run_while_training([prepare_next(2, 3, next_members())]).1);
    assert_ignored(&run_while_training([prepare_next(1, 1, next_members())]).1);
    assert_ignored(&run_while_training([done(1), prepare_next(2, 1, next_members())]).1);
    assert_ignored(&run_while_training([failed(1), prepare_next(2, 1, next_members())]).1);
    assert_ignored(&run_inputs([stop(1), prepare_next(2, 1, next_members())]).1);
}

#[test]
fn training_continues_if_the_next_group_cannot_be_built() {
    let (mut worker, outputs) =
        run_while_training([prepare_next(2, 1, next_members()), next_failed(2)]);
    let broken = Report::NextBroken {
        attempt: attempt(2),
        generation: Generation(1),
        reason: "rank 2 was not reached".to_owned(),
        unreachable: vec![Rank(2)],
    };
    assert_eq!(reports(&outputs), [&broken]);
    assert!(matches!(
        worker.step(done(1))[..],
        [Output::Report(Report::Trained { .. })]
    ));
}

#[test]
fn go_for_a_discarded_next_group_is_reported_as_broken() {
    let lost = [
        run_while_training([prepare_next(2, 1, next_members()), next_failed(2), go(2, 2)]),
        run_while_training([
            prepare_next(2, 1, next_members()),
            next_built(2),
            failed(1),
            go(2, 2),
        ]),
    ];
    for (_, outputs) in lost {
        let [Report::NextBroken { reason, .. }] = reports(&outputs)[..] else {
            panic!("{outputs:?}")
        };
        assert!(reason.contains("generation 2"), "{reason}");
    }
}

#[test]
fn group_that_breaks_at_the_switch_is_reported_with_its_own_attempt_and_generation() {
    let [prepare, built, go, _] = switch_inputs(2, 1, 2);
    let joiner = run_inputs([prepare.clone(), built.clone(), go.clone(), failed(2)]);
    for (mut worker, outputs) in [run_while_training([prepare, built, go, failed(2)]), joiner] {
        let broken = Report::Broken {
            attempt: attempt(2),
            generation: Generation(2),
            reason: "lost rank 0".to_owned(),
            unreachable: vec![Rank(0)],
            is_peer_closed: true,
        };
        assert_eq!(reports(&outputs), [&broken]);
        assert_ignored(&worker.step(entered_at(2, 2)));
        assert_stops(&worker.step(stop(3)), 3);
    }
}

#[test]
fn idle_worker_rejects_a_plan_that_omits_it() {
    let (_, outputs) = run_inputs([prepare_next(2, 1, vec![members().remove(0)])]);
    let [Report::NextBroken { reason, .. }] = reports(&outputs)[..] else {
        panic!("{outputs:?}")
    };
    assert!(reason.contains("incarnation 11"), "{reason}");
}
