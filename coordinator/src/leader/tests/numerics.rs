//! Stories of workers that hold or compute other bits than the others.

use convoy_common::ids::{Attempt, Generation, Phase, ShardIndex, StepIndex, WorkerId};
use convoy_state_machine::Command;
use convoy_state_machine::command::PlannedFormation;
use convoy_state_machine::job::Job;
use convoy_state_machine::records::{Digest, GenerationRecord};

use super::scene::{Scene, checkpoint, class, dataset, digest, job_id, position, progress};
use crate::command_log::InMemoryLog;
use crate::leader::{ShardComputed, StateHeld, SwitchReport, WorkerDirective, WorkerReport};

/// Generation 1 trains on as many workers, each on a node of its own, and did some steps.
fn training(workers: u32) -> Scene<InMemoryLog> {
    let mut scene = Scene::training_on(workers);
    scene.report(0, WorkerReport::Progress(progress(3)));
    scene
}

fn job(scene: &Scene<InMemoryLog>) -> &Job {
    scene.leader.cluster.job(&job_id("talk-1")).unwrap()
}

fn gone(scene: &Scene<InMemoryLog>, worker: u32) -> Option<String> {
    let gone = job(scene).workers[&WorkerId(worker)].exit_reason();
    gone.map(str::to_owned)
}

fn barred(scene: &Scene<InMemoryLog>) -> Vec<String> {
    let barred = job(scene).excluded_nodes.iter();
    barred.map(|barred| barred.node.to_string()).collect()
}

/// All members say what state they hold after this step of the current generation.
fn hold(scene: &mut Scene<InMemoryLog>, step: u64, digests: &[u8]) {
    let generation = scene.generation().number;
    for (worker, byte) in (0..).zip(digests) {
        let held = StateHeld {
            generation,
            step: StepIndex(step),
            digest: digest(*byte),
            verified: StepIndex(step),
        };
        scene.report(worker, WorkerReport::StateHeld(held));
    }
}

/// Slices of a checkpoint with these weights; its manifest, if they are the same.
fn save(scene: &mut Scene<InMemoryLog>, step: u64, weights: &[u8]) {
    let generation = scene.generation();
    save_in(&generation, scene, step, weights);
}

fn save_in(
    generation: &GenerationRecord,
    scene: &mut Scene<InMemoryLog>,
    step: u64,
    weights: &[u8],
) {
    let formed = (generation.number, generation.attempt);
    for (member, byte) in generation.members.iter().zip(weights) {
        let own = (member.worker.worker.0, member.rank);
        scene.slice_written(own, checkpoint(formed, step, false), *byte);
    }
    if weights.iter().all(|byte| *byte == weights[0]) {
        let (generation, step) = (generation.number, StepIndex(step));
        scene.report(0, WorkerReport::ManifestWritten { generation, step });
    }
}

/// All members say what they make of data shard 1 in step 20: now, and at first.
fn compute(scene: &mut Scene<InMemoryLog>, made: &[(u8, Option<u8>)]) {
    let generation = scene.generation().number;
    for (worker, (now, before)) in (0..).zip(made) {
        let computed = ShardComputed {
            generation,
            step: StepIndex(20),
            shard: ShardIndex(1),
            digest: digest(*now),
            before: before.map(digest),
            verified: StepIndex(10),
        };
        scene.report(worker, WorkerReport::ShardComputed(computed));
    }
}

/// The checkpoint that the job went back to, and why.
fn restored(scene: &Scene<InMemoryLog>) -> (u64, String) {
    let point = job(scene).last_rollback().expect("it went back");
    (point.start.0, point.restored.clone().unwrap())
}

#[test]
fn workers_that_compute_other_bits_fail_their_job_before_it_begins_with_both_classes() {
    let mut scene = Scene::placed();
    for (worker, canary) in [(0, 1), (1, 2)] {
        scene.attach_loading(worker);
        scene.report(
            worker,
            WorkerReport::Loaded {
                dataset: dataset(7),
                numerics: Some(class(canary)),
            },
        );
    }
    let attempt = scene.stop_attempt(0);
    scene.stopped(0, attempt);
    scene.stopped(1, attempt);
    scene.pass_ms(100, &[0, 1]);
    let (one, other) = (class(1).to_string(), class(2).to_string());
    scene.failed_with(&[
        "worker 0 on node n1 and worker 1 on node n1 of job talk-1 compute other bits",
        &one,
        &other,
        "convoy drain",
    ]);
}

#[test]
fn newcomer_that_computes_other_bits_is_turned_away_with_its_node() {
    let mut scene = training(2);
    scene.attach_loading(1);
    scene.report(
        1,
        WorkerReport::Loaded {
            dataset: dataset(7),
            numerics: Some(class(2)),
        },
    );
    let why = gone(&scene, 1).unwrap();
    assert!(
        why.contains("computes other bits than its members") && why.contains("kind 2"),
        "{why}"
    );
    assert_eq!(barred(&scene), ["n2"]);
    assert_eq!(job(&scene).excluded_nodes[0].reason, why);
}

#[test]
fn next_generation_is_prepared_only_with_newcomers_that_compute_the_same_bits() {
    for (canary, comes_in) in [(1, true), (2, false)] {
        let mut scene = Scene::training();
        scene.read_agent();
        scene.dies(1, "killed by signal 9 (SIGKILL)");
        scene.re_form(&[(0, position(1, 5, Phase::Train))]);
        scene.next_life(1);
        scene.read_all(0);
        scene.attach_loading(1);
        scene.report(
            1,
            WorkerReport::Loaded {
                dataset: dataset(7),
                numerics: Some(class(canary)),
            },
        );
        let told = scene.read_all(0);
        let prepares = |told: &WorkerDirective| matches!(told, WorkerDirective::PrepareNext { .. });
        assert_eq!(told.iter().any(prepares), comes_in, "{told:?}");
        assert_eq!(gone(&scene, 1).is_none(), comes_in);
    }
}

#[test]
fn states_that_are_the_same_are_recorded_now_and_then() {
    let mut scene = training(2);
    hold(&mut scene, 10, &[1, 1]);
    assert_eq!(job(&scene).verified, Some(StepIndex(10)));
    hold(&mut scene, 20, &[1, 1]);
    assert_eq!(job(&scene).verified, Some(StepIndex(10)), "too soon");
    scene.pass_ms(6_000, &[0, 1]);
    hold(&mut scene, 30, &[1, 1]);
    assert_eq!(job(&scene).verified, Some(StepIndex(30)));
}

#[test]
fn member_that_holds_another_state_goes_and_the_job_goes_back_to_what_was_right() {
    let mut scene = training(3);
    save(&mut scene, 8, &[4, 4, 4]);
    hold(&mut scene, 10, &[1, 1, 1]);
    save(&mut scene, 15, &[4, 4, 4]);
    hold(&mut scene, 20, &[1, 1, 2]);
    let why = gone(&scene, 2).unwrap();
    assert!(
        why.contains("the digest of their state after step 20 was 0202"),
        "{why}"
    );
    assert!(why.contains("on worker 2 on node n3"), "{why}");
    assert_eq!(barred(&scene), ["n3"]);
    let (step, why) = restored(&scene);
    assert_eq!(step, 8, "{why}");
    assert!(
        why.ends_with("the job continues from the checkpoint of step 8"),
        "{why}"
    );
    // The others read it and go on.
    scene.re_form(&[
        (0, position(1, 21, Phase::Train)),
        (1, position(1, 21, Phase::Train)),
    ]);
    let generation = scene.generation();
    assert_eq!(
        (
            generation.number,
            generation.start,
            generation.members.len()
        ),
        (Generation(3), StepIndex(8), 2)
    );
}

#[test]
fn job_goes_back_also_where_its_members_went_over_to_another_generation_meanwhile() {
    let mut scene = training(3);
    save(&mut scene, 8, &[4, 4, 4]);
    hold(&mut scene, 10, &[1, 1, 1]);
    let running = scene.generation();
    let attempt = Attempt {
        counter: 99,
        ..running.attempt
    };
    let planned = Command::PlanGeneration(PlannedFormation {
        job: job_id("talk-1"),
        current: running.number,
        attempt,
        members: running.members,
        numerics: None,
    });
    scene.leader.cluster.apply(planned).unwrap();
    // That it began is about to be committed when the last digest of the one before comes.
    scene.leader.proposals.log.is_held = true;
    let entered = SwitchReport::Entered {
        generation: Generation(2),
        attempt,
        start: StepIndex(21),
    };
    scene.report(0, WorkerReport::Switch(entered));
    hold(&mut scene, 20, &[1, 1, 2]);
    scene.leader.proposals.log.is_held = false;
    scene.pass_ms(200, &[0, 1, 2]);
    assert_eq!(restored(&scene).0, 8);
    assert_eq!(barred(&scene), ["n3"]);
}

#[test]
fn two_sides_of_the_same_size_go_back_once_and_fail_the_job_when_they_differ_again() {
    let mut scene = training(2);
    save(&mut scene, 8, &[4, 4]);
    hold(&mut scene, 10, &[1, 1]);
    hold(&mut scene, 20, &[1, 2]);
    assert_eq!((gone(&scene, 0), gone(&scene, 1)), (None, None));
    assert_eq!(restored(&scene).0, 8);
    let at = position(1, 21, Phase::Train);
    scene.re_form(&[(0, at), (1, at)]);
    hold(&mut scene, 10, &[1, 2]);
    scene.pass_ms(100, &[0, 1]);
    scene.failed_with(&[
        "worker 0 on node n1",
        "worker 1 on node n2",
        "state after step 10",
        "no side has a majority",
    ]);
}

#[test]
fn state_that_was_never_right_is_left_for_the_beginning_by_new_lives() {
    let mut scene = training(3);
    let generation = scene.generation();
    hold(&mut scene, 10, &[2, 1, 1]);
    assert_eq!(restored(&scene).0, 0);
    for worker in 0..3 {
        assert!(
            gone(&scene, worker).is_some(),
            "worker {worker} holds a spoilt state"
        );
    }
    assert_eq!(barred(&scene), ["n1"], "only one of them computes wrong");
    // What they were about to say counts no more.
    save_in(&generation, &mut scene, 10, &[4, 4, 4]);
    scene.pass_ms(100, &[1, 2]);
    assert!(!job(&scene).phase.is_over(), "{}", scene.reason());
}

#[test]
fn checkpoint_about_whose_weights_members_differ_is_none_and_settles_who_goes() {
    let mut scene = training(3);
    save(&mut scene, 8, &[4, 4, 4]);
    save(&mut scene, 16, &[4, 5, 4]);
    assert_eq!(barred(&scene), ["n2"]);
    assert_eq!(restored(&scene).0, 8);
    // What comes late from before is not held against anyone.
    scene.pass_ms(100, &[0, 2]);
    assert!(!job(&scene).phase.is_over());
}

#[test]
fn worker_that_makes_two_things_of_one_shard_goes() {
    let mut scene = training(2);
    save(&mut scene, 8, &[4, 4]);
    compute(&mut scene, &[(1, Some(1)), (1, Some(2))]);
    assert_eq!(barred(&scene), ["n2"]);
    let why = gone(&scene, 1).unwrap();
    assert_eq!(
        why,
        "it made two different things of data shard 1 in step 20"
    );
    assert_eq!(restored(&scene).0, 8);
}

#[test]
fn worker_that_makes_something_else_of_a_shard_than_most_goes() {
    let mut scene = training(3);
    save(&mut scene, 8, &[4, 4, 4]);
    compute(&mut scene, &[(1, None), (1, Some(1)), (2, Some(2))]);
    assert_eq!(barred(&scene), ["n3"]);
}

#[test]
fn two_workers_that_stay_at_their_different_results_fail_the_job_with_step_and_shard() {
    let mut scene = training(2);
    compute(&mut scene, &[(1, Some(1)), (2, Some(2))]);
    scene.pass_ms(100, &[0, 1]);
    let Digest(bytes) = digest(1);
    assert_eq!(bytes.len(), 32);
    scene.failed_with(&[
        "data shard 1 in step 20",
        "worker 0 on node n1",
        "worker 1 on node n2",
        "one of these machines computes wrong",
    ]);
}
