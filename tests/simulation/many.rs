//! Many schedules on all cores; one that fails is made as simple as it can be, shown and named.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Instant;

use harness::random::{Random, number_from};

/// Among so many schedules everything happens that should.
const ENOUGH_TO_SEE_ALL: u64 = 2_000;
/// Simpler schedules that are tried where one failed.
const MOST_TRIES: usize = 500;

/// How often things happened that a simulation is for.
pub(crate) type Seen = BTreeMap<&'static str, u64>;

/// What a schedule that kept all promises did.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) events: u64,
    pub(crate) simulated_us: u64,
    pub(crate) fingerprint: u64,
    pub(crate) seen: Seen,
}

/// A schedule that broke a promise.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) what: String,
    pub(crate) lines: Vec<String>,
}

pub(crate) type Ran = Result<Summary, Failure>;

/// Schedules that differ by their seeds alone.
pub(crate) struct Kind<P> {
    /// In words, after "schedules of".
    pub(crate) what: &'static str,
    /// Names the test that runs them, and no other.
    pub(crate) test: &'static str,
    /// Whence seeds are drawn, so that every run of a commit runs the same ones.
    pub(crate) base: u64,
    /// What schedules are for; if one of these no longer happens, they prove less than they seem to.
    pub(crate) has_to_be_seen: &'static [&'static str],
    /// What the schedule of a seed is like.
    pub(crate) draw: fn(u64) -> P,
    /// Runs one to its end; whether what happens is kept, to be shown.
    pub(crate) run: fn(P, bool) -> Ran,
    /// The same plan with one thing less in it each time.
    pub(crate) simpler: fn(&P) -> Vec<P>,
}

/// Runs so many schedules, or those that the environment asks for.
///
/// # Panics
/// If one fails, with what happened; and if many did not come to all that they are for.
pub(crate) fn keep_every_promise<P: Clone + Debug>(kind: &Kind<P>, usual: u64) {
    keep_every_promise_and_see_all(kind, usual, ENOUGH_TO_SEE_ALL);
}

/// The same for a kind of which `enough` schedules come to all that they are for.
pub(crate) fn keep_every_promise_and_see_all<P: Clone + Debug>(
    kind: &Kind<P>,
    usual: u64,
    enough: u64,
) {
    if let Some(seed) = number_from("CONVOY_SIMULATION_SEED") {
        show(kind, seed);
        return;
    }
    let count = number_from("CONVOY_SIMULATION_SCHEDULES").unwrap_or(usual);
    let base = number_from("CONVOY_SIMULATION_BASE").unwrap_or(kind.base);
    let started = Instant::now();
    let run = |seed| (kind.run)((kind.draw)(seed), false);
    let (total, failed) = run_many(seeds(base, count), run);
    let what = kind.what;
    if let Some(seed) = failed {
        show(kind, seed);
        panic!("schedule {seed} of {what} failed, and did not when it was run again");
    }
    let seconds = started.elapsed().as_secs_f64();
    println!(
        "{count} schedules of {what} in {seconds:.1} s ({:.0} a second), {} events in {:.1} simulated hours:",
        count as f64 / seconds,
        total.events,
        total.simulated_us as f64 / 3.6e9,
    );
    for (what, times) in &total.seen {
        println!("{times:>12} {what}");
    }
    let missed: Vec<_> = kind
        .has_to_be_seen
        .iter()
        .filter(|what| total.seen.get(*what).is_none_or(|times| *times == 0))
        .collect();
    assert!(
        count < enough || missed.is_empty(),
        "the schedules never came to {missed:?}"
    );
}

pub(crate) fn seeds(base: u64, count: u64) -> Vec<u64> {
    let mut random = Random::new(base);
    (0..count).map(|_| random.draw()).collect()
}

/// Runs the schedules on all cores: what they did, and the first that failed.
pub(crate) fn run_many(seeds: Vec<u64>, run: impl Fn(u64) -> Ran + Sync) -> (Summary, Option<u64>) {
    let next = AtomicU64::new(0);
    let is_over = AtomicBool::new(false);
    let failed = Mutex::new(Vec::new());
    let total = Mutex::new(Summary::default());
    let work = || {
        while !is_over.load(Ordering::Relaxed) {
            let index = next.fetch_add(1, Ordering::Relaxed);
            let Some(seed) = seeds.get(index as usize).copied() else {
                break;
            };
            match run(seed) {
                Ok(summary) => total.lock().expect("nobody panics").add(&summary),
                Err(_) => {
                    failed.lock().expect("nobody panics").push((index, seed));
                    is_over.store(true, Ordering::Relaxed);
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

/// Errors that are put in on purpose: one of so many schedules has to fail. `base` is the first
/// seed, and the others are drawn from it. The seed that finds the error is printed: where the
/// search has become long, make that the base.
///
/// # Panics
/// If none does.
pub(crate) fn is_found(error: &str, base: u64, schedules: u64, run: impl Fn(u64) -> Ran + Sync) {
    let seeds = [vec![base], seeds(base, schedules)].concat();
    let (_, failed) = run_many(seeds.clone(), &run);
    let place = failed.and_then(|failed| seeds.iter().position(|seed| *seed == failed));
    let what = failed.map(|seed| run(seed).expect_err("it fails again").what);
    let seed = failed.unwrap_or_default();
    println!("{error} is found by schedule {place:?}, seed {seed:#x}: {what:?}");
    assert!(
        failed.is_some(),
        "{schedules} schedules did not find {error}"
    );
}

/// # Panics
/// If it fails: with what happened in the simplest schedule that still fails, and the command that runs it again.
fn show<P: Clone + Debug>(kind: &Kind<P>, seed: u64) {
    let (what, test) = (kind.what, kind.test);
    let plan = (kind.draw)(seed);
    let failure = match (kind.run)(plan.clone(), true) {
        Ok(summary) => return println!("schedule {seed} of {what}: {summary:?}"),
        Err(failure) => failure,
    };
    let shrunk = simplest(kind, plan);
    let shown = (kind.run)(shrunk, true).expect_err("it fails again");
    for line in &shown.lines {
        println!("{line}");
    }
    panic!(
        "schedule {seed} of {what} failed {}\nwhat is shown is the simplest that still fails, {}\nrun it again: \
         CONVOY_SIMULATION_SEED={seed} cargo test --profile ci -p cluster-tests --test simulation {test}",
        failure.what, shown.what
    );
}

/// A plan from which nothing can be left out without that it comes to a good end.
pub(crate) fn simplest<P: Clone>(kind: &Kind<P>, mut plan: P) -> P {
    let mut tries = 0;
    let fails = |plan: &P| (kind.run)(plan.clone(), false).is_err();
    while let Some(simpler) = (kind.simpler)(&plan)
        .into_iter()
        .take(MOST_TRIES - tries)
        .inspect(|_| tries += 1)
        .find(fails)
    {
        plan = simpler;
    }
    plan
}

impl Summary {
    fn add(&mut self, other: &Self) {
        self.events += other.events;
        self.simulated_us += other.simulated_us;
        for (what, times) in &other.seen {
            *self.seen.entry(what).or_default() += times;
        }
    }
}
