//! Tests how the leader handles workers that send heartbeats but are stalled.

use convoy_common::ids::{Generation, Phase, WorkerId};

use super::fixture::{Fixture, activity, job_id, position};
use crate::command_log::InMemoryLog;
use crate::leader::{Activity, WorkerReport};

/// The job spec's default.
const STEP_TIMEOUT_MS: u64 = 300_000;

/// Both workers keep reporting step 5 for `ms`. `is_waiting[i]` is whether worker `i` waits for the
/// other.
fn stall(fixture: &mut Fixture<InMemoryLog>, ms: u64, is_waiting: [bool; 2]) {
    for _ in 0..=ms / 500 {
        for (index, waits_for_others) in (0..).zip(is_waiting) {
            let activity = Activity {
                waits_for_others,
                ..activity(1)
            };
            fixture.report(index, WorkerReport::Activity(activity));
        }
        fixture.advance_ms(500, &[0, 1]);
    }
}

#[test]
fn stalled_worker_is_evicted_and_the_other_continues() {
    let mut fixture = Fixture::training();
    stall(&mut fixture, STEP_TIMEOUT_MS - 1_000, [true, false]);
    assert!(fixture.take_directives(0).is_empty(), "it may only be slow");
    stall(&mut fixture, 1_000, [true, false]);
    let job = fixture.leader.cluster.job(&job_id("talk-1")).unwrap();
    let loss_reason = job.workers[&WorkerId(1)].exit_reason().unwrap();
    assert!(
        loss_reason.starts_with("it made no progress after step 5 for 300.")
            && loss_reason.contains("worker 0"),
        "{loss_reason}"
    );
    fixture.form_next_generation(&[(0, position(1, 5, Phase::Train))]);
    assert_eq!(fixture.generation().members.len(), 1);
}

#[test]
fn deadlocked_workers_form_a_new_generation_without_evictions() {
    let mut fixture = Fixture::training();
    stall(&mut fixture, STEP_TIMEOUT_MS, [true, true]);
    let reason = fixture.reason();
    assert!(
        reason.contains("all workers waited for each other after step 5"),
        "{reason}"
    );
    let stop_position = position(1, 5, Phase::Train);
    fixture.form_next_generation(&[(0, stop_position), (1, stop_position)]);
    assert_eq!(fixture.generation().number, Generation(2));
    assert_eq!(fixture.generation().members.len(), 2);
}
