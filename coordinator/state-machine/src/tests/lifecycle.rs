//! Tests of a job's lifecycle: submission, placement, forming a generation and finishing.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::ids::{EpochIndex, Generation, JobId, ShardIndex, StepIndex, WorkerId};
use convoy_common::worker_stage::WorkerStage;

use super::fixtures::*;
use crate::actions::{WorkerAction, describe_outcome, desired_workers, pending_actions};
use crate::command::{Command, Outcome};
use crate::job::PhaseName;
use crate::membership::{
    Candidate, FormationAttempt, FormationError, FormationInput, FormationStep, HistorySummary,
    WorkerState,
};
use crate::records::{CheckpointKey, DatasetFingerprint, Progress};
use crate::slices::SliceCollector;
use crate::time::MonotonicTime;
use crate::view::{LiveState, job_summary, job_view};
use crate::{Cluster, Rejection};

fn start_forming(scenario: &Scenario) -> FormationAttempt {
    start_forming_with(scenario, scenario.job().dataset.clone())
}

fn start_forming_with(
    scenario: &Scenario,
    dataset: Option<DatasetFingerprint>,
) -> FormationAttempt {
    let live = scenario.job().live_workers().collect::<Vec<_>>();
    let candidates = live.into_iter().map(|worker| {
        let candidate = Candidate {
            shard_us: 0,
            supports_spares: true,
            is_leaving: false,
            is_on_slow_node: false,
            node: node(&format!("n{}", worker.worker)),
            data_address: format!("127.0.0.1:{}", 9_000 + worker.worker.0),
            build: "0.1.0".to_owned(),
            numerics: None,
            worker,
        };
        (candidate.worker.worker, candidate)
    });
    let input = FormationInput {
        job: scenario.id.clone(),
        current: scenario.job().current_generation(),
        history: HistorySummary::from_job(scenario.job()),
        dataset,
        shard_planner: crate::membership::ShardPlanner::from_job(scenario.job()),
        candidates: candidates.collect::<BTreeMap<_, _>>(),
    };
    FormationAttempt::new(attempt(1), input, MonotonicTime::from_ms(0))
}

#[test]
fn job_runs_from_submission_to_completion() {
    let mut scenario = Scenario::submitted();
    let id = scenario.id.clone();
    let Decision::Place(slots) = decide(&scenario.cluster, scenario.job()) else {
        panic!("two slots are free");
    };
    scenario.apply_ok(Command::PlaceWorkers {
        job: id.clone(),
        slots,
    });
    let (first, second) = (worker(&id, 0, 1), worker(&id, 1, 2));
    let desired = desired_workers(&scenario.cluster, &node("a"), |_| false);
    let desired: Vec<_> = desired
        .into_iter()
        .map(|assignment| assignment.worker)
        .collect();
    assert_eq!(desired, [first.clone(), second.clone()]);

    form(&mut scenario);
    let go = WorkerAction::Go {
        attempt: attempt(1),
        generation: Generation(1),
    };
    assert_eq!(pending_actions(&scenario.cluster, &second), [go]);
    scenario.apply_ok(Command::GenerationStarted {
        by: worker0_fence(&id, 1),
        start: None,
    });
    finish(&mut scenario);
    assert!(matches!(
        pending_actions(&scenario.cluster, &second)[..],
        [WorkerAction::Finish { .. }]
    ));
    assert_eq!(
        describe_outcome(scenario.job()),
        "trained 3 epochs in 30 steps; test accuracy 91.00%, loss 0.4000; final checkpoint in /c/digits-1/step-00000030"
    );
    assert!(desired_workers(&scenario.cluster, &node("a"), |_| false).is_empty());
    assert_eq!(
        desired_workers(&scenario.cluster, &node("a"), |_| true).len(),
        2
    );
    scenario.apply_ok(worker_exited(first));
    assert_eq!(scenario.cluster.slot_holders().count(), 1);
}

/// Forms and commits the first generation of the two workers.
fn form(scenario: &mut Scenario) {
    let (first, second) = (worker(&scenario.id, 0, 1), worker(&scenario.id, 1, 2));
    let mut formation_attempt = start_forming(scenario);
    assert_eq!(
        formation_attempt.on_stopped(&first, attempt(1), worker_state(0)),
        Ok(FormationStep::Wait)
    );
    let Ok(FormationStep::Prepare(plan)) =
        formation_attempt.on_stopped(&second, attempt(1), worker_state(0))
    else {
        panic!("all have stopped");
    };
    assert_eq!(plan.members[1].shards, [ShardIndex(2), ShardIndex(3)]);
    assert_eq!(
        formation_attempt.on_ready(&second, attempt(1), digest(1)),
        Ok(FormationStep::Wait)
    );
    let Ok(FormationStep::Form(formation)) =
        formation_attempt.on_ready(&first, attempt(1), digest(1))
    else {
        panic!("all are ready");
    };
    assert_eq!(
        scenario.apply_ok(Command::FormGeneration(formation)),
        Outcome::Formed(Generation(1))
    );
    assert_eq!(scenario.job().build.as_deref(), Some("0.1.0"));
}

/// Finishes a started job after all three epochs.
fn finish(scenario: &mut Scenario) {
    finish_after(scenario, 3);
}

/// Finishes a started job after `epochs` epochs.
fn finish_after(scenario: &mut Scenario, epochs: u32) {
    let last = || CheckpointKey {
        epoch: EpochIndex(epochs),
        ..checkpoint(30, true)
    };
    let (id, generation) = (scenario.id.clone(), Generation(1));
    let evaluated = |evaluation| Command::RecordEvaluation {
        by: worker0_fence(&id, 1),
        evaluation,
    };
    assert_eq!(
        scenario.apply_ok(evaluated(evaluation(30, 91))),
        Outcome::Done
    );
    assert_eq!(
        scenario.apply_ok(evaluated(evaluation(30, 91))),
        Outcome::Unchanged
    );
    let mut collector = SliceCollector::default();
    assert_eq!(
        collector.on_written(&worker(&id, 1, 2), last(), slice(1, 5), 2),
        None
    );
    let commit = collector
        .on_written(&worker(&id, 0, 1), last(), slice(0, 5), 2)
        .unwrap();
    scenario.apply_ok(commit);
    let actions = pending_actions(&scenario.cluster, &worker(&id, 0, 1));
    assert!(
        matches!(&actions[..], [WorkerAction::Go { .. }, WorkerAction::WriteManifest(written)] if written.key.step == StepIndex(30))
    );
    assert!(
        matches!(
            pending_actions(&scenario.cluster, &worker(&id, 1, 2))[..],
            [WorkerAction::Go { .. }]
        ),
        "only rank 0 writes"
    );
    let step = StepIndex(30);
    let finish = Command::FinishJob {
        job: id.clone(),
        generation,
        evaluation: Some(step),
        checkpoint: step,
    };
    scenario.assert_rejected(
        finish.clone(),
        &Rejection::ManifestMissing {
            job: id.clone(),
            step,
        },
    );
    let by = worker0_fence(&id, 1);
    scenario.apply_ok(Command::ManifestWritten { by, step });
    scenario.apply_ok(finish);
}

#[test]
fn finished_job_shows_all_epochs_as_complete() {
    let mut scenario = Scenario::training();
    let last = Progress {
        epoch: EpochIndex(2),
        ..progress(30)
    };
    scenario.apply_ok(Command::RecordProgress {
        by: worker0_fence(&scenario.id, 1),
        progress: last,
    });
    let epochs = |scenario: &Scenario| {
        let view = with_committed_progress(scenario.job(), |live| {
            job_view(&scenario.cluster, scenario.job(), live)
        });
        let summary = with_committed_progress(scenario.job(), |live| {
            job_summary(&scenario.cluster, scenario.job(), live)
        });
        [view.progress.unwrap().epoch, summary.epoch.unwrap()]
    };
    assert_eq!(epochs(&scenario), [EpochIndex(2); 2]);
    finish(&mut scenario);
    assert_eq!(epochs(&scenario), [EpochIndex(3); 2]);
}

#[test]
fn early_stopped_job_reports_how_many_epochs_it_trained() {
    let mut scenario = Scenario::training();
    finish_after(&mut scenario, 2);
    let message = describe_outcome(scenario.job());
    let expected = "trained 2 of 3 epochs (no further improvement) in 30 steps; ";
    assert!(message.starts_with(expected), "{message}");
}

#[test]
fn waiting_job_reports_how_many_slots_are_missing() {
    let mut cluster = Cluster::default();
    cluster.apply(submit(1, 2)).unwrap();
    let id = job("digits-1");
    let text = "waiting for 2 worker slots: no node is connected; the job can't fit on the \
                current nodes, and does not block other jobs";
    assert!(status_message(&cluster, &id).starts_with(text));
    cluster.apply(register("a", 1, 1)).unwrap();
    let text =
        "waiting for 1 more worker slot: 2 needed, 1 free on 1 node with 1 slot; the job can't fit";
    assert!(status_message(&cluster, &id).starts_with(text));
    for sequence in 2..=3 {
        cluster.apply(submit(sequence, 1)).unwrap();
    }
    assert_eq!(
        status_message(&cluster, &job("digits-2")),
        "being assigned slots"
    );
    let text = "waiting behind job digits-2, which was submitted earlier";
    assert_eq!(status_message(&cluster, &job("digits-3")), text);
}

#[test]
fn job_is_placed_on_as_few_nodes_as_possible() {
    let mut scenario = Scenario::submitted();
    scenario.apply_ok(register("b", 2, 1));
    scenario.apply_ok(register("c", 3, 3));
    scenario.apply_ok(submit(2, 3));
    let large = scenario.cluster.job(&job("digits-2")).unwrap();
    let Decision::Place(slots) = decide(&scenario.cluster, large) else {
        panic!("six slots are free");
    };
    assert!(
        slots.iter().all(|(slot_node, _)| *slot_node == node("c")),
        "{slots:?}"
    );
}

#[test]
fn a_cancelled_job_keeps_its_slots_until_its_workers_are_gone() {
    let mut scenario = Scenario::placed();
    let cancel = Command::CancelJob {
        job: scenario.id.clone(),
        reason: "Ctrl-C".to_owned(),
    };
    assert_eq!(scenario.apply_ok(cancel.clone()), Outcome::Done);
    assert_eq!(scenario.apply_ok(cancel), Outcome::Unchanged);
    scenario.apply_ok(submit(2, 2));
    let next = job("digits-2");
    let text = "waiting for 2 more worker slots: 2 needed, 0 free on 1 node with 2 slots; other workers are releasing their slots";
    assert_eq!(status_message(&scenario.cluster, &next), text);
    for (index, incarnation) in [(0, 1), (1, 2)] {
        scenario.apply_ok(worker_exited(worker(&scenario.id, index, incarnation)));
    }
    scenario.apply_ok(place_workers(&next, &[("a", 0), ("a", 1)]));
    let newest = scenario
        .cluster
        .job(&next)
        .unwrap()
        .worker_ref(WorkerId(1))
        .unwrap();
    assert_eq!(
        newest,
        worker(&next, 1, 4),
        "incarnations are never given out twice"
    );
}

#[test]
fn agent_restart_ends_its_workers() {
    let mut scenario = Scenario::placed();
    scenario.apply_ok(worker_started(worker(&scenario.id, 0, 1)));
    scenario.apply_ok(register("a", 9, 2));
    assert_eq!(scenario.job().live_workers().count(), 0);
    let old = Rejection::AgentReplaced {
        node: node("a"),
        given: 1,
        current: 9,
    };
    scenario.assert_rejected(register("a", 1, 2), &old);
}

#[test]
fn a_lost_node_that_comes_back_keeps_its_workers() {
    let mut scenario = Scenario::placed();
    scenario.apply_ok(node_lost("a", 1));
    assert_eq!(
        scenario.job().live_workers().count(),
        2,
        "an agent's silence alone evicts nobody"
    );
    assert_eq!(scenario.apply_ok(register("a", 1, 2)), Outcome::Done);
    assert_eq!(scenario.apply_ok(register("a", 1, 2)), Outcome::Unchanged);
}

/// The error when worker 0 reports the default state and worker 1 reports `other`.
fn formation_error(
    formation_attempt: &mut FormationAttempt,
    id: &JobId,
    other: WorkerState,
) -> Box<FormationError> {
    formation_attempt
        .on_stopped(&worker(id, 0, 1), attempt(1), worker_state(0))
        .unwrap();
    formation_attempt
        .on_stopped(&worker(id, 1, 2), attempt(1), other)
        .unwrap_err()
}

#[test]
fn workers_with_different_data_form_no_generation() {
    let scenario = Scenario::placed();
    let mut fewer_samples = worker_state(0);
    fewer_samples.dataset.train_samples = 639;
    let mut other_hash = worker_state(0);
    other_hash.dataset.index_hash = digest(0x66);
    let expected_dataset = worker_state(0).dataset;
    for other in [fewer_samples, other_hash] {
        let text = format!(
            "worker 0 on node n0 and worker 1 on node n1 of job digits-1 train on different data: the first has {expected_dataset}, and the second has {}; give all \
             nodes the same files",
            other.dataset
        );
        let error = formation_error(&mut start_forming(&scenario), &scenario.id, other);
        assert_eq!(error.diagnostic(scenario.job()).to_string(), text);
    }
    assert!(
        expected_dataset
            .to_string()
            .starts_with("640 training and ")
    );
}

#[test]
fn workers_whose_data_differs_from_the_pinned_dataset_form_no_generation() {
    let scenario = Scenario::placed();
    let pinned = worker_state(0).dataset;
    let mut formation_attempt = start_forming_with(&scenario, Some(pinned.clone()));
    let mut other = worker_state(0);
    other.dataset.test_samples = 1;
    let given = other.dataset.clone();
    formation_attempt
        .on_stopped(&worker(&scenario.id, 0, 1), attempt(1), other.clone())
        .unwrap();
    let error = formation_attempt
        .on_stopped(&worker(&scenario.id, 1, 2), attempt(1), other)
        .unwrap_err();
    assert_eq!(
        error.diagnostic(scenario.job()).to_string(),
        format!(
            "worker 0 on node n0 of job digits-1 trains on {given}, but the job began with {pinned}; restore the original files"
        )
    );
}

#[test]
fn workers_with_different_states_form_no_generation() {
    let scenario = Scenario::placed();
    let mut formation_attempt = start_forming(&scenario);
    let (first, second) = (worker(&scenario.id, 0, 1), worker(&scenario.id, 1, 2));
    formation_attempt
        .on_stopped(&first, attempt(1), worker_state(0))
        .unwrap();
    formation_attempt
        .on_stopped(&second, attempt(1), worker_state(0))
        .unwrap();
    formation_attempt
        .on_ready(&first, attempt(1), digest(1))
        .unwrap();
    let failure = formation_attempt
        .on_ready(&second, attempt(1), digest(3))
        .unwrap_err();
    assert!(matches!(*failure, FormationError::States(_)));
    let text = failure.to_string();
    assert!(
        text.contains(&"01".repeat(32)) && text.contains(&"03".repeat(32)),
        "{text}"
    );
}

#[test]
fn stale_replies_are_ignored() {
    let scenario = Scenario::placed();
    let mut formation_attempt = start_forming(&scenario);
    let late = formation_attempt
        .on_stopped(&worker(&scenario.id, 0, 1), attempt(0), worker_state(0))
        .unwrap();
    let FormationStep::Ignore(stale) = late else {
        panic!("attempt 1.0 is over")
    };
    assert_eq!(
        stale.to_string(),
        "Stopped from worker 0 of job digits-1 (incarnation 1) for attempt 1.0 was ignored: attempt 1.1 is stopping its workers"
    );
    let early = formation_attempt
        .on_ready(&worker(&scenario.id, 0, 1), attempt(1), digest(1))
        .unwrap();
    assert!(matches!(early, FormationStep::Ignore(_)));
    let old_incarnation = formation_attempt
        .on_stopped(&worker(&scenario.id, 0, 0), attempt(1), worker_state(0))
        .unwrap();
    assert!(matches!(old_incarnation, FormationStep::Ignore(_)));
}

#[test]
fn overdue_attempt_names_the_missing_workers() {
    let scenario = Scenario::placed();
    let mut formation_attempt = start_forming(&scenario);
    formation_attempt
        .on_stopped(&worker(&scenario.id, 0, 1), attempt(1), worker_state(0))
        .unwrap();
    assert_eq!(
        formation_attempt.overdue(1_000, MonotonicTime::from_ms(999)),
        None
    );
    assert_eq!(
        formation_attempt
            .overdue(1_000, MonotonicTime::from_ms(1_500))
            .unwrap()
            .to_string(),
        "worker 1 of job digits-1 did not stop and report the current step within 1.5 s (attempt 1.1)"
    );
}

#[test]
fn job_view_shows_the_stage_of_each_worker() {
    let mut scenario = Scenario::placed();
    scenario.apply_ok(worker_started(worker(&scenario.id, 0, 1)));
    let attached = BTreeSet::from([WorkerId(0)]);
    let current_view = |scenario: &Scenario| {
        let attached = &attached;
        with_fresh_leader(|live| {
            job_view(
                &scenario.cluster,
                scenario.job(),
                LiveState { attached, ..live },
            )
        })
    };
    let view = current_view(&scenario);
    assert_eq!(
        view.reason,
        "waiting for 1 of 2 workers to start (worker 1)"
    );
    let stages: Vec<_> = view.workers.iter().map(|worker| worker.stage).collect();
    assert_eq!(stages, [WorkerStage::Attached, WorkerStage::Assigned]);
    scenario.apply_ok(Command::FailJob {
        job: scenario.id.clone(),
        reason: "no".to_owned(),
        diagnostic: None,
    });
    let view = current_view(&scenario);
    assert_eq!(
        (view.state, view.reason),
        (PhaseName::Failed, "no".to_owned())
    );
}
