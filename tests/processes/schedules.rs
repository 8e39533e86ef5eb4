//! Seeded fault schedules on real processes. Workers and leading coordinators are killed or paused,
//! singly or together, even while the group is re-forming. Every job must end bit-identical to a
//! fault-free run.
//!
//! `CONVOY_SCHEDULE_SEED=N` sets the first seed and `CONVOY_SCHEDULES=N` the number of schedules.
//! Faults are triggered by job progress, never by time; process interleaving is not controlled.

mod faults;

use harness::random::{Random, env_number};

use crate::job_fixture::{JobShape, TrainingJob};
use faults::ALL_FAULTS;

const SEED_VAR: &str = "CONVOY_SCHEDULE_SEED";
const SCHEDULES_VAR: &str = "CONVOY_SCHEDULES";

/// Number of schedules in a normal test run. Seeds start at 0.
const DEFAULT_SCHEDULES: u64 = 1;
/// Number of additional schedules in the long test run.
const LONG_SCHEDULES: u64 = 6;

/// Data shard counts; consecutive seeds alternate between them.
const SHARDS: [u32; 2] = [5, 7];
const MAX_STEPS_BETWEEN_FAULTS: u64 = 40;

/// Injects each kind of fault once, in random order. If the job ends first, a new job gets the
/// remaining faults.
fn run_schedule(seed: u64) {
    println!(
        "seed {seed}; again: {SEED_VAR}={seed} {SCHEDULES_VAR}=1 cargo xtask test jobs_survive_every_kind"
    );
    let mut random = Random::new(seed);
    let mut pending = ALL_FAULTS.to_vec();
    while !pending.is_empty() {
        let shape = JobShape::new(random.pick(&[2, 3, 3, 4]), SHARDS[(seed % 2) as usize]);
        println!("{shape:?}");
        let mut training = TrainingJob::start(shape);
        let pending_before = pending.len();
        while !pending.is_empty()
            && training
                .wait_for_steps(random.below(MAX_STEPS_BETWEEN_FAULTS))
                .is_some()
        {
            let index = random.below(pending.len() as u64) as usize;
            println!("  {:?} at step {}", pending[index], training.step());
            pending[index].inject(&mut training, &mut random);
            if training.is_over() {
                // The fault may not have been fully injected, so it stays pending.
                break;
            }
            pending.swap_remove(index);
        }
        println!("  {:?}", training.finish(&[]));
        assert!(
            pending.len() < pending_before,
            "the job ended before any trouble came"
        );
    }
}

#[test]
fn jobs_survive_every_kind_of_fault_and_match_a_fault_free_run() {
    let first = env_number(SEED_VAR).unwrap_or(0);
    let count = env_number(SCHEDULES_VAR).unwrap_or(DEFAULT_SCHEDULES);
    (first..first + count).for_each(run_schedule);
}

#[test]
#[ignore = "ten minutes"]
fn long_jobs_survive_six_more_schedules() {
    (DEFAULT_SCHEDULES..DEFAULT_SCHEDULES + LONG_SCHEDULES).for_each(run_schedule);
}
