//! Tests of which links the leader orders to be encrypted, and of what the job's view says.

use convoy_common::ids::{JobId, WorkerId};

use super::fixture::RunningCluster;
use crate::leader::RingSecurity;

fn with_tls(slots: &[u32]) -> RunningCluster {
    let mut cluster = RunningCluster::new(slots);
    cluster.has_tls = true;
    cluster
}

#[track_caller]
fn check_view(cluster: &RunningCluster, job: &JobId, is_encrypted: bool, reason: &str) {
    let view = cluster.fixture.leader.local_view(job.clone()).unwrap().view;
    let ring = view.ring.as_ref().unwrap();
    assert_eq!(ring.is_encrypted, is_encrypted, "{ring:?}");
    assert!(ring.reason.contains(reason), "{ring:?}");
}

fn all_have(cluster: &RunningCluster, expected: &RingSecurity) -> bool {
    cluster.security.values().all(|sent| sent == expected)
}

#[test]
fn only_links_within_a_node_stay_unencrypted() {
    let mut cluster = with_tls(&[2, 1]);
    let job = cluster.submit(3, 0);
    let nodes = cluster.nodes(&job);
    assert_eq!(cluster.security.len(), 3);
    for (worker, security) in &cluster.security {
        let is_local = |other: &u32| nodes[*other as usize] == nodes[worker.0 as usize];
        let local_workers = (0..3).filter(is_local).map(WorkerId).collect();
        assert_eq!(*security, RingSecurity::Encrypted { local_workers });
    }
    check_view(&cluster, &job, true, "TLS 1.3 between nodes");

    let mut one_node = with_tls(&[2]);
    let job = one_node.submit(2, 0);
    check_view(&one_node, &job, false, "on one node");
}

#[test]
fn spec_turns_encryption_off_and_keeps_the_key_of_the_job() {
    let mut cluster = with_tls(&[1, 1]);
    let job = cluster.submit_with(2, |spec| spec.ring.encrypt = false);
    assert!(all_have(&cluster, &RingSecurity::JobKey));
    check_view(&cluster, &job, false, "ring.encrypt = false");
}

#[test]
fn workers_without_tokens_get_no_key_of_the_job() {
    let mut cluster = RunningCluster::new(&[1, 1]);
    let job = cluster.submit(2, 0);
    assert!(all_have(&cluster, &RingSecurity::ClusterKey));
    check_view(&cluster, &job, false, "without TLS");
}
