//! Runs many schedules (seeded simulation runs) in parallel. A failing schedule is shrunk and
//! printed with the command that replays it.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use harness::random::{Random, env_number};

/// Limit on the simpler plans tried when shrinking a failure.
const MAX_SHRINK_TRIES: usize = 500;

/// How often each situation of interest occurred, by name.
pub(crate) type Coverage = BTreeMap<&'static str, u64>;

/// Statistics of a schedule that passed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) events: u64,
    pub(crate) simulated_us: u64,
    pub(crate) fingerprint: u64,
    pub(crate) coverage: Coverage,
}

/// A schedule that violated an invariant.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) message: String,
    pub(crate) trace: Vec<String>,
}

pub(crate) type RunResult = Result<Summary, Failure>;

/// A family of schedules that differ only by seed. `P` is the plan: the parameters of one schedule.
pub(crate) struct Suite<P> {
    /// Printed after "schedules of".
    pub(crate) name: &'static str,
    /// The part of a name that selects this suite's test.
    pub(crate) test_filter: &'static str,
    /// Generates the schedules' seeds, so that every run of a commit uses the same ones.
    pub(crate) base_seed: u64,
    /// The schedules of a normal run: enough for every situation in `required_coverage`.
    pub(crate) default_runs: u64,
    /// The schedules of a long run, if its time suffices.
    pub(crate) long_runs: u64,
    /// Situations that must occur, so that the suite can't silently stop exercising them.
    pub(crate) required_coverage: &'static [&'static str],
    /// Generates the plan for a seed.
    pub(crate) generate: fn(u64) -> P,
    /// Runs a plan to completion. The flag enables the trace.
    pub(crate) run: fn(P, bool) -> RunResult,
    /// Variants of a plan, each with one simplification.
    pub(crate) shrink_candidates: fn(&P) -> Vec<P>,
}

/// The time that the suites of a long run share: `CONVOY_SIMULATION_SECONDS`, or else unlimited.
pub(crate) struct TimeBudget {
    remaining_time: Duration,
    remaining_suites: u32,
}

impl TimeBudget {
    pub(crate) fn from_environment(suites: u32) -> Self {
        let seconds = env_number("CONVOY_SIMULATION_SECONDS");
        Self {
            remaining_time: seconds.map_or(Duration::MAX, Duration::from_secs),
            remaining_suites: suites,
        }
    }

    /// Runs the long form of `suite` for an equal share of the remaining time. What it doesn't need
    /// is left to the later suites.
    pub(crate) fn run<P: Clone + Debug>(&mut self, suite: &Suite<P>) {
        let started = Instant::now();
        let share = self.remaining_time / self.remaining_suites;
        run_schedules(suite, suite.long_runs, share);
        self.remaining_time = self.remaining_time.saturating_sub(started.elapsed());
        self.remaining_suites -= 1;
    }
}

/// Runs the schedules of a normal test run.
pub(crate) fn run_suite<P: Clone + Debug>(suite: &Suite<P>) {
    run_schedules(suite, suite.default_runs, Duration::MAX);
}

/// Runs `count` schedules, unless environment variables override that. After `time_limit`, none
/// starts but those of a normal run.
///
/// # Panics
/// If a schedule fails, or if as many as in a normal run miss required coverage.
fn run_schedules<P: Clone + Debug>(suite: &Suite<P>, count: u64, time_limit: Duration) {
    if let Some(seed) = env_number("CONVOY_SIMULATION_SEED") {
        replay(suite, seed);
        return;
    }
    let count = env_number("CONVOY_SIMULATION_SCHEDULES").unwrap_or(count);
    let base_seed = env_number("CONVOY_SIMULATION_BASE").unwrap_or(suite.base_seed);
    let started = Instant::now();
    let run = |seed| (suite.run)((suite.generate)(seed), false);
    let may_start = |index| index < suite.default_runs || started.elapsed() < time_limit;
    let (total, failed) = run_many(&seeds(base_seed, count), may_start, run);
    let planned_count = count;
    let count = total.schedules;
    let name = suite.name;
    if let Some(seed) = failed {
        replay(suite, seed);
        panic!("schedule {seed} of {name} failed, and did not when it was run again");
    }
    if count < planned_count {
        println!("the time budget was enough for {count} of {planned_count} schedules");
    }
    let seconds = started.elapsed().as_secs_f64();
    println!(
        "{count} schedules of {name} in {seconds:.1} s ({:.0} a second), {} events in {:.1} simulated hours:",
        count as f64 / seconds,
        total.events,
        total.simulated_us as f64 / 3.6e9,
    );
    for (name, occurrences) in &total.coverage {
        println!("{occurrences:>12} {name}");
    }
    let missed: Vec<_> = suite
        .required_coverage
        .iter()
        .filter(|name| {
            total
                .coverage
                .get(*name)
                .is_none_or(|occurrences| *occurrences == 0)
        })
        .collect();
    assert!(
        count < suite.default_runs || missed.is_empty(),
        "the schedules of {name} never came to {missed:?}; raise its `default_runs`, or find a base \
         seed that does with CONVOY_SIMULATION_BASE"
    );
}

fn seeds(base_seed: u64, count: u64) -> Vec<u64> {
    let mut random = Random::new(base_seed);
    (0..count).map(|_| random.draw()).collect()
}

/// Runs the schedules on all cores, while `may_start` allows the one of that index. Returns their
/// totals and the first failing seed.
fn run_many(
    seeds: &[u64],
    may_start: impl Fn(u64) -> bool + Sync,
    run: impl Fn(u64) -> RunResult + Sync,
) -> (Total, Option<u64>) {
    let next = AtomicU64::new(0);
    let stop = AtomicBool::new(false);
    let failed = Mutex::new(Vec::new());
    let total = Mutex::new(Total::default());
    let work = || {
        while !stop.load(Ordering::Relaxed) {
            let index = next.fetch_add(1, Ordering::Relaxed);
            let Some(seed) = seeds.get(index as usize).copied() else {
                break;
            };
            if !may_start(index) {
                break;
            }
            match run(seed) {
                Ok(summary) => total.lock().expect("nobody panics").add(&summary),
                Err(_) => {
                    failed.lock().expect("nobody panics").push((index, seed));
                    stop.store(true, Ordering::Relaxed);
                }
            }
        }
    };
    thread::scope(|scope| {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        for _ in 0..cores {
            scope.spawn(work);
        }
    });
    let failed = failed.into_inner().expect("nobody panics");
    let first = failed.into_iter().min().map(|(_, seed)| seed);
    (total.into_inner().expect("nobody panics"), first)
}

/// Checks that some schedule detects a mutation (a deliberate bug). Tries `base_seed` first, then
/// seeds generated from it. Prints the detecting seed: if the search gets slow, make that the base
/// seed.
///
/// # Panics
/// If every schedule passes.
pub(crate) fn assert_mutation_detected(
    mutation: &str,
    base_seed: u64,
    schedules: u64,
    run: impl Fn(u64) -> RunResult + Sync,
) {
    let seeds = [vec![base_seed], seeds(base_seed, schedules)].concat();
    let (_, failed) = run_many(&seeds, |_| true, &run);
    let index = failed.and_then(|failed| seeds.iter().position(|seed| *seed == failed));
    let message = failed.map(|seed| run(seed).expect_err("it fails again").message);
    let seed = failed.unwrap_or_default();
    println!("{mutation} is found by schedule {index:?}, seed {seed:#x}: {message:?}");
    assert!(
        failed.is_some(),
        "{schedules} schedules did not find {mutation}"
    );
}

/// # Panics
/// If the schedule fails. Prints the shrunk schedule's trace and the replay command.
fn replay<P: Clone + Debug>(suite: &Suite<P>, seed: u64) {
    let (name, test_filter) = (suite.name, suite.test_filter);
    let plan = (suite.generate)(seed);
    let failure = match (suite.run)(plan.clone(), true) {
        Ok(summary) => return println!("schedule {seed} of {name}: {summary:?}"),
        Err(failure) => failure,
    };
    let shrunk = shrink(suite, plan);
    let shrunk_failure = (suite.run)(shrunk, true).expect_err("it fails again");
    for line in &shrunk_failure.trace {
        println!("{line}");
    }
    panic!(
        "schedule {seed} of {name} failed {}\nwhat is shown is the simplest that still fails, {}\nrun it again: \
         CONVOY_SIMULATION_SEED={seed} cargo xtask test simulation::{test_filter}",
        failure.message, shrunk_failure.message
    );
}

/// Simplifies a failing plan until no simpler variant fails or the tries run out.
pub(crate) fn shrink<P: Clone>(suite: &Suite<P>, mut plan: P) -> P {
    let mut tries = 0;
    let fails = |plan: &P| (suite.run)(plan.clone(), false).is_err();
    while let Some(simpler) = (suite.shrink_candidates)(&plan)
        .into_iter()
        .take(MAX_SHRINK_TRIES - tries)
        .inspect(|_| tries += 1)
        .find(fails)
    {
        plan = simpler;
    }
    plan
}

/// The sums over the schedules that passed.
#[derive(Default)]
struct Total {
    schedules: u64,
    events: u64,
    simulated_us: u64,
    coverage: Coverage,
}

impl Total {
    fn add(&mut self, other: &Summary) {
        self.schedules += 1;
        self.events += other.events;
        self.simulated_us += other.simulated_us;
        for (name, occurrences) in &other.coverage {
            *self.coverage.entry(name).or_default() += occurrences;
        }
    }
}
