//! Tests that the leader has a worker save the last step before a job ends.

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{Rank, StepIndex};
use convoy_state_machine::job::PhaseName;

use super::fixture::{Fixture, checkpoint, job_id, origin};
use crate::command_log::InMemoryLog;
use crate::leader::{WorkerDirective, WorkerReport, WriteRequest};

fn training() -> Fixture<InMemoryLog> {
    let mut fixture = Fixture::training();
    fixture.answers_requests = false;
    fixture
}

fn is_asked(fixture: &mut Fixture<InMemoryLog>, index: u32) -> bool {
    fixture.advance_ms(100, &[0, 1]);
    let mut directives = fixture.take_directives(index).into_iter();
    directives.any(|directive| matches!(directive, WorkerDirective::SaveState { .. }))
}

fn cancel_later(fixture: &mut Fixture<InMemoryLog>) -> bool {
    let request = |reply| WriteRequest::CancelLater {
        job: job_id("talk-1"),
        reason: "enough".to_owned(),
        origin: None,
        reply,
    };
    fixture.request(request).unwrap()
}

fn failure(code: Code, text: &str) -> Diagnostic {
    Diagnostic::error(code, text)
}

#[test]
fn job_fails_only_once_the_failed_worker_has_a_complete_checkpoint() {
    let mut fixture = training();
    let error = failure(Code::SCRIPT_EXCEPTION, "no such box");
    fixture.report(1, WorkerReport::ScriptFailed(error));
    assert!(is_asked(&mut fixture, 1) && !is_asked(&mut fixture, 0));
    let record = fixture.generation();
    let (generation, step) = (record.number, StepIndex(7));
    for index in [0, 1] {
        let key = checkpoint((generation, record.attempt), step.0, false);
        fixture.report_slice((index, Rank(index)), key, 1);
    }
    fixture.report(1, WorkerReport::StateSaved(Some(step)));
    fixture.advance_ms(1_000, &[0, 1]);
    assert!(!fixture.phase().is_over());
    fixture.report(0, WorkerReport::ManifestWritten { generation, step });
    fixture.advance_ms(100, &[0, 1]);
    fixture.assert_failed_with(&["no such box"]);
}

#[test]
fn cancelled_job_asks_the_next_worker_if_one_has_no_state_and_then_ends() {
    let mut fixture = training();
    assert!(cancel_later(&mut fixture) && is_asked(&mut fixture, 0));
    fixture.report(0, WorkerReport::StateSaved(None));
    assert!(is_asked(&mut fixture, 1) && cancel_later(&mut fixture));
    fixture.report(1, WorkerReport::StateSaved(None));
    fixture.advance_ms(100, &[0, 1]);
    assert_eq!(fixture.phase().name(), PhaseName::Cancelled);
    assert!(!cancel_later(&mut fixture));
}

#[test]
fn cancellation_that_would_be_rejected_does_not_stop_the_training() {
    let mut fixture = training();
    fixture.submit(5, 1).unwrap();
    let repeated = |reply| WriteRequest::CancelLater {
        job: job_id("talk-1"),
        reason: "enough".to_owned(),
        origin: Some(origin(5)),
        reply,
    };
    assert!(!fixture.request(repeated).unwrap());
    assert!(!is_asked(&mut fixture, 0));
}

#[test]
fn failed_worker_exits_at_once_unless_it_is_the_last() {
    let mut fixture = training();
    let error = || failure(Code::OUT_OF_MEMORY, "CUDA out of memory");
    fixture.report(0, WorkerReport::Failed(error()));
    fixture.advance_ms(100, &[0, 1]);
    let is_finish = |directive: &_| matches!(directive, WorkerDirective::Finish { .. });
    assert!(fixture.take_directives(0).iter().any(is_finish));
    fixture.report(1, WorkerReport::Failed(error()));
    assert!(is_asked(&mut fixture, 1));
    fixture.report(1, WorkerReport::StateSaved(None));
    fixture.advance_ms(100, &[1]);
    assert!(fixture.take_directives(1).iter().any(is_finish));
}
