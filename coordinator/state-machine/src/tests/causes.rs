//! Tests of which report becomes a job's failure reason, and when.

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::WorkerId;

use super::fixtures::*;
use crate::cause::{Cause, Evidence, GracePeriods};
use crate::job::ExitReport;
use crate::time::MonotonicTime;

const GRACE: GracePeriods = GracePeriods {
    settle_ms: 300,
    symptom_ms: 5_000,
};

fn broken(worker: u32) -> Cause {
    Cause::Broken {
        worker: WorkerId(worker),
        reason: "peer closed the connection".to_owned(),
        unreachable: Vec::new(),
        is_peer_closed: false,
    }
}

fn failed(worker: u32, reason: &str) -> Cause {
    Cause::Failed {
        worker: WorkerId(worker),
        failure: crate::failure::from_text(convoy_common::diagnostic::Code::OTHER, reason),
    }
}

/// Records each cause at its time in milliseconds, and returns the verdict at `now`.
fn verdict(causes: &[(u64, Cause)], now: u64) -> Option<String> {
    let scenario = Scenario::training();
    let mut evidence = Evidence::default();
    for (at, cause) in causes {
        evidence.record(cause.clone(), MonotonicTime::from_ms(*at));
    }
    let verdict = evidence.verdict(scenario.job(), GRACE, MonotonicTime::from_ms(now));
    verdict.as_ref().map(Diagnostic::to_string)
}

#[test]
fn a_full_disk_explains_the_broken_rings_around_it() {
    let causes = [
        (0, broken(0)),
        (10, broken(2)),
        (20, failed(1, "disk full: 12 bytes free")),
    ];
    let text = verdict(&causes, 20).unwrap();
    assert_eq!(text, "worker 1 on node a failed: disk full: 12 bytes free");
}

#[test]
fn a_killed_worker_explains_the_broken_ring_of_its_neighbour() {
    let ended = Cause::Ended {
        worker: WorkerId(0),
        exit_report: sigkill_report(),
    };
    let causes = [(0, broken(1)), (900, ended)];
    assert_eq!(verdict(&causes, 1_000), None, "last words may still come");
    assert_eq!(
        verdict(&causes, 1_200).unwrap(),
        "worker 0 on node a ended: killed by signal 9 (SIGKILL); its log is /logs/worker-0.log\n  last words"
    );
}

#[test]
fn reported_error_outranks_an_earlier_exit_code() {
    let ended = ExitReport {
        description: "exit code 1".to_owned(),
        ..sigkill_report()
    };
    let ended = Cause::Ended {
        worker: WorkerId(1),
        exit_report: ended,
    };
    let text = verdict(&[(0, ended), (100, failed(1, "truncated file"))], 100).unwrap();
    assert!(text.contains("truncated file"), "{text}");
}

#[test]
fn a_worker_that_ends_because_its_ring_broke_is_not_the_cause() {
    let secondary_exit = ExitReport {
        description: "exit code 1".to_owned(),
        ..sigkill_report()
    };
    let secondary_exit = Cause::Ended {
        worker: WorkerId(1),
        exit_report: secondary_exit,
    };
    let first_exit = Cause::Ended {
        worker: WorkerId(0),
        exit_report: sigkill_report(),
    };
    let text = verdict(
        &[(0, broken(1)), (10, secondary_exit), (900, first_exit)],
        2_000,
    )
    .unwrap();
    assert!(
        text.starts_with("worker 0 on node a ended: killed"),
        "{text}"
    );
}

#[test]
fn symptom_becomes_the_reason_after_the_grace_period() {
    let causes = [(0, broken(0))];
    assert_eq!(verdict(&causes, 4_999), None);
    assert_eq!(
        verdict(&causes, 5_000).unwrap(),
        "worker 0 on node a lost contact with the other workers: peer closed the connection; \
         no worker exit or failure was reported within 5.0 s"
    );
}

#[test]
fn a_clean_exit_before_the_end_is_a_cause() {
    let exit_report = ExitReport {
        description: "exit code 0".to_owned(),
        clean: true,
        ..sigkill_report()
    };
    let text = verdict(
        &[(
            0,
            Cause::Ended {
                worker: WorkerId(0),
                exit_report,
            },
        )],
        300,
    )
    .unwrap();
    assert!(
        text.starts_with("worker 0 on node a ended: exit code 0, before the job was done"),
        "{text}"
    );
}

#[test]
fn reconnect_clears_the_detached_cause() {
    let scenario = Scenario::training();
    let mut evidence = Evidence::default();
    let detached = Cause::Detached {
        worker: WorkerId(0),
        reason: "reset".to_owned(),
    };
    evidence.record(detached, MonotonicTime::from_ms(0));
    assert!(evidence.describe_wait(scenario.job()).is_some());
    evidence.on_reconnected(WorkerId(0));
    assert!(evidence.is_empty());
    assert_eq!(
        evidence.verdict(scenario.job(), GRACE, MonotonicTime::from_ms(9_000)),
        None
    );
}

#[test]
fn clearing_worker_causes_keeps_coordinator_decisions() {
    let scenario = Scenario::training();
    let mut evidence = Evidence::default();
    evidence.record(broken(0), MonotonicTime::from_ms(0));
    let failure = Diagnostic::error(Code::HARDWARE_MISMATCH, "two workers differ");
    let decided = Cause::CoordinatorDecision(failure.clone());
    evidence.record(decided, MonotonicTime::from_ms(0));
    evidence.clear_worker_causes();
    let at = MonotonicTime::from_ms(9_000);
    let verdict = evidence.verdict(scenario.job(), GRACE, at);
    assert_eq!(verdict, Some(failure));
}
