//! Tests that a leader raises the cluster version before it does anything else.

use convoy_common::ids::ReplicaId;
use convoy_consensus::ProposalError;
use convoy_state_machine::replica::Replica;
use convoy_state_machine::version::ClusterVersion;
use convoy_state_machine::{Cluster, Command};
use tokio::sync::oneshot;

use super::fixture::{Fixture, agent_hello, job_id, leader_params};
use crate::command_log::InMemoryLog;
use crate::leader::{
    AgentAttach, Event, LeaderError, LeaderParams, Reply, SessionId, StateRead, channel,
};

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
        // A new cluster has no event of its upgrade, and would have none of an earlier submission.
        assert!(upgrade < Some(submission.unwrap()));
    }
}

#[test]
fn leader_whose_full_disk_blocks_the_upgrade_names_the_cause_and_recovers() {
    let reason = "only 9 bytes are free".to_owned();
    let mut fixture = Fixture::from_params(LeaderParams {
        cluster: cluster_of_version_8(),
        ..leader_params(InMemoryLog::default())
    });
    fixture.leader.proposals.log.rejection = Some(ProposalError::DiskFull {
        reason: reason.clone(),
    });
    let (reply, mut client) = oneshot::channel();
    let (job, reply) = (job_id("talk-1"), Reply(reply));
    fixture.handle(Event::client(StateRead::Describe { job, reply }));
    let (outbound, _directives, _dropped) = channel();
    let (reply, mut agent) = oneshot::channel();
    fixture.handle(Event::AgentAttach(AgentAttach {
        hello: agent_hello("n1", 1),
        remote_address: None,
        session: SessionId(1),
        outbound,
        reply: Reply(reply),
    }));

    fixture.handle(Event::Tick);
    let retry = LeaderError::RetryLater(reason.clone());
    assert_eq!(agent.try_recv().unwrap(), Err(retry));
    let refusal = client.try_recv().unwrap().err();
    assert_eq!(refusal, Some(LeaderError::DiskFull { reason }));

    fixture.leader.proposals.log.rejection = None;
    fixture.handle(Event::Tick);
    assert_eq!(fixture.submit(1, 1), Ok(job_id("talk-1")));
}
