//! Tests of which queued jobs wait although slots are free, and of the reasons that they show.

use convoy_common::ids::JobId;

use super::fixtures::*;
use super::storage::{spec_of, submission};
use crate::node::{NodeOffer, WithheldSlots};
use crate::rejection::Rejection;
use crate::spec::StoredSpec;
use crate::version::ClusterVersion;
use crate::{Cluster, Command, Outcome};

fn cluster_with(offer: NodeOffer) -> Cluster {
    let mut cluster = Cluster::at_version(ClusterVersion::NEWEST);
    let agent = agent("a", 1);
    cluster
        .apply(Command::RegisterNode { agent, offer })
        .unwrap();
    cluster
}

/// Submits a job with one worker, and applies the scheduler's plan.
fn submit_and_schedule(cluster: &mut Cluster, spec: &StoredSpec) -> JobId {
    let Ok(Outcome::Submitted(id)) = cluster.apply(submission(spec)) else {
        panic!("no job was submitted");
    };
    for command in plan(cluster).commands {
        cluster.apply(command).unwrap();
    }
    id
}

fn with_slots_per_worker(spec: &StoredSpec, slots: u32) -> StoredSpec {
    let mut json = serde_json::to_value(spec).unwrap();
    json["slots_per_worker"] = slots.into();
    serde_json::from_value(json).unwrap()
}

fn with_edition(spec: &StoredSpec, edition: u32) -> StoredSpec {
    let mut json = serde_json::to_value(spec).unwrap();
    json["edition"] = edition.into();
    serde_json::from_value(json).unwrap()
}

fn has_slots(cluster: &Cluster, id: &JobId) -> bool {
    cluster.job(id).unwrap().has_processes()
}

#[test]
fn large_specs_wait_instead_of_filling_the_message_to_an_agent() {
    let (mut cluster, large) = (cluster_with(offer(128)), spec_of(900_000));
    for _ in 0..5 {
        let id = submit_and_schedule(&mut cluster, &large);
        assert!(!has_slots(&cluster, &id));
        let reason = status_message(&cluster, &id);
        assert!(reason.contains("spec of 900.0 kB"), "{reason}");
    }
    // A worker with more slots has a larger part of the message.
    for spec in [spec(), with_slots_per_worker(&large, 2)] {
        let id = submit_and_schedule(&mut cluster, &spec);
        assert!(has_slots(&cluster, &id));
    }
}

#[test]
fn largest_node_is_named_only_if_it_is_too_small_for_a_worker() {
    let mut cluster = cluster_with(offer(4));
    submit_and_schedule(&mut cluster, &spec());
    let fitting = submit_and_schedule(&mut cluster, &with_slots_per_worker(&spec(), 4));
    assert_eq!(
        status_message(&cluster, &fitting),
        "waiting for slots for 1 worker: each needs 4 free slots on one node"
    );
    let too_wide = submit_and_schedule(&mut cluster, &with_slots_per_worker(&spec(), 5));
    let reason = status_message(&cluster, &too_wide);
    assert!(reason.contains("the largest node has only 4"), "{reason}");
}

#[test]
fn job_that_waits_for_withheld_slots_is_not_said_to_be_too_large() {
    let checking = NodeOffer {
        withheld: WithheldSlots::new(2, "its agent is checking".to_owned()),
        ..offer(2)
    };
    let mut cluster = cluster_with(checking);
    let small = submit_and_schedule(&mut cluster, &spec());
    assert_eq!(
        status_message(&cluster, &small),
        "waiting for 1 worker slot: no node can start workers; node a: its agent is checking"
    );

    cluster.apply(register("b", 1, 1)).unwrap();
    cluster.apply(submit(1, 3)).unwrap();
    let reason = status_message(&cluster, &job("digits-2"));
    assert!(
        reason.ends_with("; node a can't use 2 slots: its agent is checking"),
        "{reason}"
    );
    cluster.apply(submit(2, 4)).unwrap();
    let reason = status_message(&cluster, &job("digits-3"));
    assert!(reason.contains("can't fit"), "{reason}");
}

#[test]
fn large_specs_fill_all_slots_of_a_small_node() {
    let mut cluster = cluster_with(offer(8));
    for _ in 0..8 {
        let id = submit_and_schedule(&mut cluster, &spec_of(900_000));
        assert!(has_slots(&cluster, &id));
    }
}

#[test]
fn released_cluster_version_stores_no_edition() {
    let mut cluster = Cluster::at_version(ClusterVersion(7));
    let submitted = cluster.apply(submission(&with_edition(&spec(), 2)));
    assert!(matches!(
        submitted,
        Err(Rejection::ClusterVersionNeeded { .. })
    ));
}

#[test]
fn released_cluster_version_stores_no_fork_with_other_batches() {
    let mut json = serde_json::to_value(spec()).unwrap();
    json["has_batch_changes"] = true.into();
    let fork = serde_json::from_value(json).unwrap();
    let submitted = Cluster::at_version(ClusterVersion(7)).apply(submission(&fork));
    assert!(matches!(
        submitted,
        Err(Rejection::ClusterVersionNeeded { .. })
    ));
}

#[test]
fn released_cluster_version_stores_no_learned_timeouts() {
    let text = "
        name = 'digits'
        python.script = 'train.py'
        training = { epochs = 1, global_batch = 8, data_shards = 4 }
        checkpoints.folder = 'checkpoints'
        elastic.learn_timeouts = true";
    let learning = convoy_common::spec::JobSpec::parse(text, "digits.toml").unwrap();
    let learning = StoredSpec::new(&learning).unwrap();
    let submitted = Cluster::at_version(ClusterVersion(7)).apply(submission(&learning));
    assert!(matches!(
        submitted,
        Err(Rejection::ClusterVersionNeeded { .. })
    ));
}
