//! Which deaths count against a job, and what starts the count anew.

use convoy_common::exit::{ExitCause, MemoryLimit};
use convoy_common::ids::{StepIndex, WorkerId};

use super::fixtures::*;
use crate::Refusal;
use crate::command::Command;
use crate::job::Obituary;
use crate::version::ClusterVersion;

const OOM: ExitCause = ExitCause::OutOfMemory(MemoryLimit::Kernel);

fn training(version: ClusterVersion) -> Story {
    let mut story = Story::training();
    story.ok(Command::SetClusterVersion { version });
    story
}

fn death(story: &Story, worker: u32, cause: ExitCause) -> Command {
    Command::WorkerEnded {
        agent: agent("a", 1),
        worker: story.job().worker_ref(WorkerId(worker)).unwrap(),
        obituary: Obituary {
            cause: Some(cause),
            ..killed()
        },
    }
}

/// These workers die and are replaced, and the next generation begins after `start` steps.
fn lose_and_go_on(story: &mut Story, workers: &[u32], cause: ExitCause, start: u64) {
    for worker in workers {
        story.ok(death(story, *worker, cause));
    }
    let job = story.id.clone();
    let places = replacements(&story.cluster, story.job());
    story.ok(Command::ReplaceWorkers { job, places });
    let next = |story: &Story| story.job().newest_attempt().counter + 1;
    if StepIndex(start) < story.job().newest_generation().unwrap().start {
        story.ok(Command::RestoreFrom {
            job: story.id.clone(),
            current: story.job().current_generation(),
            attempt: attempt(next(story)),
            checkpoint: None,
            reason: "all were lost".to_owned(),
        });
    }
    story.ok(Command::FormGeneration(formation(
        story.job(),
        next(story),
        start,
    )));
}

fn counts(story: &Story) -> Option<(u32, u32)> {
    let deaths = story.job().deaths_without_progress();
    deaths.map(|deaths| (deaths.count, deaths.out_of_memory))
}

#[test]
fn generation_counts_once_and_a_new_step_starts_the_count_anew() {
    let mut story = training(ClusterVersion::PORTABLE);
    lose_and_go_on(&mut story, &[0, 1], OOM, 0);
    lose_and_go_on(&mut story, &[1], ExitCause::Killed, 0);
    assert_eq!(counts(&story), Some((2, 1)));
    assert_eq!(
        story.job().crashes,
        None,
        "neither says anything of the data"
    );
    lose_and_go_on(&mut story, &[1], OOM, 1);
    assert_eq!(counts(&story), None);
}

#[test]
fn survivors_that_catch_up_after_a_return_are_not_counted_against_the_job() {
    let mut story = training(ClusterVersion::PORTABLE);
    lose_and_go_on(&mut story, &[0], ExitCause::Killed, 100);
    lose_and_go_on(&mut story, &[0, 1], ExitCause::Killed, 0);
    for step in 1..30 {
        lose_and_go_on(&mut story, &[0], ExitCause::Killed, step);
    }
    assert_eq!(counts(&story), Some((2, 0)));
}

#[test]
fn workers_that_run_out_of_memory_one_after_the_other_at_the_same_step_fail_their_job() {
    let mut story = training(ClusterVersion::PORTABLE);
    let failure = |story: &Story| {
        story
            .job()
            .deaths_without_progress()?
            .memory_failure(story.job())
    };
    for _ in 0..3 {
        assert_eq!(failure(&story), None);
        lose_and_go_on(&mut story, &[0], OOM, 10);
        lose_and_go_on(&mut story, &[1], OOM, 0);
    }
    let failure = failure(&story).unwrap();
    for words in ["out of memory", "after step 10", "training.data_shards"] {
        assert!(failure.contains(words), "{failure}");
    }
}

#[test]
fn typed_cause_decides_whatever_the_words_are_and_waits_for_its_cluster_version() {
    let mut story = training(ClusterVersion::RESUMABLE);
    let crash = death(&story, 0, ExitCause::Crashed);
    let too_early = Refusal::ClusterVersionNeeded {
        needed: ClusterVersion::PORTABLE,
        committed: ClusterVersion::RESUMABLE,
    };
    story.refused(crash.clone(), &too_early);
    story.ok(ended(worker(&story.id, 1, 2)));
    assert_eq!((&story.job().crashes, &story.job().deaths), (&None, &None));
    let version = ClusterVersion::PORTABLE;
    story.ok(Command::SetClusterVersion { version });
    story.ok(crash);
    assert!(story.job().crashes.is_some(), "although it says SIGKILL");
}
