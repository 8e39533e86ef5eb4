//! Tests what the leader does about the faults and the requests in agents' load reports.

use convoy_common::ids::WorkerId;
use convoy_state_machine::Command;

use super::fixture::{Fixture, RunningCluster, node, origin};
use crate::leader::{AgentDirective, AgentReport, LoadReport, WireLoad, WorkerLoad};

fn report(fault: Option<&str>, workers: Vec<WorkerLoad>) -> LoadReport {
    LoadReport {
        encoded: WireLoad(Vec::new()),
        fault: fault.map(str::to_owned),
        upload_retry: None,
        workers,
    }
}

#[test]
fn fault_is_one_event_until_it_has_been_cleared() {
    let mut cluster = RunningCluster::new(&[1]);
    for fault in [Some("Xid 79"), Some("Xid 79"), None, Some("Xid 79")] {
        cluster.report_load("n0", report(fault, Vec::new()));
    }
    assert_eq!(cluster.events_with("n0 has a fault: Xid 79").len(), 2);
}

#[test]
fn faults_are_cleared_only_by_an_undrain_that_is_committed() {
    let mut fixture = Fixture::training();
    fixture.agent_reports(AgentReport::Heartbeat {
        load: Some(report(Some("Xid 79"), Vec::new())),
        withheld: None,
    });
    // The job was submitted with the sequence number 1, so another command with it is rejected.
    for (sequence, is_committed) in [(1, false), (2, true)] {
        let undrain = Command::DrainNode {
            node: node("n1"),
            reason: None,
        };
        let result = fixture.change(undrain, Some(origin(sequence)));
        assert_eq!(result.is_ok(), is_committed, "{result:?}");
        let is_clearing = |directive| matches!(directive, AgentDirective::ClearFaults);
        let is_cleared = fixture.take_agent_directives().into_iter().any(is_clearing);
        assert_eq!(is_cleared, is_committed);
    }
}

#[test]
fn only_its_own_agent_can_have_a_worker_restarted_and_nobody_stops_for_that() {
    let mut cluster = RunningCluster::new(&[1, 1]);
    let job = cluster.submit(2, 0);
    let worker = cluster.job(&job).worker_ref(WorkerId(0)).unwrap();
    let stops = cluster.stops;
    let nodes = Vec::from_iter(cluster.nodes(&job).into_iter().map(str::to_owned));
    for (node, is_restarted) in [(&nodes[1], false), (&nodes[0], true)] {
        let load = WorkerLoad {
            worker: worker.clone(),
            gpus: None,
            steps: None,
            restart_reason: Some("its GPU is too hot".to_owned()),
        };
        cluster.report_load(node, report(None, vec![load]));
        cluster.advance_s(10);
        assert_eq!(cluster.job(&job).is_live(&worker), !is_restarted);
    }
    assert_eq!(cluster.size(&job), (2, 0));
    assert_eq!(cluster.stops, stops);
}
