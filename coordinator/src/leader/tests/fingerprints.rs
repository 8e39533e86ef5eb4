//! Tests the leader's compatibility checks of builds and datasets. Errors must
//! name both mismatched values.

use convoy_state_machine::job::JobPhase;

use super::fixture::{Fixture, agent_hello, dataset, worker_hello};
use super::leadership::{lose_leadership, win_leadership};

#[test]
fn agent_with_another_build_is_accepted() {
    let mut fixture = Fixture::placed();
    let mut hello = agent_hello("n2", 2);
    hello.offer.build = "9.9.9".to_owned();
    fixture.attach_agent_with(hello).unwrap();
}

#[test]
fn worker_of_another_build_is_admitted_to_a_job_that_trains() {
    let mut fixture = Fixture::training();
    lose_leadership(&mut fixture, None);
    win_leadership(&mut fixture, 3);
    fixture.attach_agent("n1", 2);
    fixture.attach(0);
    let mut hello = worker_hello(&fixture.worker(1));
    hello.build = "9.9.9".to_owned();
    fixture.attach_with(hello).unwrap();
    fixture.advance_ms(10_000, &[0, 1]);
    assert_eq!(fixture.phase(), JobPhase::Training);
}

#[test]
fn overlong_build_name_is_rejected_with_its_length() {
    let mut fixture = Fixture::placed();
    let mut hello = worker_hello(&fixture.worker(1));
    hello.build = "9".repeat(129);
    let error = fixture.attach_with(hello).unwrap_err().to_string();
    assert!(error.contains("129"), "{error}");
    assert!(error.contains("128"), "{error}");
}

#[test]
fn reconnecting_worker_is_not_compared_with_its_old_session() {
    let mut fixture = Fixture::placed();
    let mut hello = worker_hello(&fixture.worker(1));
    hello.build = "9.9.9".to_owned();
    fixture.attach_with(hello).unwrap();
    let second_hello = worker_hello(&fixture.worker(1));
    fixture.attach_with(second_hello).unwrap();
    assert_eq!(fixture.phase(), JobPhase::Forming);
}

#[test]
fn workers_with_different_data_fail_their_job_with_both_fingerprints() {
    let mut fixture = Fixture::attached();
    let attempt = fixture.expect_stop(0);
    let mut larger_dataset = dataset(9);
    larger_dataset.train_samples = 17;
    fixture.report_stopped_with_dataset(0, attempt, dataset(7));
    fixture.report_stopped_with_dataset(1, attempt, larger_dataset.clone());
    fixture.advance_ms(100, &[0, 1]);
    let (expected, other) = (dataset(7).to_string(), larger_dataset.to_string());
    assert!(expected.starts_with("16 training and 4 test samples with index hash 0707"));
    assert!(other.starts_with("17 training and 4 test samples with index hash 0909"));
    fixture.assert_failed_with(&[
        "worker 0 on node n1 and worker 1 on node n1",
        &expected,
        &other,
    ]);
}
