//! Workers that are heard and yet don't get on.

use convoy_common::ids::{Generation, Phase, WorkerId};

use super::scene::{Scene, job_id, position};
use crate::command_log::InMemoryLog;
use crate::leader::{Activity, WorkerReport};

/// As the spec says it where it says nothing.
const STEP_TIMEOUT_MS: u64 = 300_000;

/// Both workers say that they have been at step 5 for so long, and whether they wait for each other.
fn stand(scene: &mut Scene<InMemoryLog>, ms: u64, wait: [bool; 2]) {
    for _ in 0..=ms / 500 {
        for (index, waits_for_others) in (0..).zip(wait) {
            let activity = Activity {
                position: position(1, 5, Phase::Train),
                waits_for_others,
                moves: 7,
                reductions: 0,
                shard_us: 0,
                step_times: None,
            };
            scene.report(index, WorkerReport::Activity(activity));
        }
        scene.pass_ms(500, &[0, 1]);
    }
}

#[test]
fn worker_that_stands_still_is_evicted_and_the_other_goes_on() {
    let mut scene = Scene::training();
    stand(&mut scene, STEP_TIMEOUT_MS - 1_000, [true, false]);
    assert!(scene.read_all(0).is_empty(), "it may only be slow");
    stand(&mut scene, 1_000, [true, false]);
    let job = scene.leader.cluster.job(&job_id("talk-1")).unwrap();
    let gone = job.workers[&WorkerId(1)].exit_reason().unwrap();
    assert!(
        gone.starts_with("it stood still after step 5 for 300.") && gone.contains("worker 0"),
        "{gone}"
    );
    scene.re_form(&[(0, position(1, 5, Phase::Train))]);
    assert_eq!(scene.generation().members.len(), 1);
}

#[test]
fn workers_that_wait_for_each_other_form_anew_and_nobody_is_evicted() {
    let mut scene = Scene::training();
    stand(&mut scene, STEP_TIMEOUT_MS, [true, true]);
    let reason = scene.reason();
    assert!(
        reason.contains("all its members waited for each other after step 5"),
        "{reason}"
    );
    let at = position(1, 5, Phase::Train);
    scene.re_form(&[(0, at), (1, at)]);
    assert_eq!(scene.generation().number, Generation(2));
    assert_eq!(scene.generation().members.len(), 2);
}

#[test]
fn worker_that_stays_slow_gets_one_event_and_a_warning_until_it_is_fast_again() {
    let mut scene = Scene::training();
    let mut warning_after = |seconds, times: [u64; 2]| {
        for moves in 0..seconds {
            for (index, shard_us) in (0..).zip(times) {
                let activity = Activity {
                    position: position(1, 5, Phase::Train),
                    waits_for_others: false,
                    moves,
                    reductions: 0,
                    shard_us,
                    step_times: None,
                };
                scene.report(index, WorkerReport::Activity(activity));
            }
            scene.pass_ms(1_000, &[0, 1]);
        }
        scene
            .leader
            .view_here(job_id("talk-1"))
            .unwrap()
            .view
            .warnings
            .concat()
    };
    assert_eq!(warning_after(5, [100, 1_500]), "");
    let warning = warning_after(30, [100, 1_500]);
    assert!(
        warning.starts_with("worker 1 on node n1 is slow: it takes 15.0 times"),
        "{warning}"
    );
    assert_eq!(warning_after(25, [100, 110]), "");
    let events = scene.leader.cluster.events().after(0);
    assert_eq!(
        events.filter(|(_, event)| event.text() == warning).count(),
        1
    );
}
