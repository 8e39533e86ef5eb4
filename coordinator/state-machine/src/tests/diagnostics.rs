//! Tests of the codes and hints of waiting and failed jobs, and of how a failure is stored.

use convoy_common::diagnostic::{
    Code, Diagnostic, Excerpt, FailedStep, MAX_DIAGNOSTIC_BYTES, Place, Severity,
};
use convoy_common::exit::{ExitCause, MemoryLimit};
use convoy_common::ids::{JobId, ShardIndex, StepIndex, WorkerId};

use super::fixtures::*;
use crate::cause::Cause;
use crate::command::RunChange;
use crate::job::ExitReport;
use crate::version::ClusterVersion;
use crate::view::{LiveState, job_summary, job_view};
use crate::{Cluster, Command};

const GATE: ClusterVersion = ClusterVersion::FAILURE_DIAGNOSTICS;

/// A failure that has every part.
fn exception() -> Diagnostic {
    let text = |text: &str| Some(text.to_owned());
    let place = Place {
        file: text("train.py"),
        line: Some(3),
        column: Some(8),
        key: text("python.script"),
        excerpt: Some(Excerpt {
            text: "import timm".to_owned(),
            offset: 7,
            width: 4,
        }),
        step: Some(FailedStep {
            step: StepIndex(7),
            shard: Some(ShardIndex(2)),
        }),
        context: vec!["In step 7, data shard 2.".to_owned()],
        trace: text("Traceback"),
        log: text("/logs/worker-0.log"),
    };
    Diagnostic::error(
        Code::MISSING_MODULE,
        "the script raised ModuleNotFoundError",
    )
    .cause("no module named timm")
    .hint("install timm")
    .at(place)
}

/// Samples for the golden files.
pub(super) fn commands() -> Vec<Command> {
    let failure = Diagnostic::error(Code::COMMAND_FAILED, "rank 3 failed");
    vec![
        Command::fail_job(job("digits-1"), exception()),
        Command::ChangeRun {
            job: job("train-1"),
            run: 1,
            change: RunChange::fail(failure, Some(1)),
        },
    ]
}

pub(super) fn failed_state() -> Cluster {
    failed_at(GATE, exception()).cluster
}

fn failed_at(version: ClusterVersion, failure: Diagnostic) -> Scenario {
    let mut scenario = Scenario::training();
    scenario.apply_ok(Command::SetClusterVersion { version });
    scenario.apply_ok(Command::FailJob {
        job: scenario.id.clone(),
        reason: failure.to_string(),
        diagnostic: (version >= GATE).then(|| Box::new(failure.truncated())),
    });
    scenario
}

fn status(cluster: &Cluster, id: &JobId, is_single_run: bool) -> Diagnostic {
    let (job, plan) = (cluster.job(id).unwrap(), &plan(cluster));
    with_committed_progress(job, |live| {
        let live = LiveState {
            plan,
            is_single_run,
            ..live
        };
        let view = job_view(cluster, job, live);
        assert_eq!(view.reason, view.diagnostic.to_string());
        assert_eq!(
            job_summary(cluster, job, live).reason_code,
            view.diagnostic.code
        );
        view.diagnostic
    })
}

#[test]
fn wait_that_needs_an_action_is_a_warning_with_a_hint() {
    let mut cluster = Cluster::at_version(ClusterVersion::NEWEST);
    cluster.apply(submit(1, 2)).unwrap();
    let check = |cluster: &Cluster, code: Code, command: &str| {
        let wait = status(cluster, &job("digits-1"), false);
        assert!(wait.hints[0].contains(command), "{wait}");
        assert_eq!((wait.severity, wait.code), (Severity::Warning, code));
    };
    check(&cluster, Code::NO_NODES, "convoy join");
    cluster.apply(register("a", 1, 1)).unwrap();
    check(&cluster, Code::TOO_FEW_SLOTS, "convoy scale digits-1");
    let reason = Some("new disks".to_owned());
    cluster
        .apply(Command::DrainNode {
            node: node("a"),
            reason,
        })
        .unwrap();
    check(&cluster, Code::NODES_UNAVAILABLE, "convoy drain a --undo");
}

#[test]
fn single_run_is_not_told_to_add_nodes() {
    let mut cluster = Cluster::at_version(ClusterVersion::NEWEST);
    cluster.apply(submit(1, 2)).unwrap();
    let wait = status(&cluster, &job("digits-1"), true);
    assert_eq!((wait.code, wait.hints.len()), (Code::NO_NODES, 0));
}

#[test]
fn job_is_running_only_while_there_is_nothing_else_to_report() {
    let mut scenario = Scenario::training();
    scenario.apply_ok(Command::RecordProgress {
        by: worker0_fence(&scenario.id, 1),
        progress: progress(3),
    });
    let code = |warnings: &[String]| {
        with_committed_progress(scenario.job(), |live| {
            let live = LiveState { warnings, ..live };
            job_summary(&scenario.cluster, scenario.job(), live).reason_code
        })
    };
    assert_eq!(code(&[]), Code::RUNNING);
    assert_eq!(code(&["a worker is slow".to_owned()]), Code::DEGRADED);
}

#[test]
fn failure_of_a_script_keeps_its_parts() {
    let failure = Diagnostic::error(Code::MISSING_MODULE, "no timm").hint("install it");
    let worker = WorkerId(1);
    let failure = Cause::Script { worker, failure }.diagnostic(Scenario::training().job());
    assert_eq!(failure.code, Code::MISSING_MODULE);
    assert_eq!(failure.headline, "worker 1: no timm");
    assert_eq!(failure.hints, ["install it"]);
}

#[test]
fn exit_has_its_log_and_last_lines_in_its_place() {
    let exit_report = ExitReport {
        cause: Some(ExitCause::OutOfMemory(MemoryLimit::Agent)),
        ..sigkill_report()
    };
    let worker = WorkerId(0);
    let failure = Cause::Ended {
        worker,
        exit_report,
    }
    .diagnostic(Scenario::training().job());
    assert_eq!(failure.code, Code::OUT_OF_MEMORY);
    assert!(failure.hints[0].contains("worker_memory_limit_mib"));
    let place = failure.place.unwrap();
    assert_eq!(place.log.unwrap(), "/logs/worker-0.log");
    assert_eq!(place.trace.unwrap().trim(), "last words");
}

#[test]
fn failure_is_stored_until_the_job_is_resumed() {
    let mut scenario = failed_at(GATE, exception());
    assert_eq!(status(&scenario.cluster, &scenario.id, false), exception());
    scenario.apply_ok(Command::ResumeJob {
        job: scenario.id.clone(),
        from_start: None,
        may_move: false,
    });
    assert_eq!(scenario.job().failure, None);
}

#[test]
fn released_version_stores_only_the_text_and_rejects_a_diagnostic() {
    let released = ClusterVersion(7);
    let scenario = failed_at(released, exception());
    assert_eq!(scenario.job().failure, None);
    let shown = status(&scenario.cluster, &scenario.id, false);
    assert_eq!(
        shown,
        crate::migrations::text::failure(&exception().to_string())
    );
    assert_eq!(shown.code, Code::SCRIPT_EXCEPTION);
    assert_eq!(shown.failed_step(), exception().failed_step());

    let mut scenario = Scenario::training();
    scenario.apply_ok(Command::SetClusterVersion { version: released });
    let command = Command::fail_job(scenario.id.clone(), exception());
    scenario.cluster.apply(command).unwrap_err();
    assert!(commands().iter().all(|command| command.since() == GATE));
}

#[test]
fn stored_failure_is_bounded_and_counts_towards_the_size_of_its_job() {
    let stored_bytes = |diagnostic| {
        let mut cluster = Cluster::at_version(GATE);
        cluster.apply(submit(1, 2)).unwrap();
        let command = Command::FailJob {
            job: job("digits-1"),
            reason: "it failed".to_owned(),
            diagnostic,
        };
        cluster.apply(command).unwrap();
        cluster.job(&job("digits-1")).unwrap().stored_bytes as usize
    };
    let mut large = exception();
    large.place_mut().trace = Some("x".repeat(10 * MAX_DIAGNOSTIC_BYTES));
    let added = stored_bytes(Some(Box::new(large))) - stored_bytes(None);
    let expected = MAX_DIAGNOSTIC_BYTES..MAX_DIAGNOSTIC_BYTES + 500;
    assert!(expected.contains(&added), "{added}");
}
