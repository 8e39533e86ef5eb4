//! Tests how the leader keeps a job training when workers crash, time out or lose their
//! connections.

use convoy_common::diagnostic::Code;
use convoy_common::ids::{Generation, Phase, Rank, StepIndex, WorkerId};
use convoy_state_machine::failure::from_text;
use convoy_state_machine::job::{JobPhase, WorkerProcess};
use convoy_state_machine::membership::HandoverSource;

use super::broken_report;
use super::fixture::{Fixture, checkpoint, dataset, job_id, position, progress};
use crate::command_log::InMemoryLog;
use crate::leader::{AgentDirective, AgentReport, BreakReport, WorkerDirective, WorkerReport};

const KILLED: &str = "killed by signal 9 (SIGKILL)";

/// A fixture in which generation 1 has trained for a few steps.
fn training() -> Fixture<InMemoryLog> {
    let mut fixture = Fixture::training();
    fixture.take_agent_directives();
    fixture.report(0, WorkerReport::Progress(progress(3)));
    fixture
}

fn members(fixture: &Fixture<InMemoryLog>) -> Vec<u32> {
    let members = fixture.generation().members;
    members
        .iter()
        .map(|member| member.worker.worker.0)
        .collect()
}

/// The source of the generation's initial state, from the last `Prepare` sent to worker `index`.
fn state_source(fixture: &mut Fixture<InMemoryLog>, index: u32) -> Option<HandoverSource> {
    let directives = fixture.take_directives(index);
    let mut plans = directives
        .into_iter()
        .rev()
        .filter_map(|directives| match directives {
            WorkerDirective::Prepare { plan, .. } => Some(plan),
            WorkerDirective::Welcome { .. }
            | WorkerDirective::Stop { .. }
            | WorkerDirective::PrepareNext { .. }
            | WorkerDirective::Go { .. }
            | WorkerDirective::WriteManifest { .. }
            | WorkerDirective::DeleteCheckpoint { .. }
            | WorkerDirective::ReportStacks
            | WorkerDirective::SaveState { .. }
            | WorkerDirective::RecordProfile { .. }
            | WorkerDirective::Finish { .. } => None,
        });
    let plan = plans.next().expect("it was told to prepare");
    plan.start.source.clone()
}

/// Reports every member's slice of a checkpoint, then its manifest.
fn save_checkpoint(fixture: &mut Fixture<InMemoryLog>, step: u64) {
    let generation = fixture.generation();
    let formed = (generation.number, generation.attempt);
    for member in &generation.members {
        let writer = (member.worker.worker.0, member.rank);
        fixture.report_slice(writer, checkpoint(formed, step, false), 4);
    }
    let (generation, step) = (generation.number, StepIndex(step));
    let first = members(fixture)[0];
    fixture.report(first, WorkerReport::ManifestWritten { generation, step });
}

#[test]
fn job_continues_immediately_with_the_surviving_workers() {
    let mut fixture = training();
    let attempt = fixture.attempt;
    fixture.report(0, broken_report(attempt));
    fixture.crash(1, KILLED);
    assert!(
        fixture.reason().starts_with(&format!(
            "generation 1 lost worker 1 ({KILLED}); forming generation 2"
        )),
        "{}",
        fixture.reason()
    );
    fixture.form_next_generation(&[(0, position(1, 5, Phase::Train))]);
    let generation = fixture.generation();
    assert_eq!(
        (generation.number, generation.start),
        (Generation(2), StepIndex(5))
    );
    assert_eq!(members(&fixture), [0]);
}

#[test]
fn killed_worker_keeps_its_slot_although_another_job_is_waiting() {
    let mut fixture = training();
    assert_eq!(fixture.submit(2, 1), Ok(job_id("talk-2")));
    fixture.crash(1, KILLED);
    fixture.form_next_generation(&[(0, position(1, 5, Phase::Train))]);
    fixture.expect_replacement(1);
    let waiting_job = fixture.leader.cluster.job(&job_id("talk-2")).unwrap();
    assert_eq!(waiting_job.phase, JobPhase::Waiting);
}

#[test]
fn broken_collective_is_rebuilt_with_all_live_members() {
    let mut fixture = training();
    let attempt = fixture.attempt;
    fixture.report(0, broken_report(attempt));
    assert!(
        fixture
            .reason()
            .contains("communication between the workers of generation 1 failed: lost rank 1"),
        "{}",
        fixture.reason()
    );
    fixture.form_next_generation(&[
        (0, position(1, 5, Phase::Train)),
        (1, position(1, 4, Phase::Train)),
    ]);
    assert_eq!(members(&fixture), [0, 1]);
    assert_eq!(
        (fixture.generation().number, fixture.generation().start),
        (Generation(2), StepIndex(5))
    );
}

#[test]
fn silent_worker_is_evicted_and_replaced_once_its_process_is_gone() {
    let mut fixture = training();
    fixture.advance_ms(2_900, &[0]);
    assert_eq!(fixture.generation().number, Generation(1));
    fixture.advance_ms(600, &[0]);
    let job = fixture.leader.cluster.job(&job_id("talk-1")).unwrap();
    let WorkerProcess::Evicted { reason, .. } = &job.workers[&WorkerId(1)].process else {
        panic!("{:?}", job.workers)
    };
    assert!(reason.starts_with("no heartbeat for 3."), "{reason}");
    fixture.form_next_generation(&[(0, position(1, 5, Phase::Train))]);
    assert_eq!(members(&fixture), [0]);
    fixture.advance_ms(1_000, &[0]);
    let zombie = fixture.worker(1);
    fixture.attach_as(&zombie).expect_err("it was evicted");
    fixture.report_exit(1, KILLED);
    fixture.expect_replacement(1);
}

#[test]
fn leader_waits_for_a_disconnected_member_to_reconnect() {
    let mut fixture = training();
    let attempt = fixture.attempt;
    fixture.report(0, broken_report(attempt));
    fixture.detach(1, "its connection broke");
    fixture.advance_ms(1_000, &[0]);
    assert!(
        fixture
            .reason()
            .ends_with("waiting for worker 1 to reconnect"),
        "{}",
        fixture.reason()
    );
    fixture.attach(1);
    fixture.form_next_generation(&[
        (0, position(1, 5, Phase::Train)),
        (1, position(1, 6, Phase::Train)),
    ]);
    assert_eq!(fixture.generation().start, StepIndex(6));
}

#[test]
fn attempt_restarts_without_a_candidate_that_crashed() {
    let mut fixture = training();
    let attempt = fixture.attempt;
    fixture.report(0, broken_report(attempt));
    let first = fixture.expect_stop(0);
    fixture.report_stopped_at(0, first, position(1, 5, Phase::Train));
    fixture.report_stopped_at(1, first, position(1, 5, Phase::Train));
    fixture.report_ready(0, first);
    fixture.crash(1, KILLED);
    let second = fixture.form_next_generation(&[(0, position(1, 5, Phase::Train))]);
    assert!(second > first);
    assert_eq!(members(&fixture), [0]);
}

#[test]
fn job_that_lost_all_workers_waits_for_all_replacements_and_restores_its_checkpoint() {
    let mut fixture = training();
    save_checkpoint(&mut fixture, 4);
    fixture.crash(0, KILLED);
    fixture.crash(1, KILLED);
    assert_eq!(fixture.phase(), JobPhase::Training);
    fixture.expect_replacement(0);
    fixture.expect_replacement_in_state(1);
    fixture.attach(0);
    fixture.attach_loading(1);
    fixture.advance_ms(1_000, &[0, 1]);
    assert!(
        fixture.take_directives(0).is_empty(),
        "the other is about to come"
    );
    fixture.report(
        1,
        WorkerReport::Loaded {
            dataset: dataset(7),
            numerics: None,
        },
    );
    let attempt = fixture.expect_stop(0);
    fixture.report_stopped_at(0, attempt, position(0, 0, Phase::Train));
    fixture.report_stopped_at(1, attempt, position(0, 0, Phase::Train));
    let restored = fixture.generation();
    assert_eq!(
        (restored.number, restored.start),
        (Generation(2), StepIndex(4))
    );
    let reason = "no remaining worker has the latest training state (generation 1); the job continues from the checkpoint of step 4";
    assert_eq!(restored.restored.as_deref(), Some(reason));
    let attempt = fixture.expect_stop(0);
    fixture.report_stopped_at(0, attempt, position(0, 0, Phase::Train));
    fixture.report_stopped_at(1, attempt, position(0, 0, Phase::Train));
    let source = state_source(&mut fixture, 0).unwrap();
    assert_eq!(
        source.restore.map(|checkpoint| checkpoint.key.step),
        Some(StepIndex(4))
    );
    fixture.report_ready(0, attempt);
    fixture.report_ready(1, attempt);
    let formed = fixture.generation();
    assert_eq!(
        (formed.number, formed.parent, formed.start),
        (Generation(3), Generation(2), StepIndex(4))
    );
}

#[test]
fn unreadable_checkpoint_falls_back_to_the_previous_one() {
    let mut fixture = training();
    save_checkpoint(&mut fixture, 4);
    save_checkpoint(&mut fixture, 8);
    fixture.crash(0, KILLED);
    fixture.crash(1, KILLED);
    fixture.expect_replacement(0);
    fixture.expect_replacement_in_state(1);
    fixture.attach(0);
    fixture.attach(1);
    for expected in [8, 4] {
        let attempt = fixture.expect_stop(0);
        fixture.report_stopped_at(0, attempt, position(0, 0, Phase::Train));
        fixture.report_stopped_at(1, attempt, position(0, 0, Phase::Train));
        if expected == 8 {
            let attempt = fixture.expect_stop(0);
            fixture.report_stopped_at(0, attempt, position(0, 0, Phase::Train));
            fixture.report_stopped_at(1, attempt, position(0, 0, Phase::Train));
            let step = StepIndex(8);
            let reason = "slice-1 has another hash".to_owned();
            fixture.report(
                0,
                WorkerReport::RestoreFailed {
                    attempt,
                    step,
                    reason,
                },
            );
        }
        assert_eq!(fixture.generation().start, StepIndex(4));
    }
    let explanation = fixture.generation().restored.unwrap();
    assert!(
        explanation.contains("slice-1 has another hash")
            && explanation.contains("rolling back to the checkpoint of step 4"),
        "{explanation}"
    );
}

#[test]
fn reported_failure_fails_the_job_only_if_all_members_report_one() {
    let mut fixture = training();
    let failed = |reason: &str| WorkerReport::Failed(from_text(Code::OTHER, reason));
    fixture.report(1, failed("its disk is full"));
    fixture.crash(1, "exit code 1");
    fixture.form_next_generation(&[(0, position(1, 5, Phase::Train))]);
    assert_eq!(members(&fixture), [0]);
    fixture.report(0, failed("the accounting is off"));
    fixture.assert_failed_with(&["worker 0", "the accounting is off"]);
}

#[test]
fn script_fault_of_one_member_fails_the_job_with_its_traceback_and_names_no_node() {
    let mut fixture = training();
    let traceback = "\n  File \"train.py\", line 7\nKeyError: 'boxes'";
    let reason = format!("loss() raised KeyError{traceback}");
    fixture.report(
        1,
        WorkerReport::ScriptFailed(from_text(Code::OTHER, &reason)),
    );
    fixture.assert_failed_with(&["worker 1: loss() raised KeyError"]);
    let reason = fixture.reason();
    assert!(
        reason.ends_with(traceback) && !reason.contains("node"),
        "{reason}"
    );
}

#[test]
fn script_fault_of_a_loading_replacement_does_not_end_the_job() {
    let mut fixture = training();
    fixture.crash(1, KILLED);
    fixture.form_next_generation(&[(0, position(1, 5, Phase::Train))]);
    fixture.expect_replacement(1);
    fixture.attach_loading(1);
    let reason = "dataset() has no samples".to_owned();
    fixture.report(
        1,
        WorkerReport::ScriptFailed(from_text(Code::OTHER, &reason)),
    );
    fixture.report_exit(1, "exit code 1");
    fixture.advance_ms(3_000, &[0]);
    assert_eq!(fixture.phase(), JobPhase::Training);
}

#[test]
fn repeatedly_unreachable_neighbour_is_evicted() {
    let mut fixture = training();
    let attempt = fixture.attempt;
    fixture.report(0, broken_report(attempt));
    for _ in 0..3 {
        let attempt = fixture.expect_stop(0);
        fixture.report_stopped_at(0, attempt, position(1, 5, Phase::Train));
        fixture.report_stopped_at(1, attempt, position(1, 5, Phase::Train));
        let reason = "nobody answers at 127.0.0.1:5001".to_owned();
        let unreachable = vec![Rank(1)];
        fixture.report(
            0,
            WorkerReport::Broken(BreakReport {
                attempt,
                generation: Generation(0),
                reason,
                unreachable,
                is_peer_closed: false,
            }),
        );
        fixture.advance_ms(500, &[0, 1]);
    }
    let job = fixture.leader.cluster.job(&job_id("talk-1")).unwrap();
    let loss_reason = job.workers[&WorkerId(1)].exit_reason().unwrap();
    assert!(
        loss_reason.contains("failed to connect to this worker 3 times in 3 attempts"),
        "{loss_reason}"
    );
    fixture.form_next_generation(&[(0, position(1, 5, Phase::Train))]);
    assert_eq!(members(&fixture), [0]);
}

/// Both members report a broken collective, wait for `Stop`, and form the next generation at
/// `step`. Returns the wait in ms, or `None` if the job failed.
fn break_and_form(fixture: &mut Fixture<InMemoryLog>, step: u64) -> Option<u64> {
    let (attempt, generation) = (fixture.attempt, fixture.generation().number);
    fixture.report(0, broken_report(attempt));
    let cause = WorkerReport::Broken(BreakReport {
        attempt,
        generation,
        reason: "refused".to_owned(),
        unreachable: Vec::new(),
        is_peer_closed: false,
    });
    fixture.report(1, cause);
    let mut waited_ms = 0;
    let attempt = loop {
        if let Some(WorkerDirective::Stop { attempt }) = fixture.take_directives(0).pop() {
            break attempt;
        }
        if fixture.phase().is_over() {
            return None;
        }
        assert!(waited_ms < 60_000, "{}", fixture.reason());
        fixture.advance_ms(100, &[0, 1]);
        waited_ms += 100;
    };
    for index in [0, 1] {
        fixture.report_stopped_at(index, attempt, position(generation.0, step, Phase::Train));
    }
    [0, 1]
        .into_iter()
        .for_each(|index| fixture.report_ready(index, attempt));
    [0, 1]
        .into_iter()
        .for_each(|index| fixture.report_entered(index));
    fixture.attempt = attempt;
    Some(waited_ms)
}

#[test]
fn group_that_keeps_breaking_backs_off_and_then_fails_the_job() {
    let mut fixture = training();
    let waits_ms = Vec::from_iter((0..6).filter_map(|_| break_and_form(&mut fixture, 3)));
    assert_eq!(waits_ms, [0, 0, 100, 200, 400, 800]);
    let reason = fixture.reason();
    let expected = "failed 6 times in a row after step 3: lost rank 1";
    assert!(reason.contains(expected), "{reason}");
    let further_breaks = (0..100).map_while(|_| break_and_form(&mut fixture, 3));
    assert!((4..30).contains(&further_breaks.count()));
    fixture.assert_failed_with(&["in a row after step 3: lost rank 1", "then resume"]);
}

#[test]
fn group_that_makes_progress_between_breaks_never_backs_off() {
    let mut fixture = training();
    for step in 4..30 {
        assert_eq!(break_and_form(&mut fixture, step), Some(0));
        fixture.advance_ms(5_000, &[0, 1]);
    }
}

#[test]
fn worker_that_never_answers_stop_is_evicted() {
    let mut fixture = training();
    let attempt = fixture.attempt;
    fixture.report(0, broken_report(attempt));
    let attempt = fixture.expect_stop(0);
    fixture.report_stopped_at(0, attempt, position(1, 5, Phase::Train));
    fixture.advance_ms(121_000, &[0, 1]);
    let job = fixture.leader.cluster.job(&job_id("talk-1")).unwrap();
    let loss_reason = job.workers[&WorkerId(1)].exit_reason().unwrap();
    assert!(
        loss_reason.contains("worker 1 of job talk-1 did not stop and report the current step"),
        "{loss_reason}"
    );
    assert_eq!(fixture.phase(), JobPhase::Training);
    let attempt = fixture.expect_stop(0);
    fixture.advance_ms(100_000, &[0]);
    fixture.report_stopped_at(0, attempt, position(1, 5, Phase::Train));
    fixture.report_ready(0, attempt);
    assert_eq!(
        members(&fixture),
        [0],
        "the next attempt has time of its own"
    );
}

#[test]
fn joiner_with_different_data_is_evicted_without_stopping_the_members() {
    let mut fixture = training();
    fixture.crash(1, KILLED);
    fixture.form_next_generation(&[(0, position(1, 5, Phase::Train))]);
    fixture.expect_replacement(1);
    fixture.attach_loading(1);
    fixture.take_directives(0);
    fixture.report(
        1,
        WorkerReport::Loaded {
            dataset: dataset(9),
            numerics: None,
        },
    );
    let job = fixture.leader.cluster.job(&job_id("talk-1")).unwrap();
    let loss_reason = job.workers[&WorkerId(1)].exit_reason().unwrap();
    assert!(
        loss_reason.contains("restore the original files"),
        "{loss_reason}"
    );
    assert!(fixture.take_directives(0).is_empty());
}

#[test]
fn crashes_at_one_step_on_different_workers_fail_the_job_with_step_and_shards() {
    let mut fixture = training();
    let crash = "killed by signal 11 (SIGSEGV)";
    fixture.crash(1, crash);
    fixture.form_next_generation(&[(0, position(1, 5, Phase::Train))]);
    fixture.expect_replacement(1);
    fixture.crash(0, crash);
    fixture.expect_replacement_in_state(0);
    fixture.attach(0);
    fixture.attach(1);
    // No worker holds the state, so both restart and reach the same step again.
    let fresh = position(0, 0, Phase::Train);
    let attempt = fixture.expect_stop(0);
    fixture.report_stopped_at(0, attempt, fresh);
    fixture.report_stopped_at(1, attempt, fresh);
    fixture.form_next_generation(&[(0, fresh), (1, fresh)]);
    fixture.crash(1, crash);
    let stop_position = position(fixture.generation().number.0, 5, Phase::Train);
    fixture.form_next_generation(&[(0, stop_position)]);
    fixture.crash(0, crash);
    fixture.assert_failed_with(&[
        "3 crashes in a row soon after step 5",
        "with training samples ",
        "workers 0, 1",
        "data shards 0, 1",
        "SIGSEGV",
    ]);
}

#[test]
fn evaluation_reported_by_several_workers_is_recorded_once() {
    let mut fixture = training();
    let generation = Generation(1);
    let evaluation = convoy_state_machine::records::Evaluation {
        step: StepIndex(2),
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
    fixture.report(
        0,
        WorkerReport::Evaluated {
            generation,
            evaluation: evaluation.clone(),
            classes: Vec::new(),
        },
    );
    fixture.report(
        1,
        WorkerReport::Evaluated {
            generation,
            evaluation,
            classes: Vec::new(),
        },
    );
    fixture.advance_ms(100, &[0, 1]);
    let job = fixture.leader.cluster.job(&job_id("talk-1")).unwrap();
    assert_eq!(job.evaluations.len(), 1);
}

#[test]
fn exit_report_of_an_evicted_worker_frees_its_slot() {
    let mut fixture = training();
    fixture.advance_ms(3_500, &[0]);
    let directives = fixture.take_agent_directives();
    let Some(AgentDirective::Desired {
        workers, departing, ..
    }) = directives.last()
    else {
        panic!("{directives:?}")
    };
    let worker = fixture.worker(1);
    assert_eq!(workers.len(), 1, "the evicted one has to go");
    let awaited = std::slice::from_ref(&worker);
    assert_eq!(*departing, awaited, "its end is waited for");
    let exit_report = super::fixture::sigkill_report();
    fixture.agent_reports(AgentReport::Exited {
        worker,
        token: None,
        exit_report,
    });
    fixture.form_next_generation(&[(0, position(1, 5, Phase::Train))]);
    fixture.expect_replacement(1);
}

#[test]
fn newest_progress_is_recorded_when_a_worker_is_lost() {
    let mut fixture = training();
    fixture.advance_ms(200, &[0, 1]);
    fixture.report(0, WorkerReport::Progress(progress(9)));
    fixture.crash(0, KILLED);
    let job = fixture.leader.cluster.job(&job_id("talk-1")).unwrap();
    assert_eq!(job.progress, Some(progress(9)));
}
