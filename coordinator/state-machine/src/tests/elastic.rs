//! Tests of jobs that lose workers: eviction, replacement, and the results that outlast them.

mod rollbacks;

use convoy_common::ids::{
    Generation, NodeId, Phase, Position, Rank, SlotIndex, StepIndex, WorkerId, WorkerRef,
};

use super::fixtures::*;
use crate::Rejection;
use crate::actions::{WorkerAction, desired_workers, pending_actions};
use crate::command::{Command, Fence, Formation, Outcome};
use crate::job::WorkerProcess;
use crate::membership::{HistorySummary, Rollback, StartPoint, WorkerState};
use crate::records::Evaluation;
use crate::starts::startup_failure;
use crate::version::ClusterVersion;
use crate::worker_set::WorkerSet;

/// Two workers train generation 1 in an elastic cluster.
fn training() -> Scenario {
    let mut scenario = Scenario::training();
    scenario.apply_ok(Command::SetClusterVersion {
        version: ClusterVersion::ELASTIC,
    });
    scenario
}

fn evict(scenario: &Scenario, worker: u32) -> Command {
    Command::EvictWorker {
        worker: scenario.job().worker_ref(WorkerId(worker)).unwrap(),
        reason: "no heartbeat for 3.0 s".to_owned(),
    }
}

fn replace(scenario: &Scenario) -> Command {
    Command::ReplaceWorkers {
        job: scenario.id.clone(),
        placements: replacements(&scenario.cluster, scenario.job()),
    }
}

fn restore(scenario: &Scenario, counter: u64, checkpoint: Option<u64>) -> Command {
    Command::RestoreFrom {
        job: scenario.id.clone(),
        current: scenario.job().current_generation(),
        attempt: attempt(counter),
        checkpoint: checkpoint.map(StepIndex),
        reason: "no worker is left".to_owned(),
    }
}

/// Commits a checkpoint of this generation and writes its manifest.
fn save_checkpoint(scenario: &mut Scenario, generation: u64, counter: u64, step: u64) {
    let mut key = checkpoint(step, false);
    key.generation = Generation(generation);
    key.attempt = attempt(counter);
    let members = scenario
        .job()
        .generation(key.generation)
        .unwrap()
        .members
        .clone();
    let slices = members
        .iter()
        .map(|member| slice(member.rank.0, 5))
        .collect();
    let worker = members[0].worker.clone();
    let by = Fence {
        worker: worker.clone(),
        generation: key.generation,
        attempt: key.attempt,
    };
    scenario.apply_ok(Command::CommitCheckpoint {
        worker,
        key,
        slices,
    });
    let step = StepIndex(step);
    scenario.apply_ok(Command::ManifestWritten { by, step });
}

/// Asserts that the evicted worker's reports are rejected as stale.
fn assert_reports_rejected(scenario: &mut Scenario, evicted: &WorkerRef, description: &str) {
    let by = Fence {
        worker: evicted.clone(),
        ..worker0_fence(&scenario.id, 1)
    };
    let rejection = Rejection::WorkerHasEnded {
        worker: evicted.clone(),
        description: description.to_owned(),
    };
    assert!(rejection.is_stale(), "no reason to end the job");
    let reports = [
        Command::RecordProgress {
            by: by.clone(),
            progress: progress(3),
        },
        Command::RecordEvaluation {
            by,
            evaluation: evaluation(3, 1),
        },
        Command::CheckpointDeleted {
            worker: evicted.clone(),
            generation: Generation(1),
            step: StepIndex(3),
        },
    ];
    for report in reports {
        scenario.assert_rejected(report, &rejection);
    }
}

#[test]
fn evicted_worker_is_fenced_and_holds_its_slot_until_it_exits() {
    let mut scenario = training();
    let evicted = worker(&scenario.id, 1, 2);
    scenario.apply_ok(evict(&scenario, 1));
    assert_eq!(
        scenario.apply_ok(Command::EvictWorker {
            worker: evicted.clone(),
            reason: String::new()
        }),
        Outcome::Unchanged
    );
    assert_eq!(scenario.cluster.slot_holders().count(), 2);
    let desired = desired_workers(&scenario.cluster, &node("a"), |_| true);
    assert_eq!(desired.len(), 1, "its agent has to end it");
    assert_reports_rejected(&mut scenario, &evicted, "no heartbeat for 3.0 s");
    assert!(
        replacements(&scenario.cluster, scenario.job()).is_empty(),
        "its process may still be there"
    );
    scenario.apply_ok(worker_exited(evicted.clone()));
    let WorkerProcess::Ended(exit_report) = &scenario.job().workers[&WorkerId(1)].process else {
        panic!("it has ended");
    };
    let exit_reason = "no heartbeat for 3.0 s (killed by signal 9 (SIGKILL))";
    assert_eq!(exit_report.description, exit_reason);
    assert_reports_rejected(&mut scenario, &evicted, exit_reason);
    let Outcome::Placed(placed) = scenario.apply_ok(replace(&scenario)) else {
        panic!("its slot is free");
    };
    assert_eq!(placed, [worker(&scenario.id, 1, 3)]);
}

#[test]
fn worker_on_a_lost_node_is_replaced_and_both_incarnations_hold_slots() {
    let mut scenario = Scenario::submitted();
    scenario.apply_ok(Command::SetClusterVersion {
        version: ClusterVersion::ELASTIC,
    });
    scenario.apply_ok(register("b", 2, 1));
    scenario.apply_ok(place_workers(&scenario.id.clone(), &[("a", 0), ("b", 0)]));
    scenario.apply_ok(Command::FormGeneration(formation(scenario.job(), 1, 0)));
    scenario.apply_ok(node_lost("b", 2));
    scenario.apply_ok(evict(&scenario, 1));
    let expected = vec![(WorkerId(1), node("a"), SlotIndex(1))];
    assert_eq!(replacements(&scenario.cluster, scenario.job()), expected);
    scenario.apply_ok(replace(&scenario));
    assert_eq!(scenario.cluster.slot_holders().count(), 3);
    let taken = |node: &NodeId| scenario.cluster.holders_on(node).count();
    assert_eq!((taken(&node("a")), taken(&node("b"))), (2, 1));
    // A new agent on the node proves that the old worker process is gone.
    scenario.apply_ok(register("b", 3, 1));
    assert_eq!(scenario.cluster.slot_holders().count(), 2);
    assert!(scenario.job().departing.is_empty());
    assert!(scenario.job().is_live(&worker(&scenario.id, 1, 3)));
}

#[test]
fn generations_shrink_and_grow_with_the_available_workers() {
    let mut scenario = training();
    scenario.apply_ok(worker_exited(worker(&scenario.id, 1, 2)));
    assert_eq!(
        scenario.apply_ok(Command::FormGeneration(formation(scenario.job(), 2, 5))),
        Outcome::Formed(Generation(2))
    );
    let actions = pending_actions(&scenario.cluster, &worker(&scenario.id, 0, 1));
    assert!(matches!(
        actions[..],
        [WorkerAction::Go {
            generation: Generation(2),
            ..
        }]
    ));
    scenario.apply_ok(replace(&scenario));
    let worker_set = WorkerSet::new(scenario.job(), |_| true);
    assert_eq!(
        (worker_set.lost, worker_set.joiners),
        (vec![], vec![WorkerId(1)])
    );
    scenario.apply_ok(Command::FormGeneration(formation(scenario.job(), 3, 9)));
    assert_eq!(scenario.job().newest_generation().unwrap().members.len(), 2);
}

#[test]
fn surviving_member_writes_the_manifest() {
    let mut scenario = training();
    let slices = vec![slice(0, 5), slice(1, 5)];
    let (first, second) = (worker(&scenario.id, 0, 1), worker(&scenario.id, 1, 2));
    scenario.apply_ok(Command::CommitCheckpoint {
        worker: second.clone(),
        key: checkpoint(4, false),
        slices,
    });
    let writes = |scenario: &Scenario, worker| {
        let actions = pending_actions(&scenario.cluster, worker);
        actions
            .iter()
            .any(|actions| matches!(actions, WorkerAction::WriteManifest(_)))
    };
    assert!(writes(&scenario, &first) && !writes(&scenario, &second));
    scenario.apply_ok(worker_exited(first.clone()));
    assert!(writes(&scenario, &second) && !writes(&scenario, &first));
}

#[test]
fn crashes_at_one_step_are_counted_and_kills_from_outside_are_not() {
    let mut scenario = training();
    let crash = |scenario: &mut Scenario, worker, description: &str| {
        let worker_ref = scenario.job().worker_ref(WorkerId(worker)).unwrap();
        let mut exit_report = sigkill_report();
        exit_report.description = description.to_owned();
        scenario.apply_ok(Command::WorkerEnded {
            agent: agent("a", 1),
            worker: worker_ref,
            exit_report,
        });
    };
    let replace_and_form = |scenario: &mut Scenario, counter, start| {
        scenario.apply_ok(replace(scenario));
        scenario.apply_ok(Command::FormGeneration(formation(
            scenario.job(),
            counter,
            start,
        )));
    };
    crash(&mut scenario, 0, "killed by signal 9 (SIGKILL)");
    assert_eq!(scenario.job().crashes, None);
    replace_and_form(&mut scenario, 2, 5);
    crash(&mut scenario, 1, "killed by signal 11 (SIGSEGV)");
    replace_and_form(&mut scenario, 3, 5);
    crash(&mut scenario, 0, "exit code 101");
    let crashes = scenario.job().crashes.clone().unwrap();
    assert_eq!(
        (crashes.start, crashes.workers),
        (StepIndex(5), vec![WorkerId(1), WorkerId(0)])
    );
    assert_eq!(crashes.shards.len(), SHARDS as usize);
    replace_and_form(&mut scenario, 4, 6);
    crash(&mut scenario, 1, "exit code 101");
    assert_eq!(
        scenario.job().crashes.clone().unwrap().workers,
        [WorkerId(1)],
        "a step was done between"
    );
}

#[test]
fn job_fails_when_all_workers_repeatedly_fail_to_start() {
    let mut scenario = training();
    for worker in [0, 1] {
        let worker_ref = scenario.job().worker_ref(WorkerId(worker)).unwrap();
        scenario.apply_ok(worker_exited(worker_ref));
    }
    for restarts in 0..4 {
        assert_eq!(
            startup_failure(scenario.job()),
            None,
            "after {restarts} lives"
        );
        scenario.apply_ok(replace(&scenario));
        assert_eq!(startup_failure(scenario.job()), None, "they live");
        for worker in [0, 1] {
            let worker_ref = scenario.job().worker_ref(WorkerId(worker)).unwrap();
            scenario.apply_ok(worker_exited(worker_ref));
        }
    }
    let reason = startup_failure(scenario.job()).unwrap().headline;
    assert!(
        reason.contains("4 times in a row") && reason.contains("SIGKILL"),
        "{reason}"
    );
}

#[test]
fn elastic_commands_need_their_cluster_version() {
    let mut scenario = Scenario::training();
    let needed = Rejection::ClusterVersionNeeded {
        needed: ClusterVersion::ELASTIC,
        committed: ClusterVersion::FIRST,
    };
    scenario.assert_rejected(evict(&scenario, 1), &needed);
    scenario.assert_rejected(restore(&scenario, 2, None), &needed);
    scenario.apply_ok(worker_exited(worker(&scenario.id, 1, 2)));
    let too_few = formation(scenario.job(), 2, 5);
    let rejection = Rejection::WrongMemberCount {
        job: scenario.id.clone(),
        given: 1,
        wanted: 2,
    };
    scenario.assert_rejected(Command::FormGeneration(too_few), &rejection);
}

#[test]
fn positions_compare_by_generation_step_and_phase() {
    let position = |generation, step, phase| Position {
        generation: Generation(generation),
        step: StepIndex(step),
        phase,
    };
    let ascending = [
        position(1, 9, Phase::Finish),
        position(2, 3, Phase::Train),
        position(2, 3, Phase::Evaluate),
        position(2, 4, Phase::Train),
    ];
    assert!(ascending.is_sorted_by(|a, b| a < b));
}

#[test]
fn ledger_records_the_step_reached_before_a_rollback() {
    let mut scenario = training();
    save_checkpoint(&mut scenario, 1, 1, 4);
    let by = worker0_fence(&scenario.id, 1);
    scenario.apply_ok(Command::RecordProgress {
        by,
        progress: progress(9),
    });
    scenario.apply_ok(restore(&scenario, 2, Some(4)));
    scenario.apply_ok(Command::FormGeneration(formation(scenario.job(), 3, 4)));
    let ledger = scenario.job().ledger();
    assert_eq!((ledger.samples, ledger.reached), (640, StepIndex(4)));
    let rollback = &ledger.generations[1];
    assert_eq!(rollback.reached, Some(StepIndex(9)));
    assert_eq!(rollback.restored.as_deref(), Some("no worker is left"));
}

#[test]
fn repeated_epoch_report_must_have_the_same_sums() {
    let mut scenario = training();
    let by = worker0_fence(&scenario.id, 1);
    let evaluated = |samples| Command::RecordEvaluation {
        by: by.clone(),
        evaluation: Evaluation {
            epoch: Some(epoch_sums(samples)),
            ..evaluation(10, 91)
        },
    };
    scenario.apply_ok(evaluated(640));
    assert_eq!(scenario.apply_ok(evaluated(640)), Outcome::Unchanged);
    let differs = Rejection::EpochDiffers {
        step: StepIndex(10),
        given: epoch_sums(641),
        recorded: epoch_sums(640),
    };
    scenario.assert_rejected(evaluated(641), &differs);
}

#[test]
fn released_checkpoint_is_deleted_by_the_lowest_live_rank() {
    let mut scenario = training();
    save_checkpoint(&mut scenario, 1, 1, 4);
    save_checkpoint(&mut scenario, 1, 1, 8);
    let job = scenario.id.clone();
    let release = |step| Command::ReleaseCheckpoint {
        job: job.clone(),
        step: StepIndex(step),
    };
    let newest = Rejection::NewestCheckpoint {
        job: job.clone(),
        step: StepIndex(8),
    };
    scenario.assert_rejected(release(8), &newest);
    scenario.apply_ok(release(4));
    assert_eq!(scenario.job().checkpoints.len(), 1);
    let pending = |scenario: &Scenario, worker: u32| {
        let worker = scenario.job().worker_ref(WorkerId(worker)).unwrap();
        let pending = pending_actions(&scenario.cluster, &worker);
        let mut pending = pending.into_iter().filter_map(|pending| match pending {
            WorkerAction::DeleteCheckpoint(checkpoint) => Some(checkpoint.key.step.0),
            WorkerAction::Go { .. }
            | WorkerAction::WriteManifest(_)
            | WorkerAction::Finish { .. } => None,
        });
        pending.next()
    };
    assert_eq!(
        (pending(&scenario, 0), pending(&scenario, 1)),
        (Some(4), None)
    );
    scenario.apply_ok(worker_exited(worker(&job, 0, 1)));
    assert_eq!(pending(&scenario, 1), Some(4));
    let deleted = Command::CheckpointDeleted {
        worker: worker(&job, 1, 2),
        generation: Generation(1),
        step: StepIndex(4),
    };
    assert_eq!(scenario.apply_ok(deleted.clone()), Outcome::Done);
    assert_eq!(scenario.apply_ok(deleted), Outcome::Unchanged);
    assert_eq!(pending(&scenario, 1), None);
}

#[test]
fn late_evaluation_is_inserted_in_step_order() {
    let mut scenario = training();
    scenario.apply_ok(Command::GenerationStarted {
        by: worker0_fence(&scenario.id, 1),
        start: None,
    });
    for step in [8, 4] {
        let by = worker0_fence(&scenario.id, 1);
        let evaluation = evaluation(step, 1);
        scenario.apply_ok(Command::RecordEvaluation { by, evaluation });
    }
    let steps: Vec<u64> = scenario
        .job()
        .evaluations
        .iter()
        .map(|entry| entry.step.0)
        .collect();
    assert_eq!(steps, [4, 8]);
}
