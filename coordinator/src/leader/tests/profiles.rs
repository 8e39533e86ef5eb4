//! Tests how the leader asks workers for a profile, and what it says when they can't record one.

use std::sync::Arc;

use convoy_common::ids::WorkerId;
use convoy_state_machine::Command;

use super::fixture::{Fixture, activity, job_id, progress};
use crate::command_log::InMemoryLog;
use crate::leader::{
    LeaderError, LiveRequest, Profile, ProfileRequest, ProfiledWorker, RecordingState,
    WireRecording, WorkerDirective, WorkerReport,
};

type TestLeader = Fixture<InMemoryLog>;

fn start(fixture: &mut TestLeader, workers: &[u32]) -> Result<Profile, LeaderError> {
    let request = ProfileRequest {
        job: job_id("talk-1"),
        workers: workers.iter().copied().map(WorkerId).collect(),
        steps: 3,
    };
    fixture.request(|reply| LiveRequest::StartProfile { request, reply })
}

fn refusal(fixture: &mut TestLeader, workers: &[u32]) -> String {
    start(fixture, workers).unwrap_err().to_string()
}

/// The state of each worker in the newest profile.
fn states(fixture: &mut TestLeader) -> Vec<String> {
    let job = job_id("talk-1");
    let profile = fixture.request(|reply| LiveRequest::ReadProfile { job, reply });
    let describe = |worker: ProfiledWorker| match worker.state {
        RecordingState::Requested(_) => "requested".to_owned(),
        RecordingState::Received(_) => "received".to_owned(),
        RecordingState::Failed(reason) => reason,
    };
    profile.unwrap().workers.into_iter().map(describe).collect()
}

fn requests(fixture: &mut TestLeader, worker: u32) -> usize {
    let directives = fixture.take_directives(worker).into_iter();
    let is_request = |one: &WorkerDirective| matches!(one, WorkerDirective::RecordProfile { .. });
    directives.filter(is_request).count()
}

fn answer(fixture: &mut TestLeader, worker: u32, profile: u64) {
    let recording = WireRecording {
        profile,
        summary: Vec::new(),
        timeline: Vec::new(),
    };
    fixture.report(worker, WorkerReport::Recording(Arc::new(recording)));
}

#[test]
fn only_the_chosen_worker_is_asked_and_only_once() {
    let mut fixture = Fixture::training();
    let id = start(&mut fixture, &[1]).unwrap().started_unix_ms;
    assert_eq!(start(&mut fixture, &[1]).unwrap().started_unix_ms, id);
    assert!(refusal(&mut fixture, &[0]).contains("another profile"));
    assert_eq!([0, 1].map(|worker| requests(&mut fixture, worker)), [0, 1]);
    answer(&mut fixture, 0, id);
    answer(&mut fixture, 1, id + 1);
    assert_eq!(states(&mut fixture), ["requested"]);
    answer(&mut fixture, 1, id);
    assert_eq!(states(&mut fixture), ["received"]);
    assert!(refusal(&mut fixture, &[7]).contains("no training worker 7"));
    assert!(start(&mut fixture, &[0]).unwrap().started_unix_ms > id);
}

#[test]
fn lost_worker_is_not_awaited() {
    let mut fixture = Fixture::training();
    start(&mut fixture, &[]).unwrap();
    fixture.detach(1, "reset");
    let states = states(&mut fixture);
    assert!(states[1].contains("lost its connection"), "{states:?}");
}

#[test]
fn stall_ends_a_profile_and_points_to_the_stacks() {
    let mut fixture = Fixture::training();
    fixture.report(0, WorkerReport::Progress(progress(5)));
    start(&mut fixture, &[0]).unwrap();
    for _ in 0..80 {
        for worker in [0, 1] {
            fixture.report(worker, WorkerReport::Activity(activity(1)));
        }
        fixture.advance_ms(500, &[0, 1]);
    }
    assert!(states(&mut fixture)[0].contains("`convoy stack talk-1`"));
    assert!(refusal(&mut fixture, &[]).contains("`convoy stack talk-1`"));
}

#[test]
fn job_without_steps_is_refused_with_what_to_do() {
    let mut fixture = Fixture::placed();
    assert!(refusal(&mut fixture, &[]).contains("try again once it trains"));
    let cancel = Command::CancelJob {
        job: job_id("talk-1"),
        reason: "not needed".to_owned(),
    };
    fixture.change(cancel, None).unwrap();
    assert!(refusal(&mut fixture, &[]).contains("`convoy replay talk-1 --profile"));
}
