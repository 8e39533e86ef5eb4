//! Tests how the leader pauses and resumes jobs.

use convoy_state_machine::Command;
use convoy_state_machine::job::PhaseName;

use super::fixture::{Fixture, job_id};
use crate::command_log::{InMemoryLog, Log};
use crate::leader::WorkerDirective;

fn pause<L: Log>(fixture: &mut Fixture<L>) {
    let reason = "others are in a hurry".to_owned();
    let job = job_id("talk-1");
    fixture
        .change(Command::PauseJob { job, reason }, None)
        .unwrap();
}

fn state<L: Log>(fixture: &Fixture<L>) -> PhaseName {
    let job = fixture.leader.cluster.job(&job_id("talk-1"));
    job.unwrap().state()
}

/// Whether worker 0 was sent a next generation without members, which makes all workers leave.
fn was_asked_to_leave(fixture: &mut Fixture<InMemoryLog>) -> bool {
    let directives = fixture.take_directives(0);
    directives.iter().any(|directives| {
        matches!(directives, WorkerDirective::PrepareNext { next_generation, .. } if next_generation.members.is_empty())
    })
}

#[test]
fn job_resumed_before_its_workers_left_keeps_training_and_can_be_paused_again() {
    let mut fixture = Fixture::training();
    for _ in 0..2 {
        pause(&mut fixture);
        assert!(was_asked_to_leave(&mut fixture));
        fixture.resume(false);
        fixture.advance_ms(1_000, &[0, 1]);
        assert!(!was_asked_to_leave(&mut fixture));
        assert_eq!(state(&fixture), PhaseName::Training);
    }
}

#[test]
fn job_that_ended_before_it_trained_waits_for_slots_once_it_is_resumed() {
    let mut fixture = Fixture::placed();
    let reason = "no more".to_owned();
    let job = job_id("talk-1");
    fixture
        .change(Command::CancelJob { job, reason }, None)
        .unwrap();
    // Its workers still hold the only slots.
    fixture.resume(false);
    fixture.advance_ms(1_000, &[]);
    assert_eq!(state(&fixture), PhaseName::Waiting);
}

#[test]
fn job_whose_workers_still_stage_inputs_is_paused_at_once_and_placed_again() {
    let mut fixture = Fixture::placed();
    pause(&mut fixture);
    assert_eq!(state(&fixture), PhaseName::Paused);
    for index in [0, 1] {
        fixture.report_exit(index, "it was not started");
    }
    fixture.advance_ms(10_000, &[]);
    assert_eq!(state(&fixture), PhaseName::Paused);
    fixture.resume(false);
    fixture.advance_ms(10_000, &[]);
    assert_eq!(state(&fixture), PhaseName::Forming);
}
