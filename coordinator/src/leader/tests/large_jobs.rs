//! Tests that the reports of a large job's workers don't each cause a pass over all of them.

use convoy_common::ids::WorkerId;
use convoy_common::spec::JobSpec;
use convoy_state_machine::spec::StoredSpec;

use super::fixture::{Fixture, RunningCluster, SPEC, origin};
use crate::command_log::InMemoryLog;
use crate::leader::{Event, Submission, WriteRequest};

const WORKERS: u32 = 200;

fn placed() -> Fixture<InMemoryLog> {
    let mut fixture = RunningCluster::new(&[WORKERS]).fixture;
    let mut spec: JobSpec = serde_json::from_str(SPEC).unwrap();
    (spec.elastic.max_workers, spec.training.data_shards) = (WORKERS, Some(WORKERS));
    spec.training.global_batch = 2 * WORKERS;
    let submission = Box::new(Submission {
        request: Default::default(),
        origin: origin(1),
        spec: StoredSpec::new(&spec).unwrap(),
        workers: WORKERS,
    });
    fixture
        .request(|reply| WriteRequest::Submit { submission, reply })
        .unwrap();
    fixture
}

/// Attaches all workers in the same millisecond. Returns how often the loop had work between them.
fn attach_all(fixture: &mut Fixture<InMemoryLog>) -> u32 {
    let mut idle_events = 0;
    for id in (0..WORKERS).map(WorkerId) {
        let job = fixture.leader.cluster.jobs().next().unwrap();
        let worker = job.worker_ref(id).unwrap();
        fixture.attach_as(&worker).unwrap();
        while fixture.leader.idle_work_in_ms() == Some(0) {
            fixture.handle(Event::Idle);
            idle_events += 1;
        }
    }
    idle_events
}

#[test]
fn burst_of_reports_shares_one_later_round() {
    let mut fixture = placed();
    assert!(attach_all(&mut fixture) <= 1);
    assert_eq!(fixture.leader.idle_work_in_ms(), Some(1));
}

#[test]
fn watcher_of_a_large_job_gets_one_view_per_tick() {
    let mut fixture = placed();
    let views = fixture.watch().unwrap();
    let revision = views.borrow().revision;
    attach_all(&mut fixture);
    assert_eq!(views.borrow().revision, revision);
    fixture.advance_ms(100, &[]);
    assert_eq!(views.borrow().revision, revision + 1);
}
