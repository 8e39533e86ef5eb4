//! Tests that a leader raises the cluster version before it does anything else.

use convoy_common::ids::ReplicaId;
use convoy_state_machine::replica::Replica;
use convoy_state_machine::version::ClusterVersion;
use convoy_state_machine::{Cluster, Command};

use super::fixture::{Fixture, leader_params};
use crate::command_log::InMemoryLog;
use crate::leader::LeaderParams;

/// A cluster at version 8, whose coordinator 2 has not been upgraded.
fn cluster_of_version_8() -> Cluster {
    let version = ClusterVersion(8);
    let description = Replica {
        supports: version,
        ..Replica::new("10.0.0.2:7700".to_owned(), "0.0.9".to_owned())
    };
    let (mut cluster, replica) = (Cluster::default(), ReplicaId(2));
    cluster
        .apply(Command::SetCoordinator {
            replica,
            description,
        })
        .unwrap();
    cluster
        .apply(Command::SetClusterVersion { version })
        .unwrap();
    cluster
}

#[test]
fn first_request_to_a_new_or_upgraded_cluster_finds_the_newest_version() {
    for cluster in [Cluster::default(), cluster_of_version_8()] {
        let mut fixture = Fixture::from_params(LeaderParams {
            cluster,
            ..leader_params(InMemoryLog::default())
        });
        let id = fixture.submit(1, 1).unwrap();
        let cluster = &fixture.leader.cluster;
        assert_eq!(cluster.version(), ClusterVersion::NEWEST);
        let upgrade = cluster
            .events()
            .after(0)
            .position(|(_, event)| event.text().contains("version 9"));
        let submission = cluster
            .events()
            .after(0)
            .position(|(_, event)| event.text().contains(id.as_str()));
        assert!(upgrade.unwrap() < submission.unwrap());
    }
}
