//! Where a job's time went, as far as the state knows.

use std::time::Duration;

use convoy_common::goodput::TimeAccount;
use convoy_common::ids::{Generation, StepIndex};

use super::fixtures::*;
use crate::command::Resize;
use crate::command::{Command, Envelope, Fence};
use crate::job::Job;
use crate::records::Progress;
use crate::version::ClusterVersion;
use crate::view::{JobView, job_view};

const SECOND: Duration = Duration::from_secs(1);

/// Progress in this generation after `step` steps, of which the newest `counted` are in its account.
fn at(generation: u64, step: u64, counted: u64, began_s: u64) -> Progress {
    let mut time = TimeAccount::starting_at(began_s * 1_000);
    for _ in 0..counted {
        time.record_step(2, 64, SECOND);
    }
    let mut progress = progress(step);
    progress.position.generation = Generation(generation);
    progress.time = Some(Box::new(time));
    progress
}

/// The newest generation's first worker reports it.
fn record(story: &mut Story, progress: Progress) {
    let newest = story.job().newest_generation().unwrap();
    let by = Fence {
        attempt: newest.attempt,
        ..by(&story.id, newest.number.0)
    };
    story.ok(Command::GenerationStarted {
        by: by.clone(),
        start: None,
    });
    story.ok(Command::RecordProgress { by, progress });
}

fn view(story: &Story) -> JobView {
    with_nobody(|live| job_view(&story.cluster, story.job(), live))
}

fn elastic() -> Story {
    let mut story = Story::training();
    story.ok(Command::SetClusterVersion {
        version: ClusterVersion::ELASTIC,
    });
    story
}

#[test]
fn job_that_goes_back_goes_on_with_its_account() {
    let mut story = elastic();
    record(&mut story, at(1, 10, 10, 100));
    let back = |story: &Story, counter| Command::RestoreFrom {
        job: story.id.clone(),
        current: story.job().current_generation(),
        attempt: attempt(counter),
        checkpoint: None,
        reason: "nobody is left".to_owned(),
    };
    story.ok(back(&story, 2));
    let spent = |story: &Story| story.job().time(None).unwrap().spent;
    let before = spent(&story);
    assert_eq!((before.steps_us, before.rework_us), (0, 10_000_000));
    let again = formation(story.job(), 3, 0);
    story.ok(Command::FormGeneration(again));
    assert_eq!(spent(&story), before, "nobody reported since");
    assert_eq!(view(&story).goodput.unwrap().share, Some(0.0));
    // 5 s after the last report of the first members.
    let newest = at(3, 4, 4, 115);
    let whole = story.job().time(Some(&newest)).unwrap().spent;
    assert_eq!((whole.steps_us, whole.rework_us), (4_000_000, 10_000_000));
    assert_eq!(whole.waiting_us, 5_000_000);
    record(&mut story, newest);
    assert_eq!(spent(&story), whole, "the next leader knows it too");
    story.ok(back(&story, 4));
    assert_eq!(spent(&story).rework_us, 14_000_000);
}

#[test]
fn account_of_a_job_that_everyone_left_goes_on_with_the_next_members() {
    let mut story = elastic();
    record(&mut story, at(1, 10, 10, 100));
    let next = formation(story.job(), 2, 10);
    story.ok(Command::FormGeneration(next));
    // They read the checkpoint of the very step, 20 s after the others left.
    let newest = at(2, 14, 4, 130);
    let whole = story.job().time(Some(&newest)).unwrap().spent;
    assert_eq!((whole.steps_us, whole.waiting_us), (14_000_000, 20_000_000));
    record(&mut story, newest);
    assert_eq!(story.job().time(None).unwrap().spent, whole);
}

#[test]
fn time_in_which_a_job_is_paused_or_over_is_no_part_of_its_account() {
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
        anew: None,
        may_move: false,
    };
    for (version, stop, idle_s) in [
        (ClusterVersion::PORTABLE, &pause, 240),
        (ClusterVersion::PORTABLE, &cancel, 240),
        (ClusterVersion::RESUMABLE, &pause, 0),
    ] {
        let mut story = elastic();
        story.ok(Command::SetClusterVersion { version });
        let mut waited = at(1, 10, 10, 100);
        waited.time.as_mut().unwrap().spent.waiting_us = 2_000_000;
        record(&mut story, waited);
        for (unix_ms, command) in [(112_000, stop), (352_000, &resume)] {
            let unix_ms = Some(unix_ms);
            story.ok(Envelope {
                unix_ms,
                ..command.clone().into()
            });
        }
        // One that was over is queued again, and gets its slots at once.
        let resize = Resize::Readmit { workers: 2 };
        let _ = story.cluster.apply(Command::ResizeJob {
            job: story.id.clone(),
            resize,
        });
        assert_eq!(story.job().times.idle_ms, idle_s * 1_000);
        let waiting_s = |job: &Job, newest| job.time(newest).unwrap().spent.waiting_us / 1_000_000;
        assert_eq!(waiting_s(story.job(), None), 2);
        // The next members begin 3 s after the resume.
        let (newest, later) = (at(2, 14, 4, 355), at(2, 15, 5, 355));
        assert_eq!(waiting_s(story.job(), Some(&newest)), 245 - idle_s);
        let mut job = story.job().clone();
        job.set_progress(newest.clone());
        job.set_progress(later);
        assert_eq!(
            (waiting_s(&job, None), job.pending_idle_ms),
            (245 - idle_s, 0)
        );
    }
}

#[test]
fn view_says_what_the_time_was_worth() {
    let mut story = elastic();
    assert_eq!(view(&story).goodput, None);
    record(&mut story, at(1, 10, 10, 100));
    let goodput = view(&story).goodput.unwrap();
    assert_eq!(goodput.share, Some(1.0));
    let reported = with_reports(story.job(), |live| {
        job_view(&story.cluster, story.job(), live)
    });
    let progress = reported.progress.unwrap();
    assert!((progress.step_seconds - 10.0).abs() < 1e-9);
}

#[test]
fn replicas_of_a_cluster_that_is_being_upgraded_keep_no_account() {
    let mut story = Story::training();
    record(&mut story, at(1, 10, 10, 100));
    assert_eq!(story.job().time(None), None);
    let reached = story.job().progress.as_ref().map(|at| at.position.step);
    assert_eq!(reached, Some(StepIndex(10)));
}

#[test]
fn step_in_the_log_is_not_shown_as_current_by_a_new_leader_or_after_a_restore() {
    let mut story = elastic();
    record(&mut story, at(1, 10, 10, 100));
    assert_eq!(view(&story).progress, None, "its members are further");
    story.ok(Command::RestoreFrom {
        job: story.id.clone(),
        current: story.job().current_generation(),
        attempt: attempt(2),
        checkpoint: None,
        reason: "nobody is left".to_owned(),
    });
    let shown = view(&story).progress.unwrap();
    assert_eq!(shown.position.step, StepIndex(0));
    assert!(!shown.loss.is_finite() && shown.accuracy < 0.0, "{shown:?}");
}
