//! Tests how the leader handles a worker that cannot write its checkpoint to disk.

use convoy_common::ids::Phase;

use super::fixture::{Fixture, job_id, position};
use crate::config::{Timings, ms};
use crate::leader::{StateRead, WorkerReport};

fn heartbeat_with_errors(errors: &[&str]) -> WorkerReport {
    let errors = errors.iter().map(|error| (*error).to_owned());
    WorkerReport::Heartbeat {
        write_errors: Some(errors.collect()),
    }
}

#[test]
fn write_error_on_the_final_checkpoint_is_shown_and_suspends_the_timeout() {
    let mut fixture = Fixture::training();
    let generation = fixture.generation().number;
    fixture.report(1, heartbeat_with_errors(&["it is full"]));
    let done = WorkerReport::Trained {
        generation,
        position: position(generation.0, 2, Phase::Finish),
    };
    fixture.report(0, done);
    let limit_ms = ms(Timings::default().final_checkpoint_timeout);
    fixture.advance_ms(2 * limit_ms, &[0, 1]);
    let job = job_id("talk-1");
    let response = fixture.request(|reply| StateRead::Describe { job, reply });
    let view = response.unwrap().view;
    assert_eq!(view.warnings, ["worker 1 on node n1: it is full"]);
    let suffix = "; checkpoints currently can't be written";
    assert!(view.reason.ends_with(suffix), "{}", view.reason);

    fixture.report(1, heartbeat_with_errors(&[]));
    fixture.advance_ms(limit_ms - 1_000, &[0, 1]);
    assert!(!fixture.reason().ends_with(suffix));
    let is_evicted =
        |fixture: &mut Fixture<_>| fixture.reason().contains("it was still running 300");
    assert!(!is_evicted(&mut fixture), "it has all the time again");
    fixture.advance_ms(2_000, &[0, 1]);
    assert!(is_evicted(&mut fixture), "{}", fixture.reason());
}
