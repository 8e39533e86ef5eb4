//! Tests that work left unfinished by a former leader, a crashed worker or a rejected proposal
//! neither hangs a job nor loses or reorders its results.

use convoy_common::ids::{Attempt, Generation, Phase, Position, Rank, StepIndex, WorkerId};
use convoy_consensus::ProposalError;
use convoy_state_machine::Command;
use convoy_state_machine::job::JobPhase;
use convoy_state_machine::limits::MAX_MEMBERSHIPS;
use convoy_state_machine::records::Evaluation;

use super::fixture::{Fixture, checkpoint, job_id, position, sigkill_report};
use crate::command_log::{InMemoryLog, LogEvent, ProposalId};
use crate::leader::{Event, WorkerDirective, WorkerReport};

/// Reports an evaluation from worker 0, and returns the number of recorded evaluations.
fn report_evaluation(fixture: &mut Fixture<InMemoryLog>, generation: u64, step: u64) -> usize {
    let evaluation = Evaluation {
        step: StepIndex(step),
        samples: 4,
        correct: 3,
        loss: 0.5,
        epoch: None,
        validation: None,
        metrics: Vec::new(),
        score: None,
        without_accuracy: false,
        ranking: None,
        skipped_samples: None,
        older_wins_tie: false,
    };
    let report = WorkerReport::Evaluated {
        generation: Generation(generation),
        evaluation,
        classes: Vec::new(),
    };
    fixture.report(0, report);
    let job = fixture.leader.cluster.job(&job_id("talk-1")).unwrap();
    job.evaluations.len()
}

/// Both members report their slices of generation 1's checkpoint at `step`.
fn report_slices(fixture: &mut Fixture<InMemoryLog>, step: u64) {
    let key = checkpoint((Generation(1), fixture.attempt), step, false);
    for index in [0, 1] {
        fixture.report_slice((index, Rank(index)), key.clone(), 4);
    }
}

/// The steps of the recorded evaluations, and those of the recorded checkpoints.
fn recorded_steps(fixture: &Fixture<InMemoryLog>) -> (Vec<StepIndex>, Vec<StepIndex>) {
    let job = fixture.leader.cluster.job(&job_id("talk-1")).unwrap();
    let evaluated = job.evaluations.iter().map(|record| record.step);
    let saved = job.checkpoints.iter().map(|record| record.key.step);
    (evaluated.collect(), saved.collect())
}

/// Notifies the leader that the log rejected `proposals` with a retryable error.
fn reject_temporarily(fixture: &mut Fixture<InMemoryLog>, proposals: Vec<ProposalId>) {
    let rejected = |proposal| LogEvent::Rejected(proposal, ProposalError::LeaderNotReady);
    fixture.handle(Event::Log(proposals.into_iter().map(rejected).collect()));
}

/// Breaks the collective and forms the next generation. No worker reports `Entered` yet.
fn break_and_form(fixture: &mut Fixture<InMemoryLog>, stop_position: Position) {
    fixture.report(0, super::broken_report(fixture.attempt));
    let attempt = fixture.expect_stop(0);
    for index in [0, 1] {
        fixture.report_stopped_at(index, attempt, stop_position);
    }
    fixture.report_ready(0, attempt);
    fixture.report_ready(1, attempt);
    fixture.attempt = attempt;
}

#[test]
fn members_stopped_by_a_former_leader_form_a_new_generation() {
    let mut fixture = Fixture::training();
    let foreign_attempt = Attempt {
        term: fixture.attempt.term,
        counter: fixture.attempt.counter + 7,
    };
    fixture.report_stopped_at(0, foreign_attempt, position(1, 5, Phase::Train));
    fixture.form_next_generation(&[
        (0, position(1, 5, Phase::Train)),
        (1, position(1, 5, Phase::Train)),
    ]);
    assert_eq!(fixture.generation().start, StepIndex(5));
}

#[test]
fn repeated_ready_for_the_current_generation_is_ignored() {
    let mut fixture = Fixture::training();
    let attempt = fixture.attempt;
    fixture.report_ready(0, attempt);
    fixture.advance_ms(1_000, &[0, 1]);
    assert!(fixture.take_directives(0).is_empty());
}

#[test]
fn stopped_members_get_a_new_attempt_when_one_reconnects() {
    let mut fixture = Fixture::training();
    let attempt = fixture.attempt;
    fixture.report(0, super::broken_report(attempt));
    let first = fixture.expect_stop(0);
    fixture.report_stopped_at(0, first, position(1, 5, Phase::Train));
    fixture.report_stopped_at(1, first, position(1, 5, Phase::Train));
    fixture.detach(1, "its connection broke");
    fixture.attach(1);
    let directives = fixture.take_directives(0);
    assert!(
        matches!(directives.last(), Some(WorkerDirective::Stop { attempt }) if *attempt > first),
        "{directives:?}"
    );
}

#[test]
fn workers_that_crash_after_the_last_step_are_replaced_to_finish_the_job() {
    let mut fixture = Fixture::training();
    fixture.take_agent_directives();
    for worker in 0..2 {
        let report = WorkerReport::Trained {
            generation: Generation(1),
            position: position(1, 2, Phase::Finish),
        };
        fixture.report(worker, report);
    }
    let description = sigkill_report().description;
    fixture.crash(0, &description);
    fixture.crash(1, &description);
    fixture.expect_replacement(0);
}

#[test]
fn job_does_not_end_before_its_last_evaluation_is_recorded() {
    let mut fixture = Fixture::training();
    fixture.report_completion(Generation(1));
    fixture.advance_ms(1_000, &[0, 1]);
    let finished = JobPhase::Finished {
        evaluation: Some(StepIndex(2)),
        checkpoint: StepIndex(2),
    };
    assert_eq!(fixture.phase(), finished);
}

#[test]
fn evaluation_does_not_overtake_the_one_before_it() {
    let mut fixture = Fixture::training();
    fixture.leader.proposals.log.is_stalled = true;
    report_evaluation(&mut fixture, 1, 2);
    let (first, _) = fixture.leader.proposals.pending().last_key_value().unwrap();
    let first = *first;
    reject_temporarily(&mut fixture, vec![first]);
    report_evaluation(&mut fixture, 1, 4);
    let pending = fixture.leader.proposals.pending().values();
    let commands: Vec<_> = pending.filter_map(|entry| entry.command.as_ref()).collect();
    let is_evaluation = |command: &Command| matches!(command, Command::RecordEvaluation { .. });
    assert!(
        !commands.iter().any(|entry| is_evaluation(&entry.command)),
        "{commands:?}"
    );
}

#[test]
fn checkpoint_does_not_overtake_the_evaluations_before_it() {
    let mut fixture = Fixture::training();
    fixture.leader.proposals.log.is_stalled = true;
    report_evaluation(&mut fixture, 1, 2);
    // The log rejects this proposal, but accepts new ones before the leader learns of the
    // rejection.
    let rejected = fixture.leader.proposals.pending().keys().copied().collect();
    fixture.leader.proposals.log.drop_pending();
    report_evaluation(&mut fixture, 1, 4);
    report_slices(&mut fixture, 6);
    assert_eq!(recorded_steps(&fixture), (vec![], vec![]));
    reject_temporarily(&mut fixture, rejected);
    fixture.advance_ms(100, &[0, 1]);
    let steps = [2, 4].map(StepIndex);
    assert_eq!(
        recorded_steps(&fixture),
        (steps.to_vec(), vec![StepIndex(6)])
    );
}

#[test]
fn checkpoint_does_not_wait_for_later_evaluations() {
    let mut fixture = Fixture::training();
    fixture.leader.proposals.log.is_stalled = true;
    report_evaluation(&mut fixture, 1, 4);
    fixture.leader.proposals.log.drop_pending();
    report_slices(&mut fixture, 2);
    assert_eq!(recorded_steps(&fixture), (vec![], vec![StepIndex(2)]));
}

#[test]
#[ignore = "half a minute: it forms more generations than the state remembers"]
fn long_results_of_a_generation_with_pruned_membership_do_not_fail_the_job() {
    let mut fixture = Fixture::training();
    let key = checkpoint((Generation(1), fixture.attempt), 4, false);
    for _ in 0..=MAX_MEMBERSHIPS {
        fixture.advance_ms(60_000, &[0, 1]);
        fixture.report(0, super::broken_report(fixture.attempt));
        let Generation(number) = fixture.generation().number;
        let stop_position = position(number, 4 + number, Phase::Train);
        fixture.form_next_generation(&[(0, stop_position), (1, stop_position)]);
    }
    fixture.report_slice((0, Rank(0)), key, 4);
    assert_eq!(report_evaluation(&mut fixture, 1, 4), 0);
    assert_eq!(fixture.phase(), JobPhase::Training);
}

#[test]
fn crashed_workers_evaluations_do_not_overtake_the_generation_start() {
    let mut fixture = Fixture::training();
    break_and_form(&mut fixture, position(1, 5, Phase::Train));
    fixture.leader.proposals.log.is_stalled = true;
    report_evaluation(&mut fixture, 2, 6);
    report_evaluation(&mut fixture, 2, 8);
    let pending = fixture.leader.proposals.pending().keys().copied().collect();
    reject_temporarily(&mut fixture, pending);
    fixture.report_exit(0, &sigkill_report().description);
    fixture.advance_ms(100, &[1]);
    let pending = fixture.leader.proposals.pending().values();
    let mut commands = pending.filter_map(|entry| Some(&entry.command.as_ref()?.command));
    let first = commands.find(|command| {
        matches!(
            command,
            Command::GenerationStarted { .. } | Command::RecordEvaluation { .. }
        )
    });
    assert!(
        matches!(first, Some(Command::GenerationStarted { .. })),
        "{first:?}"
    );
}

#[test]
fn workers_evaluations_are_recorded_before_its_exit() {
    let mut fixture = Fixture::training();
    fixture.leader.proposals.log.is_stalled = true;
    report_evaluation(&mut fixture, 1, 2);
    report_evaluation(&mut fixture, 1, 4);
    fixture.report_exit(0, &sigkill_report().description);
    let pending = fixture.leader.proposals.pending().values();
    let commands = pending.filter_map(|entry| Some(&entry.command.as_ref()?.command));
    let steps: Vec<Option<StepIndex>> = commands
        .map(|command| {
            let Command::RecordEvaluation { evaluation, .. } = command else {
                return None;
            };
            Some(evaluation.step)
        })
        .collect();
    assert!(
        steps.ends_with(&[Some(StepIndex(2)), Some(StepIndex(4)), None]),
        "{steps:?}"
    );
}

#[test]
fn rolled_back_job_records_its_evaluations_again_immediately() {
    let mut fixture = Fixture::training();
    fixture.take_agent_directives();
    assert_eq!(report_evaluation(&mut fixture, 1, 2), 1);
    let description = sigkill_report().description;
    fixture.crash(0, &description);
    fixture.crash(1, &description);
    fixture.expect_replacement(0);
    fixture.expect_replacement_in_state(1);
    fixture.attach(0);
    fixture.attach(1);
    let start = position(0, 0, Phase::Train);
    let attempt = fixture.expect_stop(0);
    fixture.report_stopped_at(0, attempt, start);
    fixture.report_stopped_at(1, attempt, start);
    assert!(fixture.generation().restored.is_some());
    fixture.form_next_generation(&[(0, start), (1, start)]);
    assert_eq!(report_evaluation(&mut fixture, 3, 2), 1);
}

#[test]
fn long_running_member_that_reconnects_is_not_evicted() {
    let mut fixture = Fixture::training();
    fixture.advance_ms(130_000, &[0, 1]);
    fixture.detach(1, "its connection broke");
    fixture.attach(1);
    fixture.advance_ms(1_000, &[0, 1]);
    assert_eq!(fixture.generation().number, Generation(1));
    assert!(fixture.take_directives(0).is_empty(), "nobody is stopped");
}

#[test]
fn member_that_is_not_done_long_after_the_others_is_evicted() {
    let mut fixture = Fixture::training();
    let report = WorkerReport::Trained {
        generation: Generation(1),
        position: position(1, 2, Phase::Finish),
    };
    fixture.report(0, report);
    fixture.advance_ms(299_000, &[0, 1]);
    assert!(loss_reason(&fixture, 1).is_none());
    fixture.advance_ms(2_000, &[0, 1]);
    let description = loss_reason(&fixture, 1).unwrap();
    assert!(
        description.contains("after the other workers"),
        "{description}"
    );
}

fn loss_reason(fixture: &Fixture<InMemoryLog>, index: u32) -> Option<String> {
    let job = fixture.leader.cluster.job(&job_id("talk-1")).unwrap();
    job.workers[&WorkerId(index)]
        .exit_reason()
        .map(str::to_owned)
}

#[test]
fn generation_start_is_recorded_before_the_next_generation() {
    let mut fixture = Fixture::training();
    break_and_form(&mut fixture, position(1, 5, Phase::Train));
    fixture.leader.proposals.log.is_stalled = true;
    report_evaluation(&mut fixture, 2, 6);
    // The log rejects these proposals, but accepts new ones before the leader learns of the
    // rejection.
    let rejected = fixture.leader.proposals.pending().keys().copied().collect();
    fixture.leader.proposals.log.drop_pending();
    break_and_form(&mut fixture, position(2, 8, Phase::Train));
    assert_eq!(fixture.generation().number, Generation(3));
    reject_temporarily(&mut fixture, rejected);
    fixture.advance_ms(100, &[0, 1]);
    assert_eq!(recorded_steps(&fixture), (vec![StepIndex(6)], vec![]));
    assert_eq!(fixture.phase(), JobPhase::Training);
}
