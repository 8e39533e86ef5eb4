//! Stories of workers that come in and leave while nobody stops.

use convoy_common::ids::{Attempt, Generation, Phase, Rank, StepIndex, WorkerId};
use convoy_state_machine::job::JobPhase;
use convoy_state_machine::membership::NextGeneration;
use convoy_state_machine::records::Member;

use super::leadership::{lose, win};
use super::scene::{Scene, checkpoint, job_id, position, progress};
use crate::command_log::InMemoryLog;
use crate::leader::{
    Activity, AgentReport, ClientRequest, SwitchReport, WorkerDirective, WorkerReport,
};

const KILLED: &str = "killed by signal 9 (SIGKILL)";

/// Worker 0 trains alone, in generation 2; the next life of worker 1 has its slot.
fn alone() -> Scene<InMemoryLog> {
    let mut scene = Scene::training();
    scene.read_agent();
    scene.dies(1, KILLED);
    scene.re_form(&[(0, position(1, 5, Phase::Train))]);
    scene.next_life(1);
    scene.read_all(0);
    scene
}

/// Worker 0 trains alone, and worker 1 is about to come in.
fn joining() -> (Scene<InMemoryLog>, Attempt) {
    let mut scene = alone();
    scene.attach(1);
    let (attempt, _) = prepared(&mut scene, 0);
    assert_eq!(prepared(&mut scene, 1).0, attempt);
    (scene, attempt)
}

/// What a worker was told to prepare beside the running generation; nothing else was it told.
fn prepared(scene: &mut Scene<InMemoryLog>, index: u32) -> (Attempt, NextGeneration) {
    let told = scene.read_all(index);
    match &told[..] {
        [
            ..,
            WorkerDirective::PrepareNext {
                attempt,
                succession,
                ..
            },
        ] if !told.iter().any(is_stop) => (*attempt, NextGeneration::clone(succession)),
        _ => panic!("worker {index} was told {told:?}"),
    }
}

fn is_stop(told: &WorkerDirective) -> bool {
    matches!(told, WorkerDirective::Stop { .. })
}

fn next_ready(scene: &mut Scene<InMemoryLog>, workers: &[u32], attempt: Attempt) {
    for worker in workers {
        scene.report(
            *worker,
            WorkerReport::Switch(SwitchReport::NextReady { attempt }),
        );
    }
}

/// The newest generation to which a worker was told to go; it was not told to stop.
fn goes(scene: &mut Scene<InMemoryLog>, index: u32) -> Option<Generation> {
    let told = scene.read_all(index);
    assert!(!told.iter().any(is_stop), "{told:?}");
    told.iter().rev().find_map(|told| match told {
        WorkerDirective::Go { generation, .. } => Some(*generation),
        WorkerDirective::Welcome { .. }
        | WorkerDirective::Stop { .. }
        | WorkerDirective::Prepare { .. }
        | WorkerDirective::PrepareNext { .. }
        | WorkerDirective::WriteManifest { .. }
        | WorkerDirective::DeleteCheckpoint { .. }
        | WorkerDirective::Finish { .. } => None,
    })
}

/// These workers say that they train in the generation of this attempt since `step`.
fn enter(
    scene: &mut Scene<InMemoryLog>,
    workers: &[u32],
    generation: u64,
    attempt: Attempt,
    step: u64,
) {
    for worker in workers {
        let entered = WorkerReport::Switch(SwitchReport::Entered {
            generation: Generation(generation),
            attempt,
            start: StepIndex(step),
        });
        scene.report(*worker, entered);
    }
}

fn drain(scene: &mut Scene<InMemoryLog>, reason: Option<&str>) {
    let (node, reason) = (super::scene::node("n1"), reason.map(str::to_owned));
    let drained = scene.ask(|reply| ClientRequest::Drain {
        node,
        reason,
        origin: None,
        reply,
    });
    drained.unwrap();
}

fn gone(scene: &Scene<InMemoryLog>, index: u32) -> Option<String> {
    let job = scene.leader.cluster.job(&job_id("talk-1")).unwrap();
    job.workers[&WorkerId(index)]
        .exit_reason()
        .map(str::to_owned)
}

fn members(scene: &Scene<InMemoryLog>) -> Vec<u32> {
    let members = scene.generation().members;
    members
        .iter()
        .map(|member| member.worker.worker.0)
        .collect()
}

/// One of so many ranks wrote its slice.
fn slice_written(
    scene: &mut Scene<InMemoryLog>,
    rank: u32,
    generation: u64,
    step: u64,
    last: bool,
) {
    let generation = Generation(generation);
    let job = scene.leader.cluster.job(&job_id("talk-1")).unwrap();
    let (attempt, _) = job.membership(generation).unwrap();
    let key = checkpoint((generation, attempt), step, last);
    scene.slice_written((rank, Rank(rank)), key, 4);
}

fn manifest_written(scene: &mut Scene<InMemoryLog>, generation: u64, step: u64) {
    let (generation, step) = (Generation(generation), StepIndex(step));
    scene.report(0, WorkerReport::ManifestWritten { generation, step });
}

#[test]
fn newcomer_comes_in_and_nobody_stops() {
    let mut scene = alone();
    scene.attach_loading(1);
    scene.pass_ms(1_000, &[0, 1]);
    assert!(scene.read_all(0).is_empty(), "it still loads");
    let dataset = super::scene::dataset(7);
    scene.report(
        1,
        WorkerReport::Loaded {
            dataset,
            numerics: None,
        },
    );
    let (attempt, succession) = prepared(&mut scene, 0);
    let mut going = progress(8);
    going.position.generation = Generation(2);
    scene.report(0, WorkerReport::Progress(going));
    assert!(
        scene.reason().ends_with(
            "; the next generation, with workers 0, 1, waits for workers 0, 1 to build its collective"
        ),
        "{}",
        scene.reason()
    );
    assert_eq!(succession.parent, Generation(2));
    assert_eq!(
        (succession.source, succession.receivers),
        (Rank(0), vec![Rank(1)])
    );
    next_ready(&mut scene, &[1, 0], attempt);
    assert_eq!(goes(&mut scene, 0), Some(Generation(3)));
    assert_eq!(goes(&mut scene, 1), Some(Generation(3)));
    assert_eq!(
        scene.generation().number,
        Generation(2),
        "nobody went over yet"
    );
    enter(&mut scene, &[1, 0], 3, attempt, 9);
    let generation = scene.generation();
    assert_eq!(
        (generation.number, generation.parent, generation.start),
        (Generation(3), Generation(2), StepIndex(9))
    );
    scene.pass_ms(1_000, &[0, 1]);
    assert!(scene.read_all(0).is_empty(), "all are in");
}

#[test]
fn newcomers_wait_until_all_members_have_said_that_they_train() {
    let mut scene = Scene::training();
    scene.read_agent();
    scene.dies(1, KILLED);
    let attempt = scene.stop_attempt(0);
    scene.stopped_at(0, attempt, position(1, 5, Phase::Train));
    scene.ready(0, attempt);
    scene.next_life(1);
    scene.read_all(0);
    scene.attach(1);
    assert!(scene.read_all(0).is_empty());
    enter(&mut scene, &[0], 2, attempt, 5);
    prepared(&mut scene, 0);
}

#[test]
fn newcomer_that_dies_before_the_commit_costs_the_others_nothing() {
    let (mut scene, first) = joining();
    next_ready(&mut scene, &[0], first);
    scene.dies(1, KILLED);
    assert!(scene.read_all(0).is_empty());
    // It never was a member, so that the next try waits a little.
    scene.pass_ms(600, &[0]);
    scene.next_life(1);
    scene.attach(1);
    let (second, _) = prepared(&mut scene, 0);
    assert!(second > first);
    next_ready(&mut scene, &[0, 1], first);
    assert_eq!(goes(&mut scene, 0), None, "that was the old one");
    next_ready(&mut scene, &[0, 1], second);
    assert_eq!(goes(&mut scene, 0), Some(Generation(3)));
}

#[test]
fn newcomer_that_dies_after_the_commit_is_a_loss_like_any_other() {
    let (mut scene, attempt) = joining();
    next_ready(&mut scene, &[0, 1], attempt);
    scene.read_all(0);
    scene.dies(1, KILLED);
    scene.re_form(&[(0, position(2, 9, Phase::Train))]);
    let generation = scene.generation();
    assert_eq!(
        (generation.number, generation.parent),
        (Generation(4), Generation(2)),
        "generation 3 never began"
    );
    assert_eq!(members(&scene), [0]);
}

#[test]
fn switch_that_broke_before_anyone_told_of_it_is_continued() {
    let (mut scene, attempt) = joining();
    next_ready(&mut scene, &[0, 1], attempt);
    scene.read_all(0);
    scene.report(0, super::broken(attempt));
    let attempt = scene.stop_attempt(0);
    scene.stopped_since(0, attempt, position(3, 10, Phase::Train), 8);
    scene.stopped_since(1, attempt, position(3, 9, Phase::Train), 8);
    scene.ready(0, attempt);
    scene.ready(1, attempt);
    let job = scene.leader.cluster.job(&job_id("talk-1")).unwrap();
    let history: Vec<(u64, u64)> = job
        .history()
        .map(|part| (part.generation.number.0, part.generation.start.0))
        .collect();
    assert_eq!(history, [(4, 10), (3, 8), (2, 5), (1, 0)]);
}

#[test]
fn next_leader_prepares_anew_what_was_not_committed() {
    let (mut scene, first) = joining();
    next_ready(&mut scene, &[0], first);
    lose(&mut scene, None);
    win(&mut scene, 3);
    scene.attach_agent("n1", 2);
    scene.attach(1);
    scene.attach(0);
    assert_eq!(goes(&mut scene, 0), Some(Generation(2)));
    let formed = scene.attempt;
    enter(&mut scene, &[0], 2, formed, 5);
    let (second, _) = prepared(&mut scene, 0);
    assert_eq!(second.term, 3);
    next_ready(&mut scene, &[0, 1], second);
    assert_eq!(goes(&mut scene, 1), Some(Generation(3)));
}

#[test]
fn next_leader_says_again_what_is_committed_and_hears_when_it_began() {
    let (mut scene, attempt) = joining();
    next_ready(&mut scene, &[0, 1], attempt);
    lose(&mut scene, None);
    win(&mut scene, 3);
    scene.attach_agent("n1", 2);
    for worker in 0..2 {
        scene.attach(worker);
        assert_eq!(goes(&mut scene, worker), Some(Generation(3)));
    }
    enter(&mut scene, &[0, 1], 3, attempt, 9);
    assert_eq!(scene.generation().number, Generation(3));
    scene.pass_ms(10_000, &[0, 1]);
    assert!(scene.read_all(0).is_empty());
}

#[test]
fn what_members_did_in_a_generation_counts_although_its_begin_is_just_being_written_down() {
    let (mut scene, attempt) = joining();
    next_ready(&mut scene, &[0, 1], attempt);
    scene.leader.proposals.log.is_held = true;
    enter(&mut scene, &[0], 3, attempt, 9);
    for rank in 0..2 {
        slice_written(&mut scene, rank, 3, 12, false);
    }
    assert_eq!(scene.generation().number, Generation(2));
    scene.leader.proposals.log.is_held = false;
    scene.pass_ms(100, &[0, 1]);
    manifest_written(&mut scene, 3, 12);
    let job = scene.leader.cluster.job(&job_id("talk-1")).unwrap();
    assert!(job.checkpoints[0].manifest_written);
}

#[test]
fn job_that_finishes_before_the_switch_releases_its_newcomer() {
    let (mut scene, attempt) = joining();
    next_ready(&mut scene, &[0, 1], attempt);
    scene.read_all(1);
    slice_written(&mut scene, 0, 2, 9, true);
    manifest_written(&mut scene, 2, 9);
    let generation = Generation(2);
    let position = position(2, 9, Phase::Finish);
    scene.report(
        0,
        WorkerReport::Trained {
            generation,
            position,
        },
    );
    assert!(matches!(scene.phase(), JobPhase::Finished { .. }));
    let told = scene.read_all(1);
    assert!(
        matches!(told[..], [WorkerDirective::Finish { .. }]),
        "{told:?}"
    );
}

#[test]
fn newcomer_that_plans_fail_for_again_and_again_is_evicted_and_members_never_are() {
    let (mut scene, mut attempt) = joining();
    for round in 0..3 {
        scene.report(
            0,
            WorkerReport::Broken {
                attempt,
                generation: Generation(1),
                reason: "nobody answers at 127.0.0.1:5001".to_owned(),
                unreachable: vec![Rank(1)],
            },
        );
        if round < 2 {
            assert!(scene.read_all(0).is_empty(), "not at once");
            scene.pass_ms(1_000, &[0, 1]);
            attempt = prepared(&mut scene, 0).0;
        }
    }
    let why = gone(&scene, 1).unwrap();
    assert!(why.contains("3 times in 3 attempts"), "{why}");
    assert_eq!(gone(&scene, 0), None);
    assert!(scene.read_all(0).is_empty(), "it trains on");
}

#[test]
fn plan_that_takes_too_long_is_dropped_and_begun_anew() {
    let (mut scene, first) = joining();
    next_ready(&mut scene, &[0], first);
    scene.pass_ms(16_000, &[0, 1]);
    let (second, _) = prepared(&mut scene, 0);
    assert!(second > first);
}

#[test]
fn everyone_on_a_node_that_drains_leaves_once_the_state_is_saved_and_the_job_goes_on_elsewhere() {
    let mut scene = Scene::training();
    scene.read_agent();
    scene.report(0, WorkerReport::Progress(progress(3)));
    let reason = "the agent received SIGTERM".to_owned();
    scene.agent_reports(AgentReport::Leaving { reason });
    let (attempt, succession) = prepared(&mut scene, 1);
    assert!(succession.members.is_empty(), "nobody else is there");
    next_ready(&mut scene, &[0, 1], attempt);
    assert_eq!(goes(&mut scene, 0), Some(Generation(2)));
    for worker in 0..2 {
        slice_written(&mut scene, worker, 1, 7, false);
        let left = WorkerReport::Switch(SwitchReport::Left {
            generation: Generation(2),
            attempt,
            position: position(1, 7, Phase::Train),
        });
        scene.report(worker, left);
    }
    assert!(
        scene.reason().contains("after step 7"),
        "{}",
        scene.reason()
    );
    assert_eq!(gone(&scene, 0), None, "the manifest is not written");
    manifest_written(&mut scene, 1, 7);
    for worker in 0..2 {
        let why = gone(&scene, worker).unwrap();
        let expected = "node n1 drains: its agent leaves: the agent received SIGTERM";
        assert_eq!(why, expected);
        scene.dies(worker, "killed by signal 15 (SIGTERM)");
    }
    // Whoever waits for slots is not given up, however long it takes.
    scene.pass_ms(400_000, &[]);
    assert!(
        scene
            .reason()
            .contains("no node takes workers; node n1 drains"),
        "{}",
        scene.reason()
    );
    scene.attach_agent("n2", 2);
    for worker in 0..2 {
        scene.next_life_again(worker);
        scene.attach(worker);
    }
    let fresh = position(0, 0, Phase::Train);
    scene.re_form(&[(0, fresh), (1, fresh)]);
    let generation = scene.generation();
    assert_eq!(
        (generation.number, generation.parent, generation.start),
        (Generation(3), Generation(2), StepIndex(7))
    );
}

/// All leave generation 1 after step 7, which is complete for worker 0 alone: worker 1 has nothing of it to save.
fn half_saved() -> Scene<InMemoryLog> {
    let mut scene = Scene::training();
    scene.report(0, WorkerReport::Progress(progress(3)));
    drain(&mut scene, Some("new disks"));
    let (attempt, _) = prepared(&mut scene, 0);
    next_ready(&mut scene, &[0, 1], attempt);
    slice_written(&mut scene, 0, 1, 7, false);
    let left = WorkerReport::Switch(SwitchReport::Left {
        generation: Generation(2),
        attempt,
        position: position(1, 7, Phase::Train),
    });
    scene.report(0, left);
    scene.read_all(0);
    scene
}

#[test]
fn group_that_everyone_leaves_is_formed_anew_when_it_breaks_before_all_have_saved_their_part() {
    let mut scene = half_saved();
    let running = scene.attempt;
    scene.report(1, super::broken(running));
    scene.re_form(&[
        (0, position(1, 7, Phase::Train)),
        (1, position(1, 6, Phase::Train)),
    ]);
    assert_eq!(scene.generation().start, StepIndex(7));
}

#[test]
fn group_that_everyone_leaves_is_formed_anew_when_another_leader_stopped_it() {
    let mut scene = half_saved();
    let of_another_leader = Attempt {
        term: scene.attempt.term,
        counter: scene.attempt.counter + 7,
    };
    scene.stopped_at(1, of_another_leader, position(1, 6, Phase::Train));
    scene.stop_attempt(0);
}

#[test]
fn who_leaves_hands_the_state_over_first_and_is_kept_until_the_others_train() {
    let mut scene = Scene::training();
    scene.read_agent();
    scene.attach_agent("n2", 1);
    drain(&mut scene, Some("new disks"));
    scene.read_all(0);
    scene.dies(1, KILLED);
    scene.re_form(&[(0, position(1, 5, Phase::Train))]);
    scene.read_all(0);
    // Its next life is on the other node.
    scene.next_life_again(1);
    scene.attach(1);
    let (first, succession) = prepared(&mut scene, 0);
    assert_eq!(succession.members.len(), 2, "worker 1 takes the state over");
    next_ready(&mut scene, &[0, 1], first);
    enter(&mut scene, &[0, 1], 3, first, 8);
    let (second, succession) = prepared(&mut scene, 0);
    assert_eq!(succession.members.len(), 1);
    assert_eq!(succession.members[0].worker, scene.worker(1));
    next_ready(&mut scene, &[0, 1], second);
    let left = WorkerReport::Switch(SwitchReport::Left {
        generation: Generation(4),
        attempt: second,
        position: position(3, 9, Phase::Train),
    });
    scene.report(0, left);
    assert_eq!(scene.generation().start, StepIndex(9));
    assert_eq!(
        gone(&scene, 0),
        None,
        "worker 1 has not said that it trains"
    );
    enter(&mut scene, &[1], 4, second, 9);
    assert_eq!(
        gone(&scene, 0).as_deref(),
        Some("node n1 drains: new disks")
    );
    assert!(!scene.read_all(1).iter().any(is_stop));
}

#[test]
fn drain_that_is_undone_changes_nothing() {
    let mut scene = Scene::training();
    drain(&mut scene, Some("new disks"));
    let (attempt, _) = prepared(&mut scene, 0);
    drain(&mut scene, None);
    next_ready(&mut scene, &[0, 1], attempt);
    scene.pass_ms(1_000, &[0, 1]);
    assert_eq!(scene.generation().number, Generation(1));
    assert_eq!((gone(&scene, 0), gone(&scene, 1)), (None, None));
}

#[test]
fn members_that_compute_faster_get_more_data_shards_while_nobody_stops() {
    let mut scene = Scene::training();
    let owned = |members: &[Member]| -> Vec<usize> {
        let owned = members.iter().map(|member| member.shards.len());
        owned.collect()
    };
    assert_eq!(owned(&scene.generation().members), [2, 2]);
    // Half a minute, and a bit.
    for step in 0..65 {
        for (index, shard_us) in [(0, 100), (1, 400)] {
            let activity = Activity {
                position: position(1, step, Phase::Train),
                waits_for_others: false,
                moves: step,
                reductions: step,
                shard_us,
                step_times: None,
            };
            scene.report(index, WorkerReport::Activity(activity));
        }
        scene.pass_ms(500, &[0, 1]);
    }
    let (attempt, succession) = prepared(&mut scene, 0);
    assert_eq!(owned(&succession.members), [3, 1]);
    assert_eq!(succession.receivers, []);
    next_ready(&mut scene, &[0, 1], attempt);
    assert_eq!(goes(&mut scene, 1), Some(Generation(2)));
    enter(&mut scene, &[0, 1], 2, attempt, 70);
    assert_eq!(owned(&scene.generation().members), [3, 1]);
}
