//! Tests of the state from which a generation starts, and of rollbacks to a checkpoint.

use super::*;

fn state_at(generation: u64, step: u64) -> WorkerState {
    let mut worker_state = worker_state(step);
    worker_state.position.generation = Generation(generation);
    worker_state
}

fn start_point(scenario: &Scenario, worker_states: &[WorkerState]) -> Result<StartPoint, Rollback> {
    let ranked: Vec<_> = (0..).map(Rank).zip(worker_states).collect();
    HistorySummary::from_job(scenario.job()).start(&ranked)
}

#[test]
fn generation_starts_from_the_most_advanced_member() {
    let scenario = training();
    let start = start_point(
        &scenario,
        &[
            state_at(1, 4),
            state_at(1, 5),
            state_at(0, 0),
            state_at(1, 5),
        ],
    )
    .unwrap();
    let source = start.source.unwrap();
    assert_eq!((start.parent, start.step), (Generation(1), StepIndex(5)));
    assert_eq!(source.rank, Rank(1));
    assert_eq!(source.receivers, [Rank(0), Rank(2)]);
    assert_eq!(source.restore, None);
}

#[test]
fn newer_generation_is_ahead_of_more_steps_in_an_older_one() {
    let mut scenario = training();
    scenario.apply_ok(Command::FormGeneration(formation(scenario.job(), 2, 5)));
    let start = start_point(&scenario, &[state_at(1, 9), state_at(2, 6)]).unwrap();
    assert_eq!((start.parent, start.step), (Generation(2), StepIndex(6)));
    assert_eq!(start.source.unwrap().receivers, [Rank(0)]);
}

#[test]
fn phase_breaks_ties_between_equal_generations_and_steps() {
    let scenario = training();
    let mut ahead = state_at(1, 5);
    ahead.position.phase = Phase::Evaluate;
    let start = start_point(&scenario, &[state_at(1, 5), ahead]).unwrap();
    assert_eq!(start.phase, Phase::Evaluate);
    assert_eq!(start.source.unwrap().rank, Rank(1));
}

#[test]
fn job_rolls_back_to_its_newest_checkpoint_if_no_worker_holds_the_state() {
    let mut scenario = training();
    save_checkpoint(&mut scenario, 1, 1, 4);
    save_checkpoint(&mut scenario, 1, 1, 8);
    let fresh = [state_at(0, 0), state_at(0, 0)];
    let Err(Rollback { checkpoint, reason }) = start_point(&scenario, &fresh) else {
        panic!("nobody holds the state");
    };
    assert_eq!(checkpoint, Some(StepIndex(8)));
    assert!(
        reason.contains("generation 1") && reason.contains("step 8"),
        "{reason}"
    );
    scenario.apply_ok(restore(&scenario, 2, Some(8)));
    let start = start_point(&scenario, &fresh).unwrap();
    assert_eq!((start.parent, start.step), (Generation(2), StepIndex(8)));
    let source = start.source.unwrap();
    assert_eq!(source.restore.unwrap().key.step, StepIndex(8));
    assert_eq!((source.rank, source.receivers), (Rank(0), vec![Rank(1)]));
}

#[test]
fn state_from_before_a_rollback_is_ignored() {
    let mut scenario = training();
    save_checkpoint(&mut scenario, 1, 1, 4);
    scenario.apply_ok(restore(&scenario, 2, Some(4)));
    let start = start_point(&scenario, &[state_at(1, 9), state_at(2, 4)]).unwrap();
    assert_eq!((start.parent, start.step), (Generation(2), StepIndex(4)));
    assert_eq!(start.source.unwrap().rank, Rank(1));
}

#[test]
fn job_without_a_checkpoint_restarts_from_step_zero() {
    let mut scenario = training();
    let fresh = [state_at(0, 0), state_at(0, 0)];
    let Err(Rollback {
        checkpoint: None, ..
    }) = start_point(&scenario, &fresh)
    else {
        panic!("nobody holds the state, and there is no checkpoint");
    };
    scenario.apply_ok(restore(&scenario, 2, None));
    let start = start_point(&scenario, &fresh).unwrap();
    assert_eq!(
        (start.parent, start.step, start.source),
        (Generation(2), StepIndex(0), None)
    );
}

#[test]
fn checkpoint_ahead_of_all_workers_is_restored() {
    let mut scenario = training();
    scenario.apply_ok(Command::FormGeneration(formation(scenario.job(), 2, 5)));
    let by = Fence {
        generation: Generation(2),
        attempt: attempt(2),
        ..worker0_fence(&scenario.id, 1)
    };
    scenario.apply_ok(Command::GenerationStarted { by, start: None });
    save_checkpoint(&mut scenario, 2, 2, 8);
    // The only surviving worker never got past generation 1.
    let Err(Rollback { checkpoint, .. }) = start_point(&scenario, &[state_at(1, 6)]) else {
        panic!("it would lose what generation 2 did");
    };
    assert_eq!(checkpoint, Some(StepIndex(8)));
}

#[test]
fn rollback_drops_later_results_from_the_history() {
    let mut scenario = training();
    save_checkpoint(&mut scenario, 1, 1, 4);
    let evaluated = |step| Command::RecordEvaluation {
        by: worker0_fence(&job("digits-1"), 1),
        evaluation: evaluation(step, 50),
    };
    scenario.apply_ok(evaluated(4));
    scenario.apply_ok(evaluated(6));
    save_checkpoint(&mut scenario, 1, 1, 6);
    scenario.apply_ok(restore(&scenario, 2, Some(4)));
    let steps: Vec<u64> = scenario
        .job()
        .evaluations
        .iter()
        .map(|entry| entry.step.0)
        .collect();
    assert_eq!(steps, [4]);
    assert_eq!(scenario.job().checkpoints.len(), 1);
    scenario.apply_ok(Command::FormGeneration(formation(scenario.job(), 3, 4)));
    let history: Vec<_> = scenario
        .job()
        .history()
        .map(|part| (part.generation.number.0, part.generation.start.0, part.end))
        .collect();
    assert_eq!(
        history,
        [
            (3, 4, None),
            (2, 4, Some(StepIndex(4))),
            (1, 0, Some(StepIndex(4)))
        ]
    );
}

#[test]
fn late_checkpoint_of_rolled_back_steps_is_rejected() {
    let mut scenario = training();
    save_checkpoint(&mut scenario, 1, 1, 4);
    save_checkpoint(&mut scenario, 1, 1, 6);
    scenario.apply_ok(restore(&scenario, 2, Some(4)));
    scenario.apply_ok(Command::FormGeneration(formation(scenario.job(), 3, 4)));
    let slices = vec![slice(0, 5), slice(1, 5)];
    let key = checkpoint(6, false);
    let end = Some(StepIndex(4));
    let rejection = Rejection::CheckpointOutside {
        step: StepIndex(6),
        generation: Generation(1),
        start: StepIndex(0),
        end,
    };
    scenario.assert_rejected(
        Command::CommitCheckpoint {
            worker: worker(&scenario.id, 0, 1),
            key,
            slices,
        },
        &rejection,
    );
    assert!(rejection.is_stale(), "no reason to end the job");
}

#[test]
fn slow_checkpoint_of_an_older_generation_in_the_history_is_committed() {
    let mut scenario = training();
    scenario.apply_ok(Command::FormGeneration(formation(scenario.job(), 2, 5)));
    save_checkpoint(&mut scenario, 1, 1, 5);
    assert_eq!(scenario.job().checkpoints.len(), 1);
}

#[test]
fn proposals_against_an_older_generation_or_attempt_are_rejected() {
    let mut scenario = training();
    save_checkpoint(&mut scenario, 1, 1, 4);
    let late = formation(scenario.job(), 3, 5);
    let late_restore = restore(&scenario, 3, Some(4));
    scenario.apply_ok(Command::FormGeneration(formation(scenario.job(), 2, 5)));
    let stale = Rejection::StaleGeneration {
        job: scenario.id.clone(),
        given: Generation(1),
        current: Generation(2),
    };
    scenario.assert_rejected(Command::FormGeneration(late), &stale);
    scenario.assert_rejected(late_restore, &stale);
    let abandoned = Formation {
        current: Some(Generation(2)),
        ..formation(scenario.job(), 1, 5)
    };
    let stale = Rejection::StaleAttempt {
        job: scenario.id.clone(),
        given: attempt(1),
        newest: attempt(2),
    };
    scenario.assert_rejected(Command::FormGeneration(abandoned), &stale);
}

#[test]
fn generation_with_a_rolled_back_parent_is_rejected() {
    let mut scenario = training();
    save_checkpoint(&mut scenario, 1, 1, 4);
    scenario.apply_ok(restore(&scenario, 2, Some(4)));
    let zombie = Formation {
        parent: Generation(1),
        current: Some(Generation(2)),
        ..formation(scenario.job(), 3, 9)
    };
    let stale = Rejection::StaleGeneration {
        job: scenario.id.clone(),
        given: Generation(1),
        current: Generation(2),
    };
    scenario.assert_rejected(Command::FormGeneration(zombie), &stale);
}
