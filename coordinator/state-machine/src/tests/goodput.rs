//! Tests of a job's time breakdown (its *account*) across rollbacks, restarts and pauses.

use std::time::Duration;

use convoy_common::goodput::TimeAccount;
use convoy_common::ids::{Generation, StepIndex};

use super::fixtures::*;
use crate::cluster::Cluster;
use crate::command::Resize;
use crate::command::{Command, Envelope, Fence};
use crate::job::Job;
use crate::records::Progress;
use crate::version::ClusterVersion;
use crate::view::{JobView, job_view};

const SECOND: Duration = Duration::from_secs(1);

/// Progress after `step` steps. Its account covers the last `counted` steps, of one second each.
fn progress_at(generation: u64, step: u64, counted: u64, start_s: u64) -> Progress {
    let mut time = TimeAccount::starting_at(start_s * 1_000);
    for _ in 0..counted {
        time.record_step(2, 64, SECOND);
    }
    let mut progress = progress(step);
    progress.position.generation = Generation(generation);
    progress.time = Some(Box::new(time));
    progress
}

/// Commits `progress` as reported by worker 0 in the newest generation.
fn record(scenario: &mut Scenario, progress: Progress) {
    let newest = scenario.job().newest_generation().unwrap();
    let by = Fence {
        attempt: newest.attempt,
        ..worker0_fence(&scenario.id, newest.number.0)
    };
    scenario.apply_ok(Command::GenerationStarted {
        by: by.clone(),
        start: None,
    });
    scenario.apply_ok(Command::RecordProgress { by, progress });
}

fn view(scenario: &Scenario) -> JobView {
    with_fresh_leader(|live| job_view(&scenario.cluster, scenario.job(), live))
}

fn elastic() -> Scenario {
    let mut scenario = Scenario::training();
    scenario.apply_ok(Command::SetClusterVersion {
        version: ClusterVersion::ELASTIC,
    });
    scenario
}

#[test]
fn rolled_back_steps_are_counted_as_rework() {
    let mut scenario = elastic();
    record(&mut scenario, progress_at(1, 10, 10, 100));
    let roll_back = |scenario: &Scenario, counter| Command::RestoreFrom {
        job: scenario.id.clone(),
        current: scenario.job().current_generation(),
        attempt: attempt(counter),
        checkpoint: None,
        reason: "nobody is left".to_owned(),
    };
    scenario.apply_ok(roll_back(&scenario, 2));
    let spent = |scenario: &Scenario| scenario.job().time(None).unwrap().spent;
    let before = spent(&scenario);
    assert_eq!((before.steps_us, before.rework_us), (0, 10_000_000));
    assert_eq!(view(&scenario).rollback_reason.unwrap(), "nobody is left");
    let next = formation(scenario.job(), 3, 0);
    scenario.apply_ok(Command::FormGeneration(next));
    assert_eq!(view(&scenario).rollback_reason, None);
    assert_eq!(spent(&scenario), before, "nobody reported since");
    assert_eq!(view(&scenario).goodput.unwrap().share, Some(0.0));
    // 5 s after the last report of the first members.
    let newest = progress_at(3, 4, 4, 115);
    let total = scenario.job().time(Some(&newest)).unwrap().spent;
    assert_eq!((total.steps_us, total.rework_us), (4_000_000, 10_000_000));
    assert_eq!(total.waiting_us, 5_000_000);
    record(&mut scenario, newest);
    assert_eq!(spent(&scenario), total, "the next leader knows it too");
    scenario.apply_ok(roll_back(&scenario, 4));
    assert_eq!(spent(&scenario).rework_us, 14_000_000);
}

#[test]
fn time_accounting_continues_after_all_workers_left() {
    let mut scenario = elastic();
    record(&mut scenario, progress_at(1, 10, 10, 100));
    let next = formation(scenario.job(), 2, 10);
    scenario.apply_ok(Command::FormGeneration(next));
    // The new members restore the checkpoint of step 10, 20 s after the old ones left.
    let newest = progress_at(2, 14, 4, 130);
    let total = scenario.job().time(Some(&newest)).unwrap().spent;
    assert_eq!((total.steps_us, total.waiting_us), (14_000_000, 20_000_000));
    record(&mut scenario, newest);
    assert_eq!(scenario.job().time(None).unwrap().spent, total);
}

#[test]
fn time_while_paused_or_ended_is_not_counted() {
    let (job, reason) = (job("digits-1"), String::new);
    let pause = Command::PauseJob {
        job: job.clone(),
        reason: reason(),
    };
    let cancel = Command::CancelJob {
        job: job.clone(),
        reason: reason(),
    };
    let resume = Command::ResumeJob {
        job,
        from_start: None,
        may_move: false,
    };
    for (version, stop, idle_s) in [
        (ClusterVersion::PORTABLE, &pause, 240),
        (ClusterVersion::PORTABLE, &cancel, 240),
        (ClusterVersion::RESUMABLE, &pause, 0),
    ] {
        let mut scenario = elastic();
        scenario.apply_ok(Command::SetClusterVersion { version });
        let mut waited = progress_at(1, 10, 10, 100);
        waited.time.as_mut().unwrap().spent.waiting_us = 2_000_000;
        record(&mut scenario, waited);
        for (unix_ms, command) in [(112_000, stop), (352_000, &resume)] {
            let unix_ms = Some(unix_ms);
            scenario.apply_ok(Envelope {
                unix_ms,
                ..command.clone().into()
            });
        }
        // A cancelled job is queued again on resume; readmit it at once.
        let resize = Resize::Readmit { workers: 2 };
        let _ = scenario.cluster.apply(Command::ResizeJob {
            job: scenario.id.clone(),
            resize,
        });
        assert_eq!(scenario.job().times.idle_ms, idle_s * 1_000);
        let waiting_s = |job: &Job, newest| job.time(newest).unwrap().spent.waiting_us / 1_000_000;
        assert_eq!(waiting_s(scenario.job(), None), 2);
        // The next members begin 3 s after the resume.
        let (newest, later) = (progress_at(2, 14, 4, 355), progress_at(2, 15, 5, 355));
        assert_eq!(waiting_s(scenario.job(), Some(&newest)), 245 - idle_s);
        let mut job = scenario.job().clone();
        job.set_progress(newest.clone());
        job.set_progress(later);
        assert_eq!(
            (waiting_s(&job, None), job.pending_idle_ms),
            (245 - idle_s, 0)
        );
    }
}

#[test]
fn job_view_shows_goodput() {
    let mut scenario = elastic();
    assert_eq!(view(&scenario).goodput, None);
    record(&mut scenario, progress_at(1, 10, 10, 100));
    let goodput = view(&scenario).goodput.unwrap();
    assert_eq!(goodput.share, Some(1.0));
    let reported = with_committed_progress(scenario.job(), |live| {
        job_view(&scenario.cluster, scenario.job(), live)
    });
    let progress = reported.progress.unwrap();
    assert!((progress.step_seconds - 10.0).abs() < 1e-9);
}

#[test]
fn time_is_not_recorded_before_the_elastic_cluster_version() {
    let mut scenario = Scenario::training();
    record(&mut scenario, progress_at(1, 10, 10, 100));
    assert_eq!(scenario.job().time(None), None);
    let reached = scenario
        .job()
        .progress
        .as_ref()
        .map(|report| report.position.step);
    assert_eq!(reached, Some(StepIndex(10)));
}

#[test]
fn step_in_the_log_is_not_shown_as_current_by_a_new_leader_or_after_a_restore() {
    let mut scenario = elastic();
    record(&mut scenario, progress_at(1, 10, 10, 100));
    assert_eq!(view(&scenario).progress, None, "its members are further");
    scenario.apply_ok(Command::RestoreFrom {
        job: scenario.id.clone(),
        current: scenario.job().current_generation(),
        attempt: attempt(2),
        checkpoint: None,
        reason: "nobody is left".to_owned(),
    });
    let reported = view(&scenario).progress.unwrap();
    assert_eq!(reported.position.step, StepIndex(0));
    assert!(
        !reported.loss.is_finite() && reported.accuracy < 0.0,
        "{reported:?}"
    );
}

#[test]
fn interrupted_run_shows_the_step_of_its_checkpoint_rather_than_its_last_report() {
    let mut scenario = elastic();
    record(&mut scenario, progress_at(1, 10, 10, 100));
    scenario.apply_ok(Command::CommitCheckpoint {
        worker: worker(&scenario.id, 0, 1),
        key: checkpoint(11, false),
        slices: vec![slice(0, 5), slice(1, 5)],
    });
    scenario.cluster = Cluster::archive(vec![scenario.cluster.clone()]);
    let shown = view(&scenario).progress.unwrap();
    assert_eq!(shown.position.step, StepIndex(11));
}
