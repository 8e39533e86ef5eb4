//! Tests how the leader handles workers that fail before their job's first generation is formed.

use convoy_common::diagnostic::Code;
use convoy_common::ids::{Generation, NodeId, Rank, WorkerId};
use convoy_common::owner::OwnerToken;
use convoy_state_machine::failure::from_text;
use convoy_state_machine::job::JobPhase;
use convoy_state_machine::node::WithheldSlots;

use super::fixture::{Fixture, agent_hello, job_id, node, sigkill_report};
use crate::command_log::InMemoryLog;
use crate::leader::{AgentReport, BreakReport, SessionId, WorkerReport};

const NO_LIBRARY: &str = "could not be started: there is no libtorch";

fn worker_node(fixture: &Fixture<InMemoryLog>, worker: u32) -> NodeId {
    let job = fixture.leader.cluster.job(&job_id("talk-1")).unwrap();
    job.workers[&WorkerId(worker)].node.clone()
}

/// Reports that worker 1 failed to start on node n2, whose agent has `session`.
fn fail_start_on_n2(fixture: &mut Fixture<InMemoryLog>, session: SessionId) {
    let worker = fixture.expect_replacement_in_state(1);
    let mut exit_report = sigkill_report();
    exit_report.description = NO_LIBRARY.to_owned();
    let report = AgentReport::Exited {
        worker,
        token: None,
        exit_report,
    };
    fixture.agent_reports_as("n2", session, report);
}

#[test]
fn worker_that_fails_to_start_is_retried_on_another_node() {
    let mut fixture = Fixture::attached();
    fixture.attach_agent("n2", 2);
    fixture.crash(1, NO_LIBRARY);
    fixture.advance_ms(1_000, &[0]);
    assert_eq!(fixture.phase(), JobPhase::Forming);
    assert_eq!(
        [0, 1].map(|worker| worker_node(&fixture, worker)),
        [node("n1"), node("n2")]
    );
    fixture.expect_replacement_in_state(1);
    fixture.attach(1);
    let attempt = fixture.expect_stop(0);
    fixture.form(attempt);
    assert_eq!(fixture.phase(), JobPhase::Training);
}

#[test]
fn job_fails_once_its_worker_failed_to_start_on_every_node() {
    let mut fixture = Fixture::attached();
    let session = fixture.attach_agent("n2", 2);
    fixture.crash(1, NO_LIBRARY);
    fixture.advance_ms(1_000, &[0]);
    fail_start_on_n2(&mut fixture, session);
    fixture.advance_ms(1_000, &[0]);
    fixture.assert_failed_with(&["worker 1 on node n2", NO_LIBRARY]);
}

#[test]
fn worker_that_reports_a_failure_is_replaced_on_another_node() {
    let mut fixture = Fixture::attached();
    fixture.attach_agent("n2", 2);
    let reason = "cannot listen on 10.0.0.5".to_owned();
    fixture.report(1, WorkerReport::Failed(from_text(Code::OTHER, &reason)));
    fixture.advance_ms(200, &[0]);
    assert_eq!(fixture.phase(), JobPhase::Forming);
    assert_eq!(worker_node(&fixture, 1), node("n2"));
}

#[test]
fn unreachable_worker_is_retried_on_another_node() {
    let mut fixture = Fixture::attached();
    let session = fixture.attach_agent("n2", 2);
    let attempt = fixture.expect_stop(0);
    fixture.report_stopped(0, attempt);
    fixture.report_stopped(1, attempt);
    let broken = WorkerReport::Broken(BreakReport {
        attempt,
        generation: Generation(0),
        reason: "no route to rank 1".to_owned(),
        unreachable: vec![Rank(1)],
        is_peer_closed: false,
    });
    fixture.report(0, broken);
    for _ in 0..6 {
        let heartbeat = AgentReport::Heartbeat {
            load: None,
            withheld: None,
        };
        fixture.agent_reports_as("n2", session, heartbeat);
        fixture.advance_ms(1_000, &[0, 1]);
    }
    assert_eq!(fixture.phase(), JobPhase::Forming);
    assert_eq!(
        [0, 1].map(|worker| worker_node(&fixture, worker)),
        [node("n1"), node("n2")]
    );
}

#[test]
fn slots_withheld_in_a_new_cluster_get_no_workers() {
    let mut fixture = Fixture::new(InMemoryLog::default());
    let mut hello = agent_hello("n1", 2);
    hello.offer.withheld = WithheldSlots::new(2, NO_LIBRARY.to_owned());
    fixture.attach_agent_with(hello).unwrap();
    fixture.submit(1, 2).unwrap();
    fixture.advance_ms(1_000, &[]);
    assert_eq!(fixture.phase(), JobPhase::Waiting);
}

#[test]
fn job_waits_for_a_node_that_can_start_workers() {
    let mut fixture = Fixture::attached();
    let withheld = |slots| {
        let reason = "there is no libtorch".to_owned();
        let withheld = Some(WithheldSlots::new(slots, reason));
        AgentReport::Heartbeat {
            load: None,
            withheld,
        }
    };
    let session = fixture.attach_agent("n2", 2);
    fixture.agent_reports_as("n2", session, withheld(2));
    fixture.crash(1, NO_LIBRARY);
    fixture.advance_ms(1_000, &[0]);
    fixture.assert_failed_with(&["worker 1 on node n1", NO_LIBRARY]);
    fixture.agent_reports(withheld(2));
    let job = fixture.submit(2, 2).unwrap();
    let phase = |fixture: &Fixture<InMemoryLog>| {
        let job = fixture.leader.cluster.job(&job).unwrap();
        job.phase.clone()
    };
    assert_eq!(phase(&fixture), JobPhase::Waiting);
    fixture.agent_reports_as("n2", session, withheld(0));
    assert_eq!(phase(&fixture), JobPhase::Forming);
}

#[test]
fn exit_of_a_worker_with_the_same_ids_in_an_earlier_cluster_is_ignored() {
    let mut fixture = Fixture::attached();
    let job = fixture.leader.cluster.job(&job_id("talk-1")).unwrap();
    let (worker, job_token) = (fixture.worker(0), job.token());
    for (token, is_live) in [(OwnerToken(job_token.0 ^ 1), true), (job_token, false)] {
        fixture.agent_reports(AgentReport::Exited {
            worker: worker.clone(),
            token: Some(token),
            exit_report: sigkill_report(),
        });
        let current = fixture.leader.cluster.current_worker(&worker);
        assert_eq!(current.is_ok_and(|(_, worker)| worker.is_live()), is_live);
    }
}

#[test]
fn job_with_a_range_that_loses_a_node_before_it_trains_starts_with_fewer_workers() {
    let mut fixture = Fixture::new(InMemoryLog::default());
    fixture.attach_agent("n2", 1);
    fixture.attach_agent("n1", 1);
    let job = fixture.submit_range(1, Some(1), 2).unwrap();
    let size = |fixture: &Fixture<InMemoryLog>| fixture.leader.cluster.job(&job).unwrap().size();
    assert_eq!(size(&fixture), 2);
    // Only the agent of n1 sends heartbeats.
    fixture.advance_ms(20_000, &[]);
    assert_eq!(fixture.phase(), JobPhase::Waiting);
    let worker = fixture
        .leader
        .cluster
        .job(&job)
        .unwrap()
        .worker_ref(WorkerId(0));
    fixture.agent_reports(AgentReport::Exited {
        worker: worker.unwrap(),
        token: None,
        exit_report: sigkill_report(),
    });
    assert_eq!((fixture.phase(), size(&fixture)), (JobPhase::Forming, 1));
}

#[test]
fn job_avoids_a_node_with_a_full_disk_and_fails_if_no_other_is_left() {
    const FULL: &str = "could not be started: No space left on device (os error 28)";
    for (other_slots, is_failed) in [(2, false), (0, true)] {
        let mut fixture = Fixture::attached();
        fixture.leader.is_single_run = false;
        if other_slots > 0 {
            fixture.attach_agent("n2", other_slots);
        }
        fixture.detach(1, "its connection broke");
        let mut exit_report = sigkill_report();
        exit_report.description = FULL.to_owned();
        exit_report.cause = Some(convoy_common::exit::ExitCause::DiskUnusable);
        let worker = fixture.worker(1);
        fixture.agent_reports(AgentReport::Exited {
            worker,
            token: None,
            exit_report,
        });
        fixture.advance_ms(1_000, &[0]);
        let job = fixture.leader.cluster.job(&job_id("talk-1")).unwrap();
        assert_eq!(job.phase.is_over(), is_failed);
        assert_eq!(job.exclusion(&node("n1")).is_none(), is_failed);
    }
}

#[test]
fn script_fault_is_not_retried_on_another_node() {
    let mut fixture = Fixture::attached();
    fixture.attach_agent("n2", 2);
    let reason = "NameError: torch".to_owned();
    fixture.report(
        1,
        WorkerReport::ScriptFailed(from_text(Code::OTHER, &reason)),
    );
    fixture.assert_failed_with(&["worker 1: NameError: torch"]);
}
