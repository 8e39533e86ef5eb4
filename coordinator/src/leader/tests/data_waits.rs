//! Tests what the leader shows and does while workers wait for data.

use convoy_state_machine::view::StepTimes;

use super::fixture::{Fixture, STARTUP_TIMEOUT, activity, job_id};
use crate::command_log::InMemoryLog;
use crate::config::ms;
use crate::leader::{Activity, WorkerReport};

fn outage() -> WorkerReport {
    WorkerReport::DataWait("s3://data/0.tar can't be read: 503".to_owned())
}

#[test]
fn reason_names_the_store_until_the_wait_or_the_worker_ends() {
    let mut fixture = Fixture::training();
    for worker in [0, 1] {
        fixture.report(worker, outage());
    }
    let expected =
        "waiting for data on workers 0, 1: s3://data/0.tar can't be read: 503; starting to train";
    assert!(fixture.reason().starts_with(expected));
    fixture.report(0, WorkerReport::DataWait(String::new()));
    assert!(fixture.reason().contains("data on worker 1: "));
    fixture.crash(1, "killed");
    assert!(!fixture.reason().contains("503"));
}

#[test]
fn forming_times_out_only_after_the_wait_for_the_store_has_ended() {
    let mut fixture = Fixture::training();
    fixture.crash(1, "killed");
    fixture.expect_stop(0);
    let is_live = |fixture: &Fixture<InMemoryLog>| {
        let job = fixture.leader.cluster.job(&job_id("talk-1")).unwrap();
        job.is_live(&fixture.worker(0))
    };
    for _ in 0..3 {
        fixture.report(0, outage());
        fixture.advance_ms(ms(STARTUP_TIMEOUT) / 2, &[0]);
    }
    assert!(is_live(&fixture));
    fixture.advance_ms(ms(STARTUP_TIMEOUT), &[0]);
    assert!(!is_live(&fixture));
}

#[test]
fn share_is_that_of_the_worker_that_waits_most_and_gets_advice_if_it_matters() {
    for (most_us, advice) in [(9, None), (40, Some("raise training.data_threads"))] {
        let mut fixture = Fixture::training();
        for (worker, data_us) in [(0, 1), (1, most_us)] {
            let activity = Activity {
                step_times: Some(StepTimes {
                    data_us,
                    forward_us: 100 - data_us,
                    ..StepTimes::default()
                }),
                ..activity(1)
            };
            fixture.report(worker, WorkerReport::Activity(activity));
        }
        let view = fixture.leader.local_view(job_id("talk-1")).unwrap().view;
        let wait = view.data_wait.as_ref().unwrap();
        assert_eq!(
            (wait.share, wait.advice()),
            (most_us as f64 / 100.0, advice)
        );
    }
}
