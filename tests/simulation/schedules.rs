//! The simulation suites: which schedules (seeded runs with faults) are run, how many, and which
//! situations they must cover.

use crate::command_nodes::{AGENT_RESTARTS, SPOT_NOTICES};
use crate::runner::{Suite, TimeBudget, run_suite, shrink};
use crate::scheduler::SCHEDULER;
use crate::scheduler::commands::COMMANDS;
use crate::world::plan::{Mutation, Plan};
use crate::world::run;

/// Seeds of job schedules that exposed bugs in the long run.
const REGRESSION_SEEDS: [u64; 6] = [
    // The newest checkpoint was corrupt and all workers were on other nodes: they waited forever
    // for a copy.
    5_997_335_572_339_466_320,
    5_069_596_101_159_688_655,
    // An epoch ended in a generation whose start no coordinator knew of: its evaluation was lost.
    3_329_703_239_737_801_839,
    // The writer of the final checkpoint was killed before writing the manifest, and no other
    // worker wrote it.
    15_411_518_498_946_201_659,
    // Members were stopped for an attempt that failed. The next leader mistook it for a planned
    // attempt and waited forever.
    12_041_645_893_731_297_883,
    // A manifest was still being committed when the leader chose the previous checkpoint,
    // abandoning the newer one.
    7_029_837_583_290_179_481,
];

const COORDINATOR_COVERAGE: [&str; 25] = [
    "changes of members answered",
    "clocks that jumped",
    "commands acknowledged",
    "coordinators paused",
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

const THREE_COORDINATORS: Suite<Plan> = Suite {
    name: "three coordinators",
    test_filter: "three_coordinators",
    base_seed: 1,
    default_runs: 1_250,
    long_runs: 600_000,
    required_coverage: &COORDINATOR_COVERAGE,
    generate: |seed| Plan::coordinators_only(seed, 3),
    run,
    shrink_candidates: Plan::shrink_candidates,
};

const FIVE_COORDINATORS: Suite<Plan> = Suite {
    name: "five coordinators",
    test_filter: "five_coordinators",
    // Old builds are refused in one schedule of about 500; the default run of this seed has some.
    base_seed: 0x0063_6f6e_766f_7921 ^ 69,
    default_runs: 500,
    long_runs: 50_000,
    required_coverage: &COORDINATOR_COVERAGE,
    generate: |seed| Plan::coordinators_only(seed, 5),
    run,
    shrink_candidates: Plan::shrink_candidates,
};

const JOBS: Suite<Plan> = Suite {
    name: "a job",
    test_filter: "training_keeps",
    base_seed: 0x7472_6169_6e69_6e67,
    default_runs: 750,
    long_runs: 350_000,
    required_coverage: &[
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
    generate: Plan::generate,
    run,
    shrink_candidates: Plan::shrink_candidates,
};

const KILLS: Suite<Plan> = Suite {
    name: "kills",
    test_filter: "killed_worker",
    base_seed: 0x006b_696c_6c73,
    default_runs: 25,
    long_runs: 2_000,
    required_coverage: &[],
    generate: Plan::with_kills,
    run,
    shrink_candidates: |_| Vec::new(),
};

const INTERRUPTED_STARTS: Suite<Plan> = Suite {
    name: "a job whose nodes are lost while workers start",
    test_filter: "nodes_lost_while",
    base_seed: 0x7370_6f74,
    default_runs: 25,
    long_runs: 5_000,
    required_coverage: &[
        "more starts interrupted than may fail",
        "nodes lost while a worker started",
    ],
    generate: Plan::with_interrupted_starts,
    run,
    shrink_candidates: Plan::shrink_candidates,
};

const HARDWARE: Suite<Plan> = Suite {
    name: "a job on two kinds of hardware",
    test_filter: "other_hardware",
    base_seed: 0x6861_7264_7761_7265,
    default_runs: 100,
    long_runs: 20_000,
    required_coverage: &[
        "histories on two kinds of hardware",
        "moves to other hardware",
    ],
    generate: Plan::with_mixed_hardware,
    run,
    shrink_candidates: Plan::shrink_candidates,
};

const RESIZES: Suite<Plan> = Suite {
    name: "a job that is resized",
    test_filter: "resized_job",
    base_seed: 0x0072_6573_697a_6573,
    default_runs: 100,
    long_runs: 30_000,
    required_coverage: &["jobs preempted", "jobs scaled", "jobs shrunk"],
    generate: Plan::with_resizes,
    run,
    shrink_candidates: Plan::shrink_candidates,
};

const TRANSFERS: Suite<Plan> = Suite {
    name: "a job whose data are transferred",
    test_filter: "transfers_keep",
    base_seed: 0x7472_616e_7366_6572,
    default_runs: 200,
    long_runs: 10_000,
    required_coverage: &[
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
    generate: Plan::with_transfers,
    run,
    shrink_candidates: Plan::shrink_candidates,
};

const DISKS: Suite<Plan> = Suite {
    name: "a job whose nodes get empty disks",
    test_filter: "kept_checkpoints",
    base_seed: 0x0064_6973_6b73,
    default_runs: 75,
    long_runs: 10_000,
    required_coverage: &[
        "disks of nodes lost without a drain",
        "disks replaced after a drain",
        "disks replaced under an ended job",
        "disks replaced under an open job",
    ],
    generate: Plan::with_replaced_disks,
    run,
    shrink_candidates: Plan::shrink_candidates,
};

const SPARES: Suite<Plan> = Suite {
    name: "a job with spares",
    test_filter: "job_with_spares",
    base_seed: 0x7370_6172_6573,
    default_runs: 50,
    long_runs: 20_000,
    required_coverage: &["losses that kept the speed", "lost workers given up"],
    generate: Plan::with_spares,
    run,
    shrink_candidates: Plan::shrink_candidates,
};

const SEVERAL_REDUCTIONS: Suite<Plan> = Suite {
    name: "a job with several reductions in a step",
    test_filter: "several_reductions",
    base_seed: 1,
    default_runs: 75,
    long_runs: 20_000,
    required_coverage: &[
        "steps interrupted after an update",
        "steps of several reductions completed by some and not by others",
    ],
    generate: Plan::with_several_reductions,
    run,
    shrink_candidates: Plan::shrink_candidates,
};

const TIMED_CHECKPOINTS: Suite<Plan> = Suite {
    name: "a job that saves by time",
    test_filter: "checkpoints_by_time",
    base_seed: 0x7469_6d65,
    default_runs: 50,
    long_runs: 20_000,
    required_coverage: &[
        "checkpoints by time at the end of an epoch",
        "checkpoints by time read",
        "checkpoints by time that waited for a writer",
        "checkpoints by time within an epoch",
        "checkpoints of epochs that waited for one by time",
        "votes for a checkpoint that others overruled",
    ],
    generate: Plan::with_timed_checkpoints,
    run,
    shrink_candidates: Plan::shrink_candidates,
};

const SLOW_WORKERS: Suite<Plan> = Suite {
    name: "a job with slow workers",
    test_filter: "job_with_slow_workers",
    base_seed: 0x736c_6f77,
    default_runs: 25,
    long_runs: 5_000,
    required_coverage: &[
        "slow workers replaced",
        "slowness that outlasted a replacement",
    ],
    generate: Plan::with_slow_workers,
    run,
    shrink_candidates: Plan::shrink_candidates,
};

const HANGS: Suite<Plan> = Suite {
    name: "a job whose workers all stop",
    test_filter: "hanging_step",
    base_seed: 0x0068_616e_6773,
    default_runs: 50,
    long_runs: 20_000,
    required_coverage: &[
        "jobs that failed with the line of their hang",
        "jobs that finished after a stall",
        "stalls reported",
    ],
    generate: Plan::with_hanging_step,
    run,
    shrink_candidates: Plan::shrink_candidates,
};

#[test]
fn job_with_a_hanging_step_finishes_or_fails_with_its_line() {
    run_suite(&HANGS);
}

#[test]
fn job_with_spares_keeps_all_invariants() {
    run_suite(&SPARES);
}

#[test]
fn job_with_several_reductions_in_a_step_keeps_all_invariants() {
    run_suite(&SEVERAL_REDUCTIONS);
}

#[test]
fn checkpoints_by_time_keep_all_invariants() {
    run_suite(&TIMED_CHECKPOINTS);
}

#[test]
fn job_with_slow_workers_keeps_all_invariants() {
    run_suite(&SLOW_WORKERS);
}

#[test]
fn kept_checkpoints_survive_drains_and_single_losses() {
    run_suite(&DISKS);
}

#[test]
fn transfers_keep_all_invariants() {
    run_suite(&TRANSFERS);
}

#[test]
fn job_that_moves_to_other_hardware_keeps_all_invariants() {
    run_suite(&HARDWARE);
}

#[test]
fn nodes_lost_while_workers_start_do_not_fail_the_job() {
    run_suite(&INTERRUPTED_STARTS);
}

#[test]
fn resized_job_keeps_all_invariants() {
    run_suite(&RESIZES);
}

#[test]
fn killed_worker_stalls_the_others_only_briefly() {
    run_suite(&KILLS);
}

#[test]
fn three_coordinators_keep_all_invariants() {
    run_suite(&THREE_COORDINATORS);
}

#[test]
fn five_coordinators_keep_all_invariants() {
    run_suite(&FIVE_COORDINATORS);
}

#[test]
fn training_keeps_all_invariants() {
    run_suite(&JOBS);
}

#[test]
#[ignore = "hours without a time budget"]
fn long_schedules_keep_all_invariants() {
    // The largest come last, so that they get the time that the others leave.
    let suites = [
        KILLS,
        INTERRUPTED_STARTS,
        SLOW_WORKERS,
        DISKS,
        TRANSFERS,
        SPARES,
        SEVERAL_REDUCTIONS,
        TIMED_CHECKPOINTS,
        HANGS,
        HARDWARE,
        RESIZES,
        FIVE_COORDINATORS,
        THREE_COORDINATORS,
        JOBS,
    ];
    let mut budget = TimeBudget::from_environment(4 + suites.len() as u32);
    budget.run(&SCHEDULER);
    budget.run(&COMMANDS);
    budget.run(&SPOT_NOTICES);
    budget.run(&AGENT_RESTARTS);
    for suite in &suites {
        budget.run(suite);
    }
}

#[test]
fn regression_seeds_keep_all_invariants() {
    for seed in REGRESSION_SEEDS {
        if let Err(failure) = run(Plan::generate(seed), false) {
            panic!("schedule {seed} failed {}", failure.message);
        }
    }
}

#[test]
fn stalled_pinning_node_times_out_instead_of_the_nodes_waiting_for_it() {
    let result = run(Plan::with_transfers(5_474_995_669_239_049_114), false);
    assert!(
        result.is_ok(),
        "{:?}",
        result.map_err(|failure| failure.message)
    );
}

#[test]
fn node_does_not_leave_an_input_to_one_that_has_just_vanished() {
    run(Plan::with_transfers(3_592_206_522_288_314_457), false).unwrap();
}

#[test]
fn worker_is_not_replaced_for_a_slow_shard_that_it_has_given_up() {
    run(Plan::with_slow_workers(4_526_540_616_823_276_447), false).unwrap();
}

#[test]
fn a_seed_replays_exactly() {
    (0..3).for_each(assert_seed_replays);
}

#[test]
#[ignore = "half a minute"]
fn long_more_seeds_replay_exactly() {
    (3..20).for_each(assert_seed_replays);
}

fn assert_seed_replays(seed: u64) {
    for generate in [
        THREE_COORDINATORS.generate,
        JOBS.generate,
        TRANSFERS.generate,
    ] {
        let first = run(generate(seed), false).expect("promises are kept");
        let second = run(generate(seed), true).expect("promises are kept");
        assert_eq!(first, second, "seed {seed}");
    }
}

#[test]
fn failing_schedule_is_shrunk() {
    let failing = |seed| Plan {
        mutation: Some(Mutation::StateIsNotHandedOver),
        ..Plan::generate(seed)
    };
    let mut plans = (0..).map(failing);
    let plan = plans.find(|plan| plan.faults.len() > 3 && run(plan.clone(), false).is_err());
    let plan = plan.unwrap();
    let simplest = shrink(&JOBS, plan.clone());
    let faults = |plan: &Plan| plan.faults.iter().flatten().count();
    assert!(faults(&simplest) < faults(&plan), "{simplest:?}");
    assert!(run(simplest, false).is_err());
}
