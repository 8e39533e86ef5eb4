//! Jobs that are paused and go on, and those that go on after their end.

use convoy_common::ids::{StepIndex, WorkerId};

use super::fixtures::*;
use crate::Refusal;
use crate::command::{Command, Outcome};
use crate::job::{Endings, PhaseName};
use crate::version::ClusterVersion;

fn pause(story: &Story) -> Command {
    Command::PauseJob {
        job: story.id.clone(),
        reason: "the GPUs are needed".to_owned(),
    }
}

fn resume(story: &Story) -> Command {
    let (job, anew) = (story.id.clone(), None);
    Command::ResumeJob {
        job,
        anew,
        may_move: false,
    }
}

fn evict(story: &mut Story) {
    for index in [0, 1] {
        let worker = story.job().worker_ref(WorkerId(index)).unwrap();
        let reason = "it leaves".to_owned();
        story.ok(Command::EvictWorker { worker, reason });
        let worker = story.job().worker_ref(WorkerId(index)).unwrap();
        story.ok(ended(worker));
    }
}

#[test]
fn paused_job_gets_no_workers_until_it_is_resumed() {
    let mut story = Story::saved_on_one_node();
    assert_eq!(story.ok(pause(&story)), Outcome::Done);
    assert_eq!(story.ok(pause(&story)), Outcome::Unchanged);
    assert_eq!(story.job().state(), PhaseName::Training, "its workers save");
    assert_eq!(
        reason(&story.cluster, &story.id),
        "generation 1 begins with 2 workers; is being paused: the GPUs are needed"
    );
    let worker = story.job().worker_ref(WorkerId(0)).unwrap();
    let why = story.cluster.why_leaves(&worker).unwrap();
    assert_eq!(why, "the job is paused: the GPUs are needed");
    evict(&mut story);
    assert_eq!(story.job().state(), PhaseName::Paused);
    let places = |story: &Story| replacements(&story.cluster, story.job()).len();
    assert_eq!(places(&story), 0);
    assert_eq!(story.ok(resume(&story)), Outcome::Done);
    assert_eq!(story.ok(resume(&story)), Outcome::Unchanged);
    assert_eq!(places(&story), 2);
    assert_eq!(story.job().failed_starts_after(WorkerId(0)), 0);
}

#[test]
fn waiting_job_that_is_paused_lets_younger_ones_pass() {
    let mut story = Story::submitted();
    let version = ClusterVersion::RESUMABLE;
    story.ok(Command::SetClusterVersion { version });
    story.ok(submit(2, 1));
    story.ok(pause(&story));
    assert_eq!(story.job().state(), PhaseName::Paused);
    assert_eq!(
        plan(&story.cluster).commands[0].job(),
        Some(&job("digits-2"))
    );
    story.ok(resume(&story));
    let decision = decide(&story.cluster, story.job());
    assert!(matches!(decision, Decision::Place(_)), "{decision:?}");
}

#[test]
fn job_that_was_cancelled_or_failed_goes_on_from_its_checkpoint() {
    for fails in [false, true] {
        let mut story = Story::saved_on_one_node();
        let (job, reason) = (story.id.clone(), "no more".to_owned());
        story.ok(match fails {
            false => Command::CancelJob { job, reason },
            true => Command::FailJob { job, reason },
        });
        assert_eq!(story.ok(resume(&story)), Outcome::Done);
        story.cluster.check_orders();
        let job = story.job();
        assert_eq!(job.phase.name(), PhaseName::Training);
        assert_eq!((job.live_workers().count(), job.times.ended), (0, None));
        assert_eq!(job.checkpoints.last().unwrap().key.step, StepIndex(4));
        assert_eq!(story.cluster.open_jobs().count(), 1);
    }
}

#[test]
fn each_end_of_a_job_is_counted() {
    let mut story = Story::saved_on_one_node();
    let cancel = |story: &Story| Command::CancelJob {
        job: story.id.clone(),
        reason: "no more".to_owned(),
    };
    assert_eq!(story.cluster.endings(), Endings::default());
    story.ok(cancel(&story));
    story.ok(resume(&story));
    let (job, reason) = (story.id.clone(), "no disk".to_owned());
    story.ok(Command::FailJob { job, reason });
    let counted = Endings {
        finished: 0,
        failed: 1,
        cancelled: 1,
    };
    assert_eq!(story.cluster.endings(), counted);
}

#[test]
fn job_that_ended_before_it_trained_is_placed_again() {
    let mut story = Story::placed();
    let version = ClusterVersion::RESUMABLE;
    story.ok(Command::SetClusterVersion { version });
    let (job, reason) = (story.id.clone(), "no libtorch".to_owned());
    story.ok(Command::FailJob { job, reason });
    story.ok(resume(&story));
    assert_eq!(story.job().state(), PhaseName::Waiting);
    story.ok(register("b", 2, 2));
    story.ok(place(&story.id.clone(), &[("b", 0), ("b", 1)]));
    story.cluster.check_orders();
    assert_eq!(story.job().departing.len(), 2, "their ends are to come");
}

#[test]
fn job_begins_again_only_where_nobody_trains_it_and_a_finished_one_never() {
    let mut story = Story::saved_on_one_node();
    let anew = |story: &Story, counter| Command::ResumeJob {
        job: story.id.clone(),
        anew: Some(attempt(counter)),
        may_move: false,
    };
    let has_workers = |workers| Refusal::JobHasWorkers {
        job: story.id.clone(),
        workers,
    };
    let (one, has_workers) = (has_workers(1).to_string(), has_workers(2));
    assert!(one.starts_with("job digits-1 has 1 worker: "), "{one}");
    let command = anew(&story, 2);
    story.refused(command.clone(), &has_workers);
    story.ok(pause(&story));
    evict(&mut story);
    assert_eq!(story.ok(command), Outcome::Done);
    let job = story.job();
    assert_eq!(job.newest_restored().unwrap().start, StepIndex(0));
    assert!(job.checkpoints.is_empty() && job.paused.is_none());
    assert!(job.homes().is_empty(), "any node will do");
}
