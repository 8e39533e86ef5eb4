//! Tests the leader's compatibility checks of protocol versions, builds and datasets. Errors must
//! name both mismatched values.

use convoy_common::ids::ReplicaId;
use convoy_proto::PROTOCOL_VERSION;
use convoy_state_machine::job::JobPhase;
use convoy_state_machine::replica::Replica;
use convoy_state_machine::version::ClusterVersion;

use super::fixture::{Fixture, agent_hello, dataset, worker_hello};
use super::leadership::{lose_leadership, win_leadership};

fn mismatch_message() -> String {
    let peer_version = PROTOCOL_VERSION + 1;
    format!("speaks protocol {peer_version}, but this coordinator speaks {PROTOCOL_VERSION}")
}

#[test]
fn agent_with_another_protocol_is_rejected_with_both_versions() {
    let mut fixture = Fixture::placed();
    let mut hello = agent_hello("n2", 2);
    hello.offer.protocol_version = PROTOCOL_VERSION + 1;
    hello.offer.build = "9.9.9".to_owned();
    let error = fixture.attach_agent_with(hello).unwrap_err();
    let versions = mismatch_message();
    assert_eq!(
        error.to_string(),
        format!(
            "the agent of node n2 (build 9.9.9) {versions}: use the same version of Convoy on both ends"
        )
    );
}

#[test]
fn agent_with_another_build_is_accepted_for_rolling_upgrades() {
    let mut fixture = Fixture::placed();
    let mut hello = agent_hello("n2", 2);
    hello.offer.build = "9.9.9".to_owned();
    fixture.attach_agent_with(hello).unwrap();
}

#[test]
fn worker_of_another_protocol_fails_its_job_with_both_versions() {
    let mut fixture = Fixture::placed();
    fixture.attach(0);
    let mut hello = worker_hello(&fixture.worker(1));
    hello.protocol_version = PROTOCOL_VERSION + 1;
    let error = fixture.attach_with(hello).unwrap_err().to_string();
    assert!(error.contains(&mismatch_message()), "{error}");
    fixture.advance_ms(100, &[0]);
    fixture.assert_failed_with(&[&error]);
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

#[test]
fn outdated_coordinator_is_rejected_with_both_versions() {
    let mut fixture = Fixture::training();
    let member = |supports| Replica {
        raft_address: "127.0.0.1:7701".to_owned(),
        api_address: "127.0.0.1:7701".to_owned(),
        build: "0.0.9".to_owned(),
        supports,
    };
    let error = fixture.introduce(ReplicaId(2), member(ClusterVersion(0)));
    assert_eq!(
        error.unwrap_err().to_string(),
        format!(
            "coordinator 2 (build 0.0.9) supports cluster version 0, not {}: upgrade it first",
            ClusterVersion::NEWEST
        )
    );
    let newer = ClusterVersion(ClusterVersion::NEWEST.0 + 1);
    fixture.introduce(ReplicaId(2), member(newer)).unwrap();
}
