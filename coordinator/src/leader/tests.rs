//! Tests of the leader loop. Each feeds events to a single leader and advances a simulated clock
//! explicitly.

mod agent_conflicts;
mod changed_code;
mod chaos;
mod checkpoint_errors;
mod clients;
mod copies;
mod crash_loops;
mod curves;
mod data_waits;
mod elastic;
mod encryption;
mod evacuations;
mod failed_restarts;
mod fingerprints;
mod fixture;
mod hangs;
mod hardware;
mod inputs;
mod interrupted_work;
mod large_jobs;
mod last_save;
mod leadership;
mod load_reports;
mod logs;
mod not_finite;
mod numerics;
mod pauses;
mod profiles;
mod shortcuts;
mod slices;
mod spares;
mod stalls;
mod startup_failures;
mod stragglers;
mod switch;
mod upgrades;
mod uploads;
mod watch;

use convoy_common::diagnostic::Code;
use convoy_common::ids::{Attempt, Generation, WorkerId};
use convoy_consensus::MembershipChange;
use convoy_journal::SnapshotMeta;
use convoy_state_machine::command::AgentRef;
use convoy_state_machine::failure::from_text;
use convoy_state_machine::job::JobPhase;
use convoy_state_machine::records::Progress;
use convoy_state_machine::{Cluster, Command, Envelope, Rejection};

use super::proposals::Waiter;
use super::sessions::MAX_QUEUED_DIRECTIVES;
use super::{
    AgentDirective, AgentReport, BreakReport, LeaderError, StateRead, WorkerDirective, WorkerReport,
};
use crate::command_log::{InMemoryLog, Log, LogEvent, ProposalId, ReadId};
use fixture::{Fixture, job_id, node, progress};

#[test]
fn job_without_faults_trains_to_completion() {
    let mut fixture = Fixture::training();
    let generation = Generation(1);
    fixture.report_completion(generation);
    assert!(
        matches!(fixture.phase(), JobPhase::Finished { .. }),
        "{}",
        fixture.phase()
    );
    for worker in 0..2 {
        let directives = fixture.take_directives(worker);
        assert!(
            matches!(directives.last(), Some(WorkerDirective::Finish { .. })),
            "{directives:?}"
        );
    }
}

#[test]
fn silent_worker_fails_a_job_that_has_no_generation_yet() {
    let mut fixture = Fixture::attached();
    fixture.advance_ms(2_900, &[0]);
    assert_eq!(fixture.phase(), JobPhase::Forming);
    fixture.advance_ms(600, &[0]);
    fixture.assert_failed_with(&["no heartbeat from worker 1 on node n1"]);
    let error = fixture.close_error(1);
    assert!(
        matches!(error, Some(LeaderError::Silent { .. })),
        "{error:?}"
    );
}

#[test]
fn leader_stall_causes_no_heartbeat_timeouts() {
    let mut fixture = Fixture::training();
    fixture.stall_ms(60_000);
    assert_eq!(fixture.phase(), JobPhase::Training);
    fixture.advance_ms(2_000, &[0, 1]);
    assert_eq!(fixture.phase(), JobPhase::Training);
}

#[test]
fn leader_stall_extends_every_deadline() {
    let mut fixture = Fixture::placed();
    fixture.stall_ms(600_000);
    assert_eq!(fixture.phase(), JobPhase::Forming, "nobody had to attach");
    fixture.attach(0);
    fixture.attach(1);
    let attempt = fixture.expect_stop(0);
    fixture.report_stopped(0, attempt);
    fixture.stall_ms(600_000);
    assert_eq!(fixture.phase(), JobPhase::Forming, "nobody had to answer");
    fixture.report_stopped(1, attempt);
    fixture.report_ready(0, attempt);
    fixture.report_ready(1, attempt);
    assert_eq!(fixture.phase(), JobPhase::Training);
}

#[test]
fn job_survives_silent_agent_while_workers_send_heartbeats() {
    let mut fixture = Fixture::training();
    fixture.agent_sends_heartbeats = false;
    fixture.advance_ms(10_000, &[0, 1]);
    assert_eq!(fixture.phase(), JobPhase::Training);
}

#[test]
fn agent_that_reconnects_before_node_lost_commits_must_register_again() {
    let mut fixture = Fixture::training();
    fixture.take_agent_directives();
    let record = fixture.leader.cluster.node(&node("n1")).unwrap();
    let agent = AgentRef {
        node: node("n1"),
        incarnation: record.incarnation,
    };
    let reason = "no heartbeat from its agent".to_owned();
    // Simulates a command proposed before the agent reconnected, but committed afterwards.
    let verdict = Command::NodeLost { agent, reason };
    fixture.leader.proposals.propose(verdict, Waiter::Nobody);
    fixture.advance_ms(100, &[0, 1]);
    let error = fixture.agent_close_error().unwrap().to_string();
    assert!(
        error.contains("evicted while reconnecting: no heartbeat"),
        "{error}"
    );
    fixture.attach_agent("n1", 2);
    fixture.advance_ms(100, &[0, 1]);
    assert!(fixture.leader.cluster.node(&node("n1")).unwrap().is_alive());
    assert_eq!(fixture.agent_close_error(), None);
}

#[test]
fn attach_timeout_error_names_the_worker_and_its_log() {
    let mut fixture = Fixture::placed();
    let worker = fixture.worker(1);
    fixture.agent_reports(AgentReport::Started {
        token: None,
        worker,
        pid: 77,
        log_path: "/logs/worker-1.log".to_owned(),
        master_port: None,
    });
    fixture.attach(0);
    fixture.advance_ms(119_000, &[0]);
    assert_eq!(fixture.phase(), JobPhase::Forming);
    fixture.advance_ms(2_000, &[0]);
    fixture.assert_failed_with(&["worker 1 on node n1 did not connect", "/logs/worker-1.log"]);
}

#[test]
fn load_timeout_error_names_the_worker() {
    let mut fixture = Fixture::placed();
    fixture.attach(0);
    fixture.attach_loading(1);
    fixture.advance_ms(1_000, &[0, 1]);
    assert!(fixture.take_directives(0).is_empty(), "nobody stops for it");
    assert_eq!(
        fixture.reason(),
        "waiting for worker 1 to load the data and model"
    );
    fixture.advance_ms(120_000, &[0, 1]);
    fixture.assert_failed_with(&["worker 1 on node n1 did not connect and load the job"]);
}

#[test]
fn stop_timeout_error_names_the_worker() {
    let mut fixture = Fixture::attached();
    let attempt = fixture.expect_stop(0);
    fixture.report_stopped(0, attempt);
    fixture.advance_ms(119_000, &[0, 1]);
    assert_eq!(fixture.phase(), JobPhase::Forming);
    fixture.advance_ms(2_000, &[0, 1]);
    fixture.assert_failed_with(&["worker 1", "stop and report the current step"]);
}

#[test]
fn repeated_reconnects_do_not_extend_the_forming_deadline() {
    let mut fixture = Fixture::attached();
    for _ in 0..130 {
        fixture.advance_ms(1_000, &[0, 1]);
        if fixture.phase() != JobPhase::Forming {
            break;
        }
        fixture.attach(1);
        fixture.take_directives(0);
    }
    fixture.assert_failed_with(&["workers 0, 1", "within 120.0 s (attempt"]);
}

#[test]
fn duplicate_responses_count_once() {
    let mut fixture = Fixture::attached();
    let attempt = fixture.expect_stop(0);
    fixture.report_stopped(0, attempt);
    fixture.report_stopped(0, attempt);
    assert!(
        fixture
            .take_directives(1)
            .iter()
            .all(|directive| !is_prepare(directive))
    );
    fixture.report_stopped(1, attempt);
    fixture.report_ready(0, attempt);
    fixture.report_ready(0, attempt);
    fixture.report_stopped(1, attempt);
    assert_eq!(fixture.phase(), JobPhase::Forming);
    fixture.report_ready(1, attempt);
    assert_eq!(fixture.phase(), JobPhase::Training);
    fixture.report_ready(1, attempt);
    assert_eq!(fixture.phase(), JobPhase::Training);
}

pub(super) fn broken_report(attempt: Attempt) -> WorkerReport {
    WorkerReport::Broken(BreakReport {
        attempt,
        generation: Generation(1),
        reason: "lost rank 1".to_owned(),
        unreachable: Vec::new(),
        is_peer_closed: true,
    })
}

fn is_prepare(directive: &WorkerDirective) -> bool {
    matches!(directive, WorkerDirective::Prepare { .. })
}

#[test]
fn reconnect_while_forming_starts_a_new_attempt_and_ignores_old_responses() {
    let mut fixture = Fixture::attached();
    let old = fixture.expect_stop(0);
    fixture.attach(1);
    let new = fixture.expect_stop(0);
    assert!(new > old, "{new} after {old}");
    assert_eq!(fixture.expect_stop(1), new);
    fixture.report_stopped(0, old);
    fixture.report_stopped(1, old);
    assert!(
        fixture
            .take_directives(0)
            .iter()
            .all(|directive| !is_prepare(directive))
    );
    fixture.form(new);
    assert_eq!(fixture.phase(), JobPhase::Training);
}

#[test]
fn reconnect_while_training_resends_go() {
    let mut fixture = Fixture::training();
    fixture.detach(1, "its connection broke");
    fixture.advance_ms(1_000, &[0]);
    fixture.attach(1);
    let directives = fixture.take_directives(1);
    assert!(
        matches!(directives[..], [WorkerDirective::Go { .. }]),
        "{directives:?}"
    );
    fixture.advance_ms(20_000, &[0, 1]);
    assert_eq!(fixture.phase(), JobPhase::Training);
}

#[test]
fn agent_that_replaces_its_own_session_may_retry() {
    let mut fixture = Fixture::training();
    let (_, mut first) = fixture.open_agent(fixture::agent_hello("n2", 1)).unwrap();
    let _second = fixture.open_agent(fixture::agent_hello("n2", 1)).unwrap();
    let error = fixture::close_error(&mut first);
    assert!(
        matches!(error, Some(LeaderError::RetryLater(_))),
        "{error:?}"
    );
}

#[test]
fn replaced_worker_session_is_closed_and_its_reports_are_ignored() {
    let mut fixture = Fixture::training();
    let old = fixture.session(1);
    let mut old_outgoing = fixture.attach(1).expect("it was attached before");
    assert!(matches!(
        fixture::close_error(&mut old_outgoing),
        Some(LeaderError::Replaced { .. })
    ));
    let reason = "said by a zombie".to_owned();
    fixture.report_in_session(
        1,
        old,
        WorkerReport::Failed(from_text(Code::OTHER, &reason)),
    );
    fixture.detach_session(1, old, "its connection ended");
    fixture.advance_ms(10_000, &[0, 1]);
    assert_eq!(fixture.phase(), JobPhase::Training);
}

#[test]
fn worker_with_a_full_directive_queue_is_dropped() {
    let mut fixture = Fixture::attached();
    for _ in 0..=MAX_QUEUED_DIRECTIVES {
        fixture.attach(0);
    }
    let error = fixture.close_error(1);
    let Some(LeaderError::Slow { queued, .. }) = error else {
        panic!("{error:?}")
    };
    assert_eq!(queued, MAX_QUEUED_DIRECTIVES);
    fixture.advance_ms(6_000, &[0]);
    fixture.assert_failed_with(&["worker 1"]);
}

#[test]
fn slow_watcher_skips_views_but_gets_the_newest() {
    let mut fixture = Fixture::training();
    let mut views = fixture.watch().expect("the job is there");
    let first = views.borrow_and_update().revision;
    for step in 1..50 {
        fixture.report(0, WorkerReport::Progress(progress(step)));
        fixture.advance_ms(100, &[0, 1]);
    }
    let newest = views.borrow_and_update().clone();
    assert!(newest.revision > first + 40, "{}", newest.revision);
    let step = newest
        .view
        .progress
        .as_ref()
        .map(|latest| latest.position.step.0);
    assert_eq!(step, Some(49));
}

#[test]
fn final_progress_is_always_recorded() {
    let mut fixture = Fixture::training();
    let generation = fixture.generation().number;
    let recorded = |fixture: &Fixture<InMemoryLog>| {
        let job = fixture.leader.cluster.job(&fixture.worker(0).job);
        let progress = job.and_then(|job| job.progress.as_ref());
        progress.map(|latest| latest.position.step.0)
    };
    fixture.report(0, WorkerReport::Progress(progress(1)));
    fixture.advance_ms(100, &[0, 1]);
    assert_eq!(recorded(&fixture), Some(1));
    fixture.report(0, WorkerReport::Progress(progress(2)));
    fixture.advance_ms(100, &[0, 1]);
    assert_eq!(
        recorded(&fixture),
        Some(1),
        "not every step goes through the log"
    );
    let position = progress(2).position;
    let done = WorkerReport::Trained {
        generation,
        position,
    };
    fixture.report(0, done);
    assert_eq!(recorded(&fixture), Some(2));
}

#[test]
fn coordinator_waits_are_summed_over_workers() {
    let mut fixture = Fixture::training();
    let views = fixture.watch().expect("the job is there");
    let mut total_waits = |waits: [u64; 2]| {
        for (worker, coordinator_waits) in waits.into_iter().enumerate() {
            let progress = Progress {
                coordinator_waits,
                ..progress(1)
            };
            fixture.report(worker as u32, WorkerReport::Progress(progress));
        }
        fixture.advance_ms(100, &[0, 1]);
        let newest = views.borrow();
        newest
            .view
            .progress
            .as_ref()
            .map(|latest| latest.coordinator_waits)
    };
    assert_eq!(total_waits([0, 0]), Some(0));
    assert_eq!(total_waits([3, 0]), Some(3));
    assert_eq!(total_waits([3, 4]), Some(7));
}

#[test]
fn unknown_job_error_names_the_job() {
    let mut fixture = Fixture::training();
    let job = job_id("other-7");
    let error = fixture.request(|reply| StateRead::Describe {
        job: job.clone(),
        reply,
    });
    let error = error.expect_err("there is none");
    assert_eq!(error.to_string(), "there is no job other-7");
    let cancel = Command::CancelJob {
        job: job.clone(),
        reason: "why not".to_owned(),
    };
    let error = fixture.change(cancel, None);
    assert_eq!(
        error,
        Err(LeaderError::State(Rejection::UnknownJob { job }))
    );
}

#[test]
fn unknown_worker_cannot_attach() {
    let mut fixture = Fixture::training();
    let mut unknown_worker = fixture.worker(0);
    unknown_worker.job = job_id("other-7");
    let error = fixture
        .attach_as(&unknown_worker)
        .expect_err("nobody knows it");
    assert!(error.to_string().contains("other-7"), "{error}");
    let mut out_of_range = fixture.worker(0);
    out_of_range.worker = WorkerId(9);
    fixture
        .attach_as(&out_of_range)
        .expect_err("the job has two");
}

#[test]
fn exit_report_from_another_nodes_agent_is_ignored() {
    let mut fixture = Fixture::training();
    let session = fixture.attach_agent("n2", 2);
    let worker = fixture.worker(0);
    let exit_report = fixture::sigkill_report();
    let report = AgentReport::Exited {
        worker,
        token: None,
        exit_report,
    };
    fixture.agent_reports_as("n2", session, report);
    fixture.advance_ms(1_000, &[0, 1]);
    assert_eq!(fixture.phase(), JobPhase::Training);
}

#[test]
fn broken_collective_in_first_attempt_waits_for_the_exit_report_with_the_cause() {
    let mut fixture = Fixture::attached();
    let attempt = fixture.expect_stop(0);
    fixture.report_stopped(0, attempt);
    fixture.report_stopped(1, attempt);
    fixture.report(0, broken_report(attempt));
    fixture.advance_ms(1_000, &[0, 1]);
    assert_eq!(fixture.phase(), JobPhase::Forming);
    let worker = fixture.worker(1);
    let exit_report = fixture::sigkill_report();
    fixture.agent_reports(AgentReport::Exited {
        worker,
        token: None,
        exit_report,
    });
    fixture.advance_ms(500, &[0]);
    fixture.assert_failed_with(&["worker 1", "SIGKILL"]);
}

#[test]
fn timeout_of_one_worker_explains_the_closed_connection_that_another_reported_first() {
    let mut fixture = Fixture::attached();
    let attempt = fixture.expect_stop(0);
    fixture.report_stopped(0, attempt);
    fixture.report_stopped(1, attempt);
    fixture.report(0, broken_report(attempt));
    fixture.advance_ms(1_000, &[0, 1]);
    let timeout = WorkerReport::Broken(BreakReport {
        attempt,
        generation: Generation(0),
        reason: "connecting the GPUs timed out".to_owned(),
        unreachable: Vec::new(),
        is_peer_closed: false,
    });
    fixture.report(1, timeout);
    fixture.advance_ms(10_000, &[0, 1]);
    fixture.assert_failed_with(&["worker 1", "timed out"]);
}

#[test]
fn workers_of_an_ended_job_are_terminated_after_a_grace_period() {
    let mut fixture = Fixture::attached();
    let unrelated_attempt = Attempt {
        term: 9,
        counter: 9,
    };
    fixture.report(0, broken_report(unrelated_attempt));
    assert_eq!(fixture.phase(), JobPhase::Forming, "it counts for nothing");
    fixture.report(0, WorkerReport::Failed(from_text(Code::OTHER, "no memory")));
    fixture.assert_failed_with(&["no memory"]);
    fixture.take_agent_directives();
    fixture.advance_ms(9_000, &[0, 1]);
    assert!(fixture.take_agent_directives().is_empty());
    fixture.advance_ms(2_000, &[0, 1]);
    let directives = fixture.take_agent_directives();
    assert!(
        matches!(&directives[..], [AgentDirective::Desired { workers, .. }] if workers.is_empty()),
        "{directives:?}"
    );
}

/// Strips the evaluation from every `FinishJob`, so that the state machine always rejects the
/// command.
#[derive(Default)]
struct CorruptingLog(InMemoryLog);

impl Log for CorruptingLog {
    fn propose(&mut self, mut envelope: Envelope) -> ProposalId {
        if let Command::FinishJob { evaluation, .. } = &mut envelope.command {
            *evaluation = None;
        }
        self.0.propose(envelope)
    }

    fn read_index(&mut self) -> ReadId {
        self.0.read_index()
    }

    fn change_membership(&mut self, change: MembershipChange) -> ProposalId {
        self.0.change_membership(change)
    }

    fn transfer_leadership(&mut self) {}

    fn request_snapshot(&mut self) {}

    fn save_snapshot(&mut self, _: SnapshotMeta, _: Cluster) {}

    fn publish_addresses(&mut self, _: &Cluster) {}

    fn next_event(&mut self) -> Option<LogEvent> {
        self.0.next_event()
    }
}

#[test]
fn repeatedly_rejected_command_fails_the_job_instead_of_spinning() {
    let mut fixture = Fixture::training_with(CorruptingLog::default());
    fixture.report_completion(Generation(1));
    fixture.assert_failed_with(&["refused", "evaluation"]);
}
