//! Stories of jobs that outlive their workers.

use convoy_common::ids::{Generation, Phase, Rank, StepIndex, WorkerId};
use convoy_state_machine::job::{JobPhase, WorkerProcess};
use convoy_state_machine::membership::HandoverSource;

use super::broken;
use super::scene::{Scene, checkpoint, dataset, job_id, position, progress};
use crate::command_log::InMemoryLog;
use crate::leader::{AgentDirective, AgentReport, WorkerDirective, WorkerReport};

const KILLED: &str = "killed by signal 9 (SIGKILL)";

/// Generation 1 trains, and did some steps.
fn training() -> Scene<InMemoryLog> {
    let mut scene = Scene::training();
    scene.read_agent();
    scene.report(0, WorkerReport::Progress(progress(3)));
    scene
}

fn members(scene: &Scene<InMemoryLog>) -> Vec<u32> {
    let members = scene.generation().members;
    members
        .iter()
        .map(|member| member.worker.worker.0)
        .collect()
}

/// Whose state the generation starts from, as worker `index` was told last.
fn source(scene: &mut Scene<InMemoryLog>, index: u32) -> Option<HandoverSource> {
    let told = scene.read_all(index);
    let mut plans = told.into_iter().rev().filter_map(|told| match told {
        WorkerDirective::Prepare { plan, .. } => Some(plan),
        WorkerDirective::Welcome { .. }
        | WorkerDirective::Stop { .. }
        | WorkerDirective::PrepareNext { .. }
        | WorkerDirective::Go { .. }
        | WorkerDirective::WriteManifest { .. }
        | WorkerDirective::DeleteCheckpoint { .. }
        | WorkerDirective::Finish { .. } => None,
    });
    let plan = plans.next().expect("it was told to prepare");
    plan.start.source.clone()
}

/// Everyone's slices of a checkpoint, and its manifest.
fn saved(scene: &mut Scene<InMemoryLog>, step: u64) {
    let generation = scene.generation();
    let formed = (generation.number, generation.attempt);
    for member in &generation.members {
        let own = (member.worker.worker.0, member.rank);
        scene.slice_written(own, checkpoint(formed, step, false), 4);
    }
    let (generation, step) = (generation.number, StepIndex(step));
    let first = members(scene)[0];
    scene.report(first, WorkerReport::ManifestWritten { generation, step });
}

#[test]
fn job_goes_on_with_who_is_left_at_once() {
    let mut scene = training();
    let attempt = scene.attempt;
    scene.report(0, broken(attempt));
    scene.dies(1, KILLED);
    assert!(
        scene.reason().starts_with(&format!(
            "generation 1 lost worker 1 ({KILLED}); forms generation 2"
        )),
        "{}",
        scene.reason()
    );
    scene.re_form(&[(0, position(1, 5, Phase::Train))]);
    let generation = scene.generation();
    assert_eq!(
        (generation.number, generation.start),
        (Generation(2), StepIndex(5))
    );
    assert_eq!(members(&scene), [0]);
}

#[test]
fn killed_worker_comes_back_to_its_slot_although_another_job_waits_for_one() {
    let mut scene = training();
    assert_eq!(scene.submit(2, 1), Ok(job_id("talk-2")));
    scene.dies(1, KILLED);
    scene.re_form(&[(0, position(1, 5, Phase::Train))]);
    scene.next_life(1);
    let waits = scene.leader.cluster.job(&job_id("talk-2")).unwrap();
    assert_eq!(waits.phase, JobPhase::Waiting);
}

#[test]
fn broken_collective_of_members_that_live_is_formed_anew_with_all_of_them() {
    let mut scene = training();
    let attempt = scene.attempt;
    scene.report(0, broken(attempt));
    assert!(
        scene
            .reason()
            .contains("the collective of generation 1 broke: lost rank 1"),
        "{}",
        scene.reason()
    );
    scene.re_form(&[
        (0, position(1, 5, Phase::Train)),
        (1, position(1, 4, Phase::Train)),
    ]);
    assert_eq!(members(&scene), [0, 1]);
    assert_eq!(
        (scene.generation().number, scene.generation().start),
        (Generation(2), StepIndex(5))
    );
}

#[test]
fn silent_worker_is_evicted_and_replaced_once_its_process_is_gone() {
    let mut scene = training();
    scene.pass_ms(2_900, &[0]);
    assert_eq!(scene.generation().number, Generation(1));
    scene.pass_ms(600, &[0]);
    let job = scene.leader.cluster.job(&job_id("talk-1")).unwrap();
    let WorkerProcess::Evicted { reason, .. } = &job.workers[&WorkerId(1)].process else {
        panic!("{:?}", job.workers)
    };
    assert!(reason.starts_with("no heartbeat for 3."), "{reason}");
    scene.re_form(&[(0, position(1, 5, Phase::Train))]);
    assert_eq!(members(&scene), [0]);
    scene.pass_ms(1_000, &[0]);
    let zombie = scene.worker(1);
    scene.attach_as(&zombie).expect_err("it was evicted");
    scene.buried(1, KILLED);
    scene.next_life(1);
}

#[test]
fn member_that_lost_its_session_is_waited_for_before_others_go_on_without_it() {
    let mut scene = training();
    let attempt = scene.attempt;
    scene.report(0, broken(attempt));
    scene.detach(1, "its connection broke");
    scene.pass_ms(1_000, &[0]);
    assert!(
        scene.reason().ends_with("waits for worker 1 to reconnect"),
        "{}",
        scene.reason()
    );
    scene.attach(1);
    scene.re_form(&[
        (0, position(1, 5, Phase::Train)),
        (1, position(1, 6, Phase::Train)),
    ]);
    assert_eq!(scene.generation().start, StepIndex(6));
}

#[test]
fn attempt_whose_candidate_dies_is_begun_anew_without_it() {
    let mut scene = training();
    let attempt = scene.attempt;
    scene.report(0, broken(attempt));
    let first = scene.stop_attempt(0);
    scene.stopped_at(0, first, position(1, 5, Phase::Train));
    scene.stopped_at(1, first, position(1, 5, Phase::Train));
    scene.ready(0, first);
    scene.dies(1, KILLED);
    let second = scene.re_form(&[(0, position(1, 5, Phase::Train))]);
    assert!(second > first);
    assert_eq!(members(&scene), [0]);
}

#[test]
fn job_that_lost_everyone_waits_for_all_next_lives_and_reads_its_checkpoint() {
    let mut scene = training();
    saved(&mut scene, 4);
    scene.dies(0, KILLED);
    scene.dies(1, KILLED);
    assert_eq!(scene.phase(), JobPhase::Training);
    scene.next_life(0);
    scene.next_life_again(1);
    scene.attach(0);
    scene.attach_loading(1);
    scene.pass_ms(1_000, &[0, 1]);
    assert!(scene.read_all(0).is_empty(), "the other is about to come");
    scene.report(
        1,
        WorkerReport::Loaded {
            dataset: dataset(7),
            numerics: None,
        },
    );
    let attempt = scene.stop_attempt(0);
    scene.stopped_at(0, attempt, position(0, 0, Phase::Train));
    scene.stopped_at(1, attempt, position(0, 0, Phase::Train));
    let restored = scene.generation();
    assert_eq!(
        (restored.number, restored.start),
        (Generation(2), StepIndex(4))
    );
    let why = "no worker is left that holds the state of generation 1: the job continues from the checkpoint of step 4";
    assert_eq!(restored.restored.as_deref(), Some(why));
    let attempt = scene.stop_attempt(0);
    scene.stopped_at(0, attempt, position(0, 0, Phase::Train));
    scene.stopped_at(1, attempt, position(0, 0, Phase::Train));
    let source = source(&mut scene, 0).unwrap();
    assert_eq!(
        source.restore.map(|checkpoint| checkpoint.key.step),
        Some(StepIndex(4))
    );
    scene.ready(0, attempt);
    scene.ready(1, attempt);
    let formed = scene.generation();
    assert_eq!(
        (formed.number, formed.parent, formed.start),
        (Generation(3), Generation(2), StepIndex(4))
    );
}

#[test]
fn checkpoint_that_cannot_be_read_is_left_for_the_one_before_it() {
    let mut scene = training();
    saved(&mut scene, 4);
    saved(&mut scene, 8);
    scene.dies(0, KILLED);
    scene.dies(1, KILLED);
    scene.next_life(0);
    scene.next_life_again(1);
    scene.attach(0);
    scene.attach(1);
    for expected in [8, 4] {
        let attempt = scene.stop_attempt(0);
        scene.stopped_at(0, attempt, position(0, 0, Phase::Train));
        scene.stopped_at(1, attempt, position(0, 0, Phase::Train));
        if expected == 8 {
            let attempt = scene.stop_attempt(0);
            scene.stopped_at(0, attempt, position(0, 0, Phase::Train));
            scene.stopped_at(1, attempt, position(0, 0, Phase::Train));
            let step = StepIndex(8);
            let reason = "slice-1 has another hash".to_owned();
            scene.report(
                0,
                WorkerReport::RestoreFailed {
                    attempt,
                    step,
                    reason,
                },
            );
        }
        assert_eq!(scene.generation().start, StepIndex(4));
    }
    let why = scene.generation().restored.unwrap();
    assert!(
        why.contains("slice-1 has another hash")
            && why.contains("goes back to the checkpoint of step 4"),
        "{why}"
    );
}

#[test]
fn failure_that_a_worker_tells_ends_the_worker_and_not_the_job_unless_all_members_tell_one() {
    let mut scene = training();
    let failed = |what: &str| WorkerReport::Failed {
        reason: what.to_owned(),
    };
    scene.report(1, failed("its disk is full"));
    scene.dies(1, "exit code 1");
    scene.re_form(&[(0, position(1, 5, Phase::Train))]);
    assert_eq!(members(&scene), [0]);
    scene.report(0, failed("the accounting is off"));
    scene.failed_with(&["worker 0", "the accounting is off"]);
}

#[test]
fn neighbour_that_cannot_be_reached_again_and_again_is_left_out() {
    let mut scene = training();
    let attempt = scene.attempt;
    scene.report(0, broken(attempt));
    for _ in 0..3 {
        let attempt = scene.stop_attempt(0);
        scene.stopped_at(0, attempt, position(1, 5, Phase::Train));
        scene.stopped_at(1, attempt, position(1, 5, Phase::Train));
        let reason = "nobody answers at 127.0.0.1:5001".to_owned();
        let unreachable = vec![Rank(1)];
        scene.report(
            0,
            WorkerReport::Broken {
                attempt,
                generation: Generation(0),
                reason,
                unreachable,
            },
        );
        scene.pass_ms(500, &[0, 1]);
    }
    let job = scene.leader.cluster.job(&job_id("talk-1")).unwrap();
    let gone = job.workers[&WorkerId(1)].exit_reason().unwrap();
    assert!(
        gone.contains("could not reach it 3 times in 3 attempts"),
        "{gone}"
    );
    scene.re_form(&[(0, position(1, 5, Phase::Train))]);
    assert_eq!(members(&scene), [0]);
}

/// Both members report a break, and form the next group after `step` once they are told to stop.
/// Returns how long that took, or none if the job failed.
fn break_and_form(scene: &mut Scene<InMemoryLog>, step: u64) -> Option<u64> {
    let (attempt, generation) = (scene.attempt, scene.generation().number);
    scene.report(0, broken(attempt));
    let cause = WorkerReport::Broken {
        attempt,
        generation,
        reason: "refused".to_owned(),
        unreachable: Vec::new(),
    };
    scene.report(1, cause);
    let mut waited_ms = 0;
    let attempt = loop {
        if let Some(WorkerDirective::Stop { attempt }) = scene.read_all(0).pop() {
            break attempt;
        }
        if scene.phase().is_over() {
            return None;
        }
        assert!(waited_ms < 60_000, "{}", scene.reason());
        scene.pass_ms(100, &[0, 1]);
        waited_ms += 100;
    };
    for index in [0, 1] {
        scene.stopped_at(index, attempt, position(generation.0, step, Phase::Train));
    }
    [0, 1]
        .into_iter()
        .for_each(|index| scene.ready(index, attempt));
    [0, 1].into_iter().for_each(|index| scene.entered(index));
    scene.attempt = attempt;
    Some(waited_ms)
}

#[test]
fn group_that_keeps_breaking_backs_off_says_why_and_fails_the_job() {
    let mut scene = training();
    let waits_ms = Vec::from_iter((0..6).filter_map(|_| break_and_form(&mut scene, 3)));
    assert_eq!(waits_ms, [0, 0, 100, 200, 400, 800]);
    let reason = scene.reason();
    let expected = "broke 6 times in a row after step 3: lost rank 1";
    assert!(reason.contains(expected), "{reason}");
    let more = (0..100).map_while(|_| break_and_form(&mut scene, 3));
    assert!((4..30).contains(&more.count()));
    scene.failed_with(&["in a row after step 3: lost rank 1", "then resume"]);
}

#[test]
fn group_that_gets_further_between_breaks_is_formed_at_once_however_often() {
    let mut scene = training();
    for step in 4..30 {
        assert_eq!(break_and_form(&mut scene, step), Some(0));
        scene.pass_ms(5_000, &[0, 1]);
    }
}

#[test]
fn worker_that_never_answers_stop_is_evicted() {
    let mut scene = training();
    let attempt = scene.attempt;
    scene.report(0, broken(attempt));
    let attempt = scene.stop_attempt(0);
    scene.stopped_at(0, attempt, position(1, 5, Phase::Train));
    scene.pass_ms(121_000, &[0, 1]);
    let job = scene.leader.cluster.job(&job_id("talk-1")).unwrap();
    let gone = job.workers[&WorkerId(1)].exit_reason().unwrap();
    assert!(
        gone.contains("worker 1 of job talk-1 did not stop and tell its position"),
        "{gone}"
    );
    assert_eq!(scene.phase(), JobPhase::Training);
    let attempt = scene.stop_attempt(0);
    scene.pass_ms(100_000, &[0]);
    scene.stopped_at(0, attempt, position(1, 5, Phase::Train));
    scene.ready(0, attempt);
    assert_eq!(members(&scene), [0], "the next attempt has time of its own");
}

#[test]
fn newcomer_with_other_data_is_evicted_and_nobody_stops_for_it() {
    let mut scene = training();
    scene.dies(1, KILLED);
    scene.re_form(&[(0, position(1, 5, Phase::Train))]);
    scene.next_life(1);
    scene.attach_loading(1);
    scene.read_all(0);
    scene.report(
        1,
        WorkerReport::Loaded {
            dataset: dataset(9),
            numerics: None,
        },
    );
    let job = scene.leader.cluster.job(&job_id("talk-1")).unwrap();
    let gone = job.workers[&WorkerId(1)].exit_reason().unwrap();
    assert!(gone.contains("restore the files it began with"), "{gone}");
    assert!(scene.read_all(0).is_empty());
}

#[test]
fn crashes_at_one_step_on_different_workers_fail_the_job_with_step_and_shards() {
    let mut scene = training();
    let crash = "killed by signal 11 (SIGSEGV)";
    scene.dies(1, crash);
    scene.re_form(&[(0, position(1, 5, Phase::Train))]);
    scene.next_life(1);
    scene.dies(0, crash);
    scene.next_life_again(0);
    scene.attach(0);
    scene.attach(1);
    // Nobody holds the state, and both come to the same step again.
    let fresh = position(0, 0, Phase::Train);
    let attempt = scene.stop_attempt(0);
    scene.stopped_at(0, attempt, fresh);
    scene.stopped_at(1, attempt, fresh);
    scene.re_form(&[(0, fresh), (1, fresh)]);
    scene.dies(1, crash);
    let at = position(scene.generation().number.0, 5, Phase::Train);
    scene.re_form(&[(0, at)]);
    scene.dies(0, crash);
    scene.failed_with(&[
        "3 crashes in a row soon after step 5",
        "with training samples ",
        "workers 0, 1",
        "data shards 0, 1",
        "SIGSEGV",
    ]);
}

#[test]
fn evaluation_counts_also_when_whoever_reported_it_first_is_gone() {
    let mut scene = training();
    let generation = Generation(1);
    let evaluation = convoy_state_machine::records::Evaluation {
        step: StepIndex(2),
        samples: 4,
        correct: 3,
        loss: 0.5,
        epoch: None,
        validation: None,
        metrics: Vec::new(),
        score: None,
        without_accuracy: false,
        ranking: None,
        skipped_samples: None,
    };
    scene.report(
        0,
        WorkerReport::Evaluated {
            generation,
            evaluation: evaluation.clone(),
            classes: Vec::new(),
        },
    );
    scene.report(
        1,
        WorkerReport::Evaluated {
            generation,
            evaluation,
            classes: Vec::new(),
        },
    );
    scene.pass_ms(100, &[0, 1]);
    let job = scene.leader.cluster.job(&job_id("talk-1")).unwrap();
    assert_eq!(job.evaluations.len(), 1);
}

#[test]
fn agent_that_reports_a_worker_it_was_told_to_end_frees_its_slot() {
    let mut scene = training();
    scene.pass_ms(3_500, &[0]);
    let told = scene.read_agent();
    let Some(AgentDirective::Desired {
        workers, departing, ..
    }) = told.last()
    else {
        panic!("{told:?}")
    };
    let worker = scene.worker(1);
    assert_eq!(workers.len(), 1, "the evicted one has to go");
    let awaited = std::slice::from_ref(&worker);
    assert_eq!(*departing, awaited, "its end is waited for");
    let obituary = super::scene::killed();
    scene.agent_reports(AgentReport::Exited {
        worker,
        token: None,
        obituary,
    });
    scene.re_form(&[(0, position(1, 5, Phase::Train))]);
    scene.next_life(1);
}

#[test]
fn newest_progress_is_recorded_when_a_worker_is_lost() {
    let mut scene = training();
    scene.pass_ms(200, &[0, 1]);
    scene.report(0, WorkerReport::Progress(progress(9)));
    scene.dies(0, KILLED);
    let job = scene.leader.cluster.job(&job_id("talk-1")).unwrap();
    assert_eq!(job.progress, Some(progress(9)));
}
