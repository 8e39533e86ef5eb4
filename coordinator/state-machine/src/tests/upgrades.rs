//! Tests of the cluster version and of the coordinators that must support it.

use convoy_common::ids::ReplicaId;

use super::fixtures::*;
use crate::command::{Command, Outcome};
use crate::limits::{MAX_ADDRESS_BYTES, MAX_REPLICAS};
use crate::replica::Replica;
use crate::text::TextField;
use crate::version::{BuildTooOld, ClusterVersion};
use crate::view::job_view;
use crate::{Cluster, Rejection};

const FUTURE_VERSION: ClusterVersion = ClusterVersion(ClusterVersion::NEWEST.0 + 1);

fn set_version(version: ClusterVersion) -> Command {
    Command::SetClusterVersion { version }
}

fn coordinator(replica: u64, supports: ClusterVersion) -> Command {
    let description = Replica {
        raft_address: format!("c{replica}:7000"),
        api_address: format!("c{replica}:7001"),
        build: "convoy test".to_owned(),
        supports,
    };
    Command::SetCoordinator {
        replica: ReplicaId(replica),
        description,
    }
}

#[test]
fn commands_newer_than_the_committed_version_are_rejected() {
    let committed = ClusterVersion(0);
    let mut cluster = Cluster::at_version(committed);
    let needed = ClusterVersion(1);
    let rejection = Rejection::ClusterVersionNeeded { needed, committed };
    assert_eq!(cluster.apply(register("a", 1, 2)), Err(rejection));
    assert_eq!(cluster.apply(set_version(needed)), Ok(Outcome::Done));
    assert_eq!(cluster.apply(register("a", 1, 2)), Ok(Outcome::Done));
    assert_eq!(cluster.version(), needed);
}

#[test]
fn upgrade_turns_the_annotation_of_an_upload_into_a_note_that_views_show_as_before() {
    let mut scenario = Scenario::submitted();
    let text = "s3://b/job has step 120 of generation 3";
    scenario.apply_ok(annotate(&scenario.id, "uploaded", Some(text)));
    scenario.apply_ok(set_version(ClusterVersion::NEWEST));
    let job = scenario.job();
    assert!(job.annotations.is_empty());
    assert_eq!(job.upload_note.as_ref().unwrap().newest.step.0, 120);
    let view = with_fresh_leader(|live| job_view(&scenario.cluster, job, live));
    assert_eq!(view.annotations["uploaded"], text);
}

#[test]
fn committed_version_never_decreases() {
    let mut scenario = Scenario::submitted();
    assert_eq!(
        scenario.apply_ok(set_version(ClusterVersion::NEWEST)),
        Outcome::Done
    );
    assert_eq!(
        scenario.apply_ok(set_version(ClusterVersion::NEWEST)),
        Outcome::Unchanged
    );
    let lower = Rejection::ClusterVersionLower {
        given: ClusterVersion::FIRST,
        committed: ClusterVersion::NEWEST,
    };
    scenario.assert_rejected(set_version(ClusterVersion::FIRST), &lower);
}

#[test]
fn released_version_that_a_coordinator_did_not_support_is_still_rejected() {
    let mut scenario = Scenario::submitted();
    let (supports, needed) = (ClusterVersion(7), ClusterVersion(8));
    scenario.apply_ok(coordinator(2, supports));
    let too_old = Rejection::ReplicaTooOld {
        replica: ReplicaId(2),
        build: "convoy test".to_owned(),
        supports,
        needed,
    };
    scenario.assert_rejected(set_version(needed), &too_old);
    scenario.apply_ok(set_version(ClusterVersion::NEWEST));
}

#[test]
fn build_must_stop_when_an_unknown_version_is_committed() {
    let mut scenario = Scenario::submitted();
    scenario.apply_ok(coordinator(1, FUTURE_VERSION));
    let (committed, known) = (FUTURE_VERSION, ClusterVersion::NEWEST);
    let too_old = BuildTooOld { committed, known };
    assert_eq!(
        scenario.cluster.check_build(&set_version(FUTURE_VERSION)),
        Err(too_old)
    );
    let unknown = Rejection::ClusterVersionUnknown {
        given: FUTURE_VERSION,
        known,
    };
    scenario.assert_rejected(set_version(FUTURE_VERSION), &unknown);
    assert_eq!(scenario.cluster.version(), ClusterVersion::FIRST);
}

#[test]
fn coordinator_below_the_committed_version_is_rejected() {
    let mut scenario = Scenario::submitted();
    let too_old = Rejection::ReplicaTooOld {
        replica: ReplicaId(3),
        build: "convoy test".to_owned(),
        supports: ClusterVersion(0),
        needed: ClusterVersion::FIRST,
    };
    scenario.assert_rejected(coordinator(3, ClusterVersion(0)), &too_old);
}

#[test]
fn coordinators_are_added_updated_and_removed() {
    let mut scenario = Scenario::submitted();
    assert_eq!(
        scenario.apply_ok(coordinator(1, ClusterVersion::FIRST)),
        Outcome::Done
    );
    assert_eq!(
        scenario.apply_ok(coordinator(1, ClusterVersion::FIRST)),
        Outcome::Unchanged
    );
    assert_eq!(
        scenario.apply_ok(coordinator(1, FUTURE_VERSION)),
        Outcome::Done
    );
    let stored = scenario.cluster.replica(ReplicaId(1)).unwrap();
    assert_eq!(
        (stored.api_address.as_str(), stored.supports),
        ("c1:7001", FUTURE_VERSION)
    );
    let remove = Command::RemoveCoordinator {
        replica: ReplicaId(1),
    };
    assert_eq!(scenario.apply_ok(remove.clone()), Outcome::Done);
    assert_eq!(scenario.apply_ok(remove), Outcome::Unchanged);
    assert_eq!(scenario.cluster.replicas().count(), 0);
}

#[test]
fn number_of_coordinators_and_length_of_addresses_are_limited() {
    let mut scenario = Scenario::submitted();
    for replica in 0..MAX_REPLICAS as u64 {
        scenario.apply_ok(coordinator(replica, ClusterVersion::FIRST));
    }
    let too_many = Rejection::TooManyReplicas {
        replica: ReplicaId(99),
        replicas: MAX_REPLICAS,
    };
    scenario.assert_rejected(coordinator(99, ClusterVersion::FIRST), &too_many);
    let Command::SetCoordinator {
        replica,
        mut description,
    } = coordinator(0, ClusterVersion::FIRST)
    else {
        unreachable!("made one line above");
    };
    description.raft_address = String::new();
    let empty = Rejection::TextLength {
        field: TextField::Address,
        bytes: 0,
        min: 1,
        max: MAX_ADDRESS_BYTES,
    };
    scenario.assert_rejected(
        Command::SetCoordinator {
            replica,
            description,
        },
        &empty,
    );
}

#[test]
fn journal_of_a_local_run_starts_at_the_same_version_in_every_later_build() {
    assert_eq!(Cluster::for_single_run(1).version(), ClusterVersion(9));
}
