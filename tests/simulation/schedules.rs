//! Schedules that every change has to pass.

use crate::many::{Kind, keep_every_promise, keep_every_promise_and_see_all, simplest};
use crate::world::plan::{Mutation, Plan};
use crate::world::run;

/// Schedules of three coordinators that every change has to pass. All of this takes two minutes on two slow cores.
const USUAL_OF_THREE: u64 = 5_000;
/// And of five.
const USUAL_OF_FIVE: u64 = 2_000;
/// And of a job.
const USUAL_OF_JOBS: u64 = 3_000;
/// And of a job of which one worker after the other is killed.
const USUAL_OF_KILLS: u64 = 100;
/// And of a job whose nodes change their kind.
const USUAL_OF_HARDWARE: u64 = 200;
/// And of a job whose data are transferred.
const USUAL_OF_TRANSFERS: u64 = 200;
/// And of a job that is resized.
const USUAL_OF_RESIZES: u64 = 300;
/// And of a job whose nodes get empty disks.
const USUAL_OF_DISKS: u64 = 150;
/// In the long run of the tests: a million in all.
const LONG_OF_THREE: u64 = 600_000;
/// See [`LONG_OF_THREE`].
const LONG_OF_FIVE: u64 = 50_000;
/// See [`LONG_OF_THREE`].
const LONG_OF_JOBS: u64 = 350_000;
/// Beside these.
const LONG_OF_HARDWARE: u64 = 20_000;
/// See [`LONG_OF_HARDWARE`].
const LONG_OF_TRANSFERS: u64 = 10_000;
/// See [`LONG_OF_HARDWARE`].
const LONG_OF_RESIZES: u64 = 30_000;
/// See [`LONG_OF_HARDWARE`].
const LONG_OF_DISKS: u64 = 10_000;

/// Jobs that the long run found errors with.
const ONCE_FAILED: [u64; 6] = [
    // The newest checkpoint was damaged where it lay, and all workers were elsewhere: they waited for a copy for ever.
    5_997_335_572_339_466_320,
    5_069_596_101_159_688_655,
    // An epoch ended in a generation of whose beginning no coordinator heard: its evaluation was lost.
    3_329_703_239_737_801_839,
    // Whoever had written the final checkpoint was killed before its manifest: nobody else wrote that.
    15_411_518_498_946_201_659,
    // Members had been stopped for an attempt that broke; the next leader took that for a planned one, and waited for ever.
    12_041_645_893_731_297_883,
    // A manifest was on its way to the state when the leader chose the checkpoint before it: the newer one was abandoned.
    7_029_837_583_290_179_481,
];

const COORDINATORS_HAVE_TO_SEE: [&str; 27] = [
    "changes of members answered",
    "clocks that jumped",
    "commands acknowledged",
    "coordinators paused",
    "coordinators upgraded",
    "crashes at the start",
    "crashes in the middle of an operation",
    "crashes of machines",
    "crashes of processes",
    "damaged disks found at the start",
    "disks lost",
    "failed syncs",
    "joint configurations entered",
    "messages of wiped replicas refused",
    "messages refused on full disks",
    "old builds refused",
    "partitions",
    "proposals refused on full disks",
    "proposals with an unknown fate",
    "reads given up",
    "reads served",
    "repeated commands",
    "snapshots of leaders restored",
    "snapshots that did not arrive",
    "snapshots written",
    "torn ends of logs",
    "transfers begun",
];

const OF_THREE: Kind<Plan> = Kind {
    what: "three coordinators",
    test: "three_coordinators",
    base: 0x0063_6f6e_766f_7921 ^ 3,
    has_to_be_seen: &COORDINATORS_HAVE_TO_SEE,
    draw: |seed| Plan::of_coordinators(seed, 3),
    run,
    simpler: Plan::simpler,
};

const OF_FIVE: Kind<Plan> = Kind {
    what: "five coordinators",
    test: "five_coordinators",
    base: 0x0063_6f6e_766f_7921 ^ 5,
    has_to_be_seen: &COORDINATORS_HAVE_TO_SEE,
    draw: |seed| Plan::of_coordinators(seed, 5),
    run,
    simpler: Plan::simpler,
};

const JOBS: Kind<Plan> = Kind {
    what: "a job",
    test: "training_keeps",
    base: 0x7472_6169_6e69_6e67,
    has_to_be_seen: &[
        "agents killed",
        "all workers killed at once",
        "changes of members answered",
        "checkpoints committed",
        "checkpoints deleted",
        "checkpoints left out",
        "checkpoints read",
        "checkpoints that could not be read",
        "agents that ended when nobody worked there",
        "clocks that jumped",
        "coordinators paused",
        "coordinators upgraded",
        "copies deleted",
        "copies kept",
        "copies that could not be made",
        "disks lost",
        "epochs that ended without a checkpoint",
        "generations formed",
        "generations planned",
        "groups that everyone left",
        "jobs cancelled while they ran",
        "jobs that ended early",
        "leaders crashed",
        "leaders crashed while a checkpoint was being committed",
        "leaders cut off",
        "leaders replaced",
        "links between workers broken",
        "machines lost",
        "members that left",
        "members that went over to the next group",
        "newcomers killed",
        "nodes drained",
        "nodes cut off from coordinators",
        "pauses longer than the silence that is borne",
        "proposals with an unknown fate",
        "reductions completed by some and not by others",
        "returns to a checkpoint",
        "returns to the beginning",
        "rings that could not be connected",
        "sessions dropped",
        "several workers killed at once",
        "snapshots of leaders restored",
        "states handed over",
        "words of the dead refused",
        "workers evicted",
        "workers killed before they were members",
        "workers killed while a state is handed over",
        "workers that got no further",
    ],
    draw: Plan::draw,
    run,
    simpler: Plan::simpler,
};

const KILLS: Kind<Plan> = Kind {
    what: "kills",
    test: "killed_worker",
    base: 0x006b_696c_6c73,
    has_to_be_seen: &[],
    draw: Plan::of_kills,
    run,
    simpler: |_| Vec::new(),
};

const HARDWARE: Kind<Plan> = Kind {
    what: "a job on two kinds of hardware",
    test: "other_hardware",
    base: 0x6861_7264_7761_7265,
    has_to_be_seen: &[
        "histories on two kinds of hardware",
        "moves to other hardware",
    ],
    draw: Plan::of_other_hardware,
    run,
    simpler: Plan::simpler,
};

const RESIZES: Kind<Plan> = Kind {
    what: "a job that is resized",
    test: "resized_job",
    base: 0x0072_6573_697a_6573,
    has_to_be_seen: &["jobs preempted", "jobs scaled", "jobs shrunk"],
    draw: Plan::of_resizes,
    run,
    simpler: Plan::simpler,
};

const TRANSFERS: Kind<Plan> = Kind {
    what: "a job whose data are transferred",
    test: "transfers_keep",
    base: 0x7472_616e_7366_6572,
    has_to_be_seen: &[
        "agents killed during a transfer",
        "agents that left their inputs to others",
        "connections lost during a transfer",
        "inputs evicted",
        "inputs fetched",
        "inputs repaired",
        "leaders lost during a transfer",
        "nodes drained during a transfer",
        "pins proposed",
        "repairs that failed",
        "stagings that outlasted the timeout",
        "stalled transfers given up",
        "stores lost",
        "ticks of transfers without a source",
        "workers given up for a timeout",
    ],
    draw: Plan::of_transfers,
    run,
    simpler: Plan::simpler,
};

const DISKS: Kind<Plan> = Kind {
    what: "a job whose nodes get empty disks",
    test: "kept_checkpoints",
    base: 0x0064_6973_6b73,
    has_to_be_seen: &[
        "disks of nodes lost without a drain",
        "disks replaced after a drain",
        "disks replaced under an ended job",
        "disks replaced under an open job",
    ],
    draw: Plan::with_replaced_disks,
    run,
    simpler: Plan::simpler,
};

#[test]
fn kept_checkpoints_survive_drains_and_single_losses() {
    keep_every_promise_and_see_all(&DISKS, USUAL_OF_DISKS, USUAL_OF_DISKS);
}

#[test]
fn transfers_keep_every_promise() {
    keep_every_promise_and_see_all(&TRANSFERS, USUAL_OF_TRANSFERS, USUAL_OF_TRANSFERS);
}

#[test]
fn job_that_moves_to_other_hardware_keeps_every_promise() {
    keep_every_promise(&HARDWARE, USUAL_OF_HARDWARE);
}

#[test]
fn resized_job_keeps_every_promise() {
    keep_every_promise_and_see_all(&RESIZES, USUAL_OF_RESIZES, USUAL_OF_RESIZES);
}

#[test]
fn killed_worker_stops_the_others_for_a_moment_whatever_it_did() {
    keep_every_promise(&KILLS, USUAL_OF_KILLS);
}

#[test]
fn three_coordinators_keep_every_promise() {
    keep_every_promise(&OF_THREE, USUAL_OF_THREE);
}

#[test]
fn five_coordinators_keep_every_promise() {
    keep_every_promise(&OF_FIVE, USUAL_OF_FIVE);
}

#[test]
fn training_keeps_every_promise() {
    keep_every_promise(&JOBS, USUAL_OF_JOBS);
}

#[test]
#[ignore = "a quarter of an hour on two cores"]
fn long_three_and_five_coordinators_keep_every_promise() {
    keep_every_promise(&OF_THREE, LONG_OF_THREE);
    keep_every_promise(&OF_FIVE, LONG_OF_FIVE);
}

#[test]
#[ignore = "half an hour on two cores"]
fn long_training_keeps_every_promise() {
    keep_every_promise(&JOBS, LONG_OF_JOBS);
    keep_every_promise(&HARDWARE, LONG_OF_HARDWARE);
    keep_every_promise(&TRANSFERS, LONG_OF_TRANSFERS);
    keep_every_promise(&RESIZES, LONG_OF_RESIZES);
    keep_every_promise(&DISKS, LONG_OF_DISKS);
}

#[test]
fn jobs_that_once_failed_keep_every_promise() {
    for seed in ONCE_FAILED {
        if let Err(failure) = run(Plan::draw(seed), false) {
            panic!("schedule {seed} failed {}", failure.what);
        }
    }
}

#[test]
fn stalled_pinner_is_given_up_and_not_those_who_wait_for_it() {
    let ran = run(Plan::of_transfers(5_474_995_669_239_049_114), false);
    assert!(ran.is_ok(), "{:?}", ran.map_err(|failure| failure.what));
}

#[test]
fn a_seed_replays_exactly() {
    for draw in [OF_THREE.draw, JOBS.draw, TRANSFERS.draw] {
        for seed in 0..20 {
            let first = run(draw(seed), false).expect("promises are kept");
            let second = run(draw(seed), true).expect("promises are kept");
            assert_eq!(first, second, "seed {seed}");
        }
    }
}

#[test]
fn schedule_that_fails_is_shown_with_no_more_than_it_takes() {
    let failing = |seed| Plan {
        mutation: Some(Mutation::StateIsNotHandedOver),
        ..Plan::draw(seed)
    };
    let mut plans = (0..).map(failing);
    let plan = plans.find(|plan| plan.faults.len() > 3 && run(plan.clone(), false).is_err());
    let plan = plan.unwrap();
    let simplest = simplest(&JOBS, plan.clone());
    let faults = |plan: &Plan| plan.faults.iter().flatten().count();
    assert!(faults(&simplest) < faults(&plan), "{simplest:?}");
    assert!(run(simplest, false).is_err());
}
