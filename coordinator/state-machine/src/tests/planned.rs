//! Tests of planned switches, which change a job's workers without stopping training, and of node
//! drains.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{Generation, Rank, StepIndex, WorkerId, WorkerRef};

use super::fixtures::*;
use crate::Rejection;
use crate::actions::{WorkerAction, pending_actions};
use crate::command::{Command, Fence, Formation, Outcome, PlannedFormation};
use crate::membership::{Candidate, HistorySummary, SwitchAttempt, next_workers};
use crate::records::Member;
use crate::scheduler::WaitReason;
use crate::time::MonotonicTime;
use crate::version::ClusterVersion;
use crate::worker_set::WorkerSet;

/// A job of three workers (0 and 1 on node `a`, 2 on node `b`), of which `members` train
/// generation 1.
fn training(members: &[u32]) -> Scenario {
    let mut scenario = Scenario::submitted();
    scenario.apply_ok(Command::SetClusterVersion {
        version: ClusterVersion::ELASTIC,
    });
    scenario.apply_ok(register("b", 1, 1));
    scenario.apply_ok(submit(2, 3));
    scenario.id = job("digits-2");
    scenario.apply_ok(place_workers(
        &scenario.id.clone(),
        &[("a", 0), ("a", 1), ("b", 0)],
    ));
    let first = Formation {
        members: ranked_members(&scenario, members),
        ..formation(scenario.job(), 1, 0)
    };
    scenario.apply_ok(Command::FormGeneration(first));
    let by = fence(&scenario, members[0], 1, 1);
    scenario.apply_ok(Command::GenerationStarted { by, start: None });
    scenario
}

fn worker_ref(scenario: &Scenario, index: u32) -> WorkerRef {
    scenario.job().worker_ref(WorkerId(index)).unwrap()
}

fn candidates(scenario: &Scenario, workers: &[u32]) -> BTreeMap<WorkerId, Candidate> {
    let candidate = |index: &u32| {
        let candidate = Candidate {
            worker: worker_ref(scenario, *index),
            node: node("a"),
            data_address: format!("127.0.0.1:{}", 9_000 + index),
            build: "0.1.0".to_owned(),
            numerics: None,
            shard_us: 0,
            supports_spares: true,
            is_leaving: false,
            is_on_slow_node: false,
        };
        (WorkerId(*index), candidate)
    };
    workers.iter().map(candidate).collect()
}

fn ranked_members(scenario: &Scenario, workers: &[u32]) -> Vec<Member> {
    switch_attempt(scenario, 9, workers)
        .next_generation()
        .members
        .clone()
}

fn switch_attempt(scenario: &Scenario, counter: u64, workers: &[u32]) -> SwitchAttempt {
    let next = candidates(scenario, workers);
    SwitchAttempt::new(
        attempt(counter),
        scenario.job(),
        &next,
        MonotonicTime::from_ms(0),
    )
}

fn plan(scenario: &Scenario, counter: u64, workers: &[u32]) -> Command {
    Command::PlanGeneration(PlannedFormation {
        job: scenario.id.clone(),
        current: scenario.job().current_generation(),
        attempt: attempt(counter),
        members: ranked_members(scenario, workers),
        numerics: None,
    })
}

fn fence(scenario: &Scenario, index: u32, generation: u64, counter: u64) -> Fence {
    Fence {
        worker: worker_ref(scenario, index),
        generation: Generation(generation),
        attempt: attempt(counter),
    }
}

fn switched(scenario: &Scenario, index: u32, generation: u64, counter: u64, step: u64) -> Command {
    Command::GenerationStarted {
        by: fence(scenario, index, generation, counter),
        start: Some(StepIndex(step)),
    }
}

/// The generations for which the worker has a pending `Go`.
fn go_generations(scenario: &Scenario, index: u32) -> Vec<u64> {
    let actions = pending_actions(&scenario.cluster, &worker_ref(scenario, index));
    let go_generations = actions.into_iter().filter_map(|actions| match actions {
        WorkerAction::Go { generation, .. } => Some(generation.0),
        WorkerAction::WriteManifest(_)
        | WorkerAction::DeleteCheckpoint(_)
        | WorkerAction::Finish { .. } => None,
    });
    go_generations.collect()
}

fn history(scenario: &Scenario) -> Vec<(u64, u64)> {
    let parts = scenario.job().history();
    parts
        .map(|part| (part.generation.number.0, part.generation.start.0))
        .collect()
}

/// The workers of the next generation, assuming that all live workers are connected.
fn next_worker_ids(scenario: &Scenario, leaving: &[u32]) -> Option<Vec<u32>> {
    let worker_set = WorkerSet::new(scenario.job(), |_| true);
    let next = next_workers(scenario.job(), &worker_set, |worker| {
        leaving.contains(&worker.worker.0)
    })?;
    Some(next.iter().map(|worker| worker.worker.0).collect())
}

#[test]
fn planned_generation_enters_the_history_when_its_start_is_reported() {
    let mut scenario = training(&[0, 1]);
    assert_eq!(
        scenario.apply_ok(plan(&scenario, 2, &[0, 1, 2])),
        Outcome::Planned(Generation(2))
    );
    assert_eq!(scenario.job().current_generation(), Generation(1));
    assert_eq!(
        [0, 1, 2].map(|index| go_generations(&scenario, index)),
        [vec![1, 2], vec![1, 2], vec![2]]
    );
    let evaluated =
        |scenario: &Scenario, index, generation, counter, step| Command::RecordEvaluation {
            by: fence(scenario, index, generation, counter),
            evaluation: evaluation(step, 50),
        };
    let early = Rejection::StaleGeneration {
        job: scenario.id.clone(),
        given: Generation(2),
        current: Generation(1),
    };
    scenario.assert_rejected(evaluated(&scenario, 2, 2, 2, 9), &early);
    assert_eq!(
        scenario.apply_ok(switched(&scenario, 2, 2, 2, 7)),
        Outcome::Done
    );
    assert_eq!(
        scenario.apply_ok(switched(&scenario, 0, 2, 2, 7)),
        Outcome::Unchanged
    );
    assert_eq!(history(&scenario), [(2, 7), (1, 0)]);
    assert_eq!(go_generations(&scenario, 0), [2]);
    // Generation 1 may still report its results just after the switch.
    scenario.apply_ok(evaluated(&scenario, 0, 1, 1, 6));
    scenario.assert_rejected(
        evaluated(&scenario, 0, 1, 1, 8),
        &Rejection::StaleGeneration {
            job: scenario.id.clone(),
            given: Generation(1),
            current: Generation(2),
        },
    );
}

#[test]
fn plan_is_rejected_if_stale_duplicate_or_without_a_running_generation() {
    let mut scenario = training(&[0, 1]);
    scenario.assert_rejected(
        plan(&scenario, 1, &[0]),
        &Rejection::StaleAttempt {
            job: scenario.id.clone(),
            given: attempt(1),
            newest: attempt(1),
        },
    );
    scenario.apply_ok(plan(&scenario, 2, &[0]));
    scenario.assert_rejected(
        plan(&scenario, 3, &[1]),
        &Rejection::PlannedAlready {
            job: scenario.id.clone(),
            planned: Generation(2),
        },
    );
    scenario.apply_ok(Command::FormGeneration(formation(scenario.job(), 4, 5)));
    scenario.assert_rejected(
        plan(&scenario, 5, &[1]),
        &Rejection::NotStarted {
            job: scenario.id.clone(),
            generation: Generation(3),
        },
    );
}

#[test]
fn number_of_a_generation_that_never_started_is_not_reused() {
    let mut scenario = training(&[0, 1]);
    scenario.apply_ok(plan(&scenario, 2, &[0, 1, 2]));
    let formed = scenario.apply_ok(Command::FormGeneration(formation(scenario.job(), 3, 5)));
    assert_eq!(formed, Outcome::Formed(Generation(3)));
    assert_eq!(history(&scenario), [(3, 5), (1, 0)]);
    scenario.assert_rejected(
        switched(&scenario, 0, 2, 2, 4),
        &Rejection::StaleGeneration {
            job: scenario.id.clone(),
            given: Generation(2),
            current: Generation(3),
        },
    );
}

#[test]
fn unreported_switch_is_recovered_from_worker_positions() {
    let mut scenario = training(&[0, 1]);
    scenario.apply_ok(plan(&scenario, 2, &[0, 1, 2]));
    // Worker 1 switched after 7 steps and ran two more; worker 0 did not switch.
    let mut ahead = worker_state(9);
    ahead.position.generation = Generation(2);
    ahead.generation_start = StepIndex(7);
    let mut behind = worker_state(7);
    behind.position.generation = Generation(1);
    let start = HistorySummary::from_job(scenario.job())
        .start(&[(Rank(0), &behind), (Rank(1), &ahead)])
        .unwrap();
    assert_eq!(
        (start.parent, start.parent_start, start.step),
        (Generation(2), Some(StepIndex(7)), StepIndex(9))
    );
    let formation = Formation {
        parent: start.parent,
        parent_start: start.parent_start,
        current: Some(Generation(1)),
        ..formation(scenario.job(), 3, 9)
    };
    let too_early = Formation {
        start: StepIndex(6),
        ..formation.clone()
    };
    scenario.assert_rejected(
        Command::FormGeneration(too_early),
        &Rejection::StartBeforeParent {
            job: scenario.id.clone(),
            given: StepIndex(6),
            parent_start: StepIndex(7),
        },
    );
    scenario.apply_ok(Command::FormGeneration(formation));
    assert_eq!(history(&scenario), [(3, 9), (2, 7), (1, 0)]);
}

#[test]
fn ending_a_job_drops_its_planned_generation() {
    let mut scenario = training(&[0, 1]);
    scenario.apply_ok(plan(&scenario, 2, &[0, 1, 2]));
    scenario.apply_ok(Command::CancelJob {
        job: scenario.id.clone(),
        reason: "no more".to_owned(),
    });
    assert_eq!(scenario.job().planned, None);
    let joiner_actions = pending_actions(&scenario.cluster, &worker_ref(&scenario, 2));
    assert!(
        matches!(joiner_actions[..], [WorkerAction::Finish { .. }]),
        "{joiner_actions:?}"
    );
}

#[test]
fn job_that_all_workers_left_resumes_from_its_checkpoint_without_a_rollback() {
    let mut scenario = training(&[0, 1]);
    scenario.apply_ok(plan(&scenario, 2, &[]));
    // A leaving worker may also report the switch.
    scenario.apply_ok(switched(&scenario, 1, 2, 2, 7));
    assert!(scenario.job().is_vacant() && !scenario.job().is_saved());
    assert_eq!(
        status_message(&scenario.cluster, &scenario.id),
        "saving a checkpoint of step 7 before all workers stop"
    );
    let worker_set = WorkerSet::new(scenario.job(), |worker| worker.worker.0 != 1);
    assert_eq!(worker_set.absent, [WorkerId(1)], "it still saves the state");
    let key = checkpoint(7, false);
    scenario.apply_ok(Command::CommitCheckpoint {
        worker: worker_ref(&scenario, 0),
        key,
        slices: vec![slice(0, 5), slice(1, 5)],
    });
    let actions = pending_actions(&scenario.cluster, &worker_ref(&scenario, 0));
    assert!(
        matches!(actions[..], [WorkerAction::WriteManifest(_)]),
        "{actions:?}"
    );
    let by = fence(&scenario, 0, 1, 1);
    let step = StepIndex(7);
    scenario.apply_ok(Command::ManifestWritten { by, step });
    assert!(scenario.job().is_saved());
    let fresh = worker_state(0);
    let start = HistorySummary::from_job(scenario.job())
        .start(&[(Rank(0), &fresh)])
        .unwrap();
    assert_eq!((start.parent, start.step), (Generation(2), StepIndex(7)));
    assert!(start.source.unwrap().restore.is_some());
}

#[test]
fn next_generation_adds_joiners_and_drops_leaving_workers() {
    let scenario = training(&[0, 1]);
    assert_eq!(
        next_worker_ids(&scenario, &[]),
        Some(vec![0, 1, 2]),
        "2 came"
    );
    assert_eq!(next_worker_ids(&scenario, &[2]), None, "it is about to go");
    assert_eq!(next_worker_ids(&scenario, &[1]), Some(vec![0, 2]));
    assert_eq!(
        next_worker_ids(&scenario, &[0, 1]),
        Some(vec![0, 1, 2]),
        "2 takes the state over first"
    );
    assert_eq!(next_worker_ids(&scenario, &[0, 1, 2]), Some(vec![]));
    let complete = training(&[0, 1, 2]);
    assert_eq!(next_worker_ids(&complete, &[]), None);
    assert_eq!(next_worker_ids(&complete, &[0, 1]), Some(vec![2]));
}

#[test]
fn plan_is_proposed_once_the_members_of_both_generations_are_ready() {
    let scenario = training(&[0, 1]);
    let mut switch = switch_attempt(&scenario, 2, &[1, 2]);
    let next_generation = switch.next_generation();
    assert_eq!(
        (next_generation.source, &next_generation.receivers[..]),
        (Rank(0), &[Rank(1)][..])
    );
    let late: Vec<&WorkerRef> = switch.late_joiners().collect();
    assert_eq!(late, [&worker_ref(&scenario, 2)]);
    switch
        .on_ready(&worker_ref(&scenario, 0), attempt(1))
        .unwrap_err();
    for (index, is_last) in [(0, false), (2, false), (2, false), (1, true), (1, false)] {
        let command = switch
            .on_ready(&worker_ref(&scenario, index), attempt(2))
            .unwrap();
        assert_eq!(command.is_some(), is_last, "worker {index}");
    }
}

#[test]
fn only_joiners_are_blamed_for_a_failed_switch() {
    let scenario = training(&[0, 1]);
    let switch = switch_attempt(&scenario, 2, &[0, 1, 2]);
    let suspects = |reporter, rank| {
        let suspects = switch.suspects(&worker_ref(&scenario, reporter), &[Rank(rank)]);
        let ids: BTreeSet<u32> = suspects.iter().map(|worker| worker.worker.0).collect();
        ids.into_iter().collect::<Vec<u32>>()
    };
    assert_eq!(suspects(0, 2), [2]);
    assert_eq!(suspects(2, 0), [2]);
    assert!(suspects(0, 1).is_empty());
}

#[test]
fn draining_node_takes_no_workers_until_the_drain_ends() {
    let mut scenario = Scenario::submitted();
    scenario.apply_ok(Command::SetClusterVersion {
        version: ClusterVersion::ELASTIC,
    });
    let drain = |reason: Option<&str>| Command::DrainNode {
        node: node("a"),
        reason: reason.map(str::to_owned),
    };
    scenario.apply_ok(drain(Some("new disks")));
    let Decision::Wait(Some(reason @ WaitReason::Draining { .. })) =
        decide(&scenario.cluster, scenario.job())
    else {
        panic!("nothing takes workers");
    };
    assert_eq!(
        reason.to_string(),
        "waiting for 2 worker slots: no node accepts workers; node a is draining: new disks"
    );
    let rejection = Rejection::NodeDrains {
        node: node("a"),
        reason: "new disks".to_owned(),
    };
    scenario.assert_rejected(
        place_workers(&scenario.id.clone(), &[("a", 0), ("a", 1)]),
        &rejection,
    );
    // A requested drain survives an agent restart.
    scenario.apply_ok(register("a", 2, 2));
    assert!(!scenario.cluster.node(&node("a")).unwrap().accepts_workers());
    scenario.apply_ok(drain(None));
    assert_eq!(scenario.apply_ok(drain(None)), Outcome::Unchanged);
    assert!(matches!(
        decide(&scenario.cluster, scenario.job()),
        Decision::Place(_)
    ));
}

#[test]
fn node_with_a_leaving_agent_takes_workers_again_after_a_restart() {
    let mut scenario = training(&[0, 1]);
    scenario.apply_ok(Command::AgentLeaves {
        agent: agent("a", 1),
        reason: "its agent received SIGTERM".to_owned(),
    });
    // Reconnecting with the same incarnation does not end the drain.
    scenario.apply_ok(register("a", 1, 2));
    let worker = worker_ref(&scenario, 1);
    assert!(scenario.cluster.leave_reason(&worker).is_some());
    scenario.apply_ok(Command::EvictWorker {
        worker: worker.clone(),
        reason: "its node drains".to_owned(),
    });
    scenario.apply_ok(worker_exited(worker));
    assert!(replacements(&scenario.cluster, scenario.job()).is_empty());
    scenario.apply_ok(register("a", 2, 2));
    assert!(scenario.cluster.node(&node("a")).unwrap().accepts_workers());
}

#[test]
fn drained_joiner_does_not_count_as_a_failed_start() {
    let mut scenario = training(&[0, 1]);
    let failed = |scenario: &mut Scenario| {
        let evict = Command::EvictWorker {
            worker: worker_ref(scenario, 2),
            reason: "gone".to_owned(),
        };
        scenario.apply_ok(evict);
        scenario.job().failed_starts_after(WorkerId(2))
    };
    scenario.apply_ok(Command::DrainNode {
        node: node("b"),
        reason: Some("new disks".to_owned()),
    });
    assert_eq!(failed(&mut scenario), 0);
    let mut scenario = training(&[0, 1]);
    assert_eq!(failed(&mut scenario), 1);
}
