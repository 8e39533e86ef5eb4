//! Tests of fencing: reports from stale workers and agents are rejected.

use convoy_common::ids::{Generation, Incarnation, StepIndex};

use super::fixtures::*;
use crate::Rejection;
use crate::codec::{read_snapshot, write_snapshot};
use crate::command::{AgentRef, Command, Fence};
use crate::records::CheckpointKey;

/// Sample worker reports with this fence.
fn reports(by: &Fence) -> Vec<Command> {
    let key = CheckpointKey {
        generation: by.generation,
        attempt: by.attempt,
        ..checkpoint(10, false)
    };
    vec![
        Command::GenerationStarted {
            by: by.clone(),
            start: None,
        },
        Command::RecordProgress {
            by: by.clone(),
            progress: progress(1),
        },
        Command::RecordEvaluation {
            by: by.clone(),
            evaluation: evaluation(10, 50),
        },
        Command::CommitCheckpoint {
            worker: by.worker.clone(),
            key,
            slices: vec![slice(0, 5), slice(1, 5)],
        },
        Command::ManifestWritten {
            by: by.clone(),
            step: StepIndex(10),
        },
    ]
}

#[test]
fn reports_of_an_older_incarnation_are_rejected() {
    let mut scenario = Scenario::training();
    let given = worker(&scenario.id, 0, 0);
    let stale = Rejection::StaleIncarnation {
        given: given.clone(),
        current: Incarnation(1),
    };
    assert!(stale.is_stale());
    let by = Fence {
        worker: given.clone(),
        ..worker0_fence(&scenario.id, 1)
    };
    let process = [worker_started(given.clone()), worker_exited(given)];
    for report in reports(&by).into_iter().chain(process) {
        scenario.assert_rejected(report, &stale);
    }
}

#[test]
fn reports_of_another_generation_are_rejected() {
    let mut scenario = Scenario::training();
    for given in [0, 2].map(Generation) {
        let stale = Rejection::StaleGeneration {
            job: scenario.id.clone(),
            given,
            current: Generation(1),
        };
        assert!(stale.is_stale());
        for report in reports(&worker0_fence(&scenario.id, given.0)) {
            scenario.assert_rejected(report, &stale);
        }
    }
}

#[test]
fn reports_of_another_attempt_are_rejected() {
    let mut scenario = Scenario::training();
    for (given, is_stale) in [(0, true), (2, false)] {
        let rejection = Rejection::WrongAttempt {
            job: scenario.id.clone(),
            generation: Generation(1),
            given: attempt(given),
            formed: attempt(1),
        };
        assert_eq!(rejection.is_stale(), is_stale);
        let by = Fence {
            attempt: attempt(given),
            ..worker0_fence(&scenario.id, 1)
        };
        for report in reports(&by) {
            scenario.assert_rejected(report, &rejection);
        }
    }
}

#[test]
fn results_come_from_the_newest_generation_that_started() {
    let mut scenario = Scenario::training();
    scenario.apply_ok(Command::FormGeneration(formation(scenario.job(), 2, 10)));
    let second = Fence {
        attempt: attempt(2),
        ..worker0_fence(&scenario.id, 2)
    };
    let results = |by: &Fence| reports(by).into_iter().skip(1).take(2);
    let unstarted = Rejection::NotStarted {
        job: scenario.id.clone(),
        generation: Generation(2),
    };
    for report in results(&second) {
        scenario.assert_rejected(report, &unstarted);
    }
    let first = worker0_fence(&scenario.id, 1);
    let progress_of_first = results(&first).next().unwrap();
    scenario.apply_ok(progress_of_first);
    scenario.apply_ok(Command::GenerationStarted {
        by: second.clone(),
        start: None,
    });
    let stale = Rejection::StaleGeneration {
        job: scenario.id.clone(),
        given: Generation(1),
        current: Generation(2),
    };
    for report in results(&first) {
        scenario.assert_rejected(report, &stale);
    }
    results(&second).for_each(|report| {
        scenario.apply_ok(report);
    });
    let finish = Command::FinishJob {
        job: scenario.id.clone(),
        generation: Generation(1),
        evaluation: None,
        checkpoint: StepIndex(10),
    };
    scenario.assert_rejected(finish, &stale);
}

#[test]
fn member_of_an_older_generation_can_commit_its_slow_checkpoint() {
    let mut scenario = Scenario::training();
    scenario.apply_ok(Command::FormGeneration(formation(scenario.job(), 2, 10)));
    let first = worker0_fence(&scenario.id, 1);
    let checkpoint = reports(&first).remove(3);
    scenario.apply_ok(checkpoint);
    scenario.apply_ok(reports(&first).remove(4));
}

#[test]
fn reports_of_a_non_member_are_rejected() {
    let mut scenario = Scenario::training();
    // Patch a snapshot so that the generation lists an older incarnation of the worker.
    let mut state = Vec::new();
    write_snapshot(&scenario.cluster, &mut state).unwrap();
    let names = ["generations", "members", "worker", "incarnation"];
    let offset = names.iter().fold(0, |from, name| {
        let mut rest = state[from..].windows(name.len());
        let found = rest.position(|part| part == name.as_bytes()).unwrap();
        from + found + name.len()
    });
    assert_eq!(state[offset], 1, "the number of its first life");
    state[offset] = 0;
    scenario.cluster = read_snapshot(&state[..]).unwrap();
    let by = worker0_fence(&scenario.id, 1);
    let not_a_member = Rejection::NotAMember {
        worker: by.worker.clone(),
        generation: Generation(1),
    };
    for report in reports(&by) {
        scenario.assert_rejected(report, &not_a_member);
    }
}

#[test]
fn reports_of_a_replaced_agent_are_rejected() {
    let mut scenario = Scenario::placed();
    scenario.apply_ok(register("a", 9, 2));
    let worker = worker(&scenario.id, 0, 1);
    let stale = Rejection::AgentReplaced {
        node: node("a"),
        given: 1,
        current: 9,
    };
    assert!(stale.is_stale());
    for report in [
        worker_started(worker.clone()),
        worker_exited(worker),
        node_lost("a", 1),
    ] {
        scenario.assert_rejected(report, &stale);
    }
}

#[test]
fn agent_cannot_report_on_workers_of_another_node() {
    let mut scenario = Scenario::placed();
    scenario.apply_ok(register("b", 1, 2));
    let other_agent: AgentRef = agent("b", 1);
    let worker = worker(&scenario.id, 0, 1);
    let report = Command::WorkerEnded {
        agent: other_agent,
        worker: worker.clone(),
        exit_report: sigkill_report(),
    };
    let elsewhere = Rejection::OnAnotherNode {
        worker,
        given: node("b"),
        current: node("a"),
    };
    scenario.assert_rejected(report, &elsewhere);
}
