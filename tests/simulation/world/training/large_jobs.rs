//! One large job under a fixed sequence of faults, and the leader's work for a recovery. All
//! checks of the simulation apply: the weights after each step are those of an undisturbed run, and
//! the finished job passes the audit.

use std::time::Duration;

use convoy_common::ids::Generation;
use convoy_state_machine::Command;
use convoy_state_machine::command::Resize;

use super::World;
use super::faults::ExitKind;
use super::plan::Plan;

/// How often a condition that looks at all workers is checked, in simulated time.
const POLL_US: u64 = 5_000;
const TIMEOUT_US: u64 = 30_000_000;

/// Long enough for a recovery and for the new spare to join. A multiple of the periods of ticks and
/// heartbeats, so that all windows have equally many.
const WINDOW_US: u64 = 2_000_000;
const MEASURED_RECOVERIES: usize = 7;

/// How much more work for each worker a larger job may cause. If the work were quadratic, the
/// factor would be 16 at 1,024 workers and 64 at 4,096.
const MAX_GROWTH: f64 = 2.0;

/// What the leader does in one window.
#[derive(Clone, Copy)]
struct LeaderWork {
    time: Duration,
    messages: u64,
    message_bytes: u64,
    round_tasks: u64,
}

struct Recovery {
    /// The window that begins with the kill.
    work: LeaderWork,
    /// The leader's time beyond that for the quiet window before the kill.
    extra_time: Duration,
    /// The simulated time until the survivors train again.
    pause: Duration,
}

#[test]
fn job_of_128_workers_survives_faults() {
    survive_faults(128);
}

#[test]
#[ignore = "simulates a thousand processes"]
fn long_job_of_1024_workers_survives_faults() {
    survive_faults(1_024);
}

/// Asserts counts, and only prints times. Those are wall times of one thread, so the machine must
/// be idle. They include protobuf, Raft and `apply`, but not gRPC, TLS and logging.
#[test]
#[ignore = "simulates four thousand processes"]
fn long_leader_work_for_a_recovery_is_linear_in_the_workers() {
    let mut smallest_job = None;
    for workers in [64, 1_024, 4_096] {
        let recoveries = measure_recoveries(workers);
        println!(
            "{workers} workers: the leader needs {:.1?} for a recovery, and {:.1?} with the \
             background of 2 s; the simulated pause is {:.0?}",
            median(&recoveries, |recovery| recovery.extra_time),
            median(&recoveries, |recovery| recovery.work.time),
            median(&recoveries, |recovery| recovery.pause),
        );
        let per_worker =
            |count: fn(&Recovery) -> u64| median(&recoveries, count) as f64 / f64::from(workers);
        let counts = [
            ("messages", per_worker(|recovery| recovery.work.messages)),
            ("bytes", per_worker(|recovery| recovery.work.message_bytes)),
            ("tasks", per_worker(|recovery| recovery.work.round_tasks)),
        ];
        let baselines = *smallest_job.get_or_insert(counts);
        for ((name, count), (_, baseline)) in counts.into_iter().zip(baselines) {
            println!("  {count:.1} {name} for each worker");
            assert!(
                count > 0.0 && count <= MAX_GROWTH * baseline,
                "{count:.1} {name} for each of {workers} workers, and {baseline:.1} in a small job"
            );
        }
    }
}

fn median<T: Copy + Ord>(recoveries: &[Recovery], value: fn(&Recovery) -> T) -> T {
    let mut values = Vec::from_iter(recoveries.iter().map(value));
    values.sort_unstable();
    values[values.len() / 2]
}

fn survive_faults(workers: u32) {
    let faults: [fn(&mut World); 7] = [
        |world| world.kill_owners(1),
        // More than there are spares.
        |world| world.kill_owners(20),
        |world| {
            let agent = world.workers.values().next().expect("workers run").agent;
            world.exit_process(agent, ExitKind::Vanished);
        },
        |world| {
            world.kill_owners(1);
            world.run_for(4_000);
            world.crash_leader();
        },
        |world| {
            let job = world.job();
            let resize = Resize::Shrink {
                workers: job.current_workers().map(|(id, _)| *id).collect(),
                reason: "another job needs its slots".to_owned(),
            };
            world.propose_directly(Command::ResizeJob {
                job: job.id.clone(),
                resize,
            });
        },
        // Only the spares are left to hold the state.
        |world| world.kill_owners(usize::MAX),
        |world| {
            for process in Vec::from_iter(world.workers.keys().copied()) {
                world.exit_process(process, ExitKind::Killed);
            }
        },
    ];
    let mut world = World::training(Plan::large(workers, 8));
    for fault in faults {
        world.run_for(WINDOW_US);
        let generation = world.job().current_generation();
        fault(&mut world);
        world.run_until(|world| world.is_whole_after(generation));
    }
    assert!(world.coordinators.terms() > 1 && world.job().last_rollback().is_some());
    world.finish();
}

fn measure_recoveries(workers: u32) -> [Recovery; MEASURED_RECOVERIES] {
    let mut plan = Plan::large(workers, 1);
    // No evaluation or checkpoint falls into a window.
    plan.samples *= u64::from(plan.epochs);
    plan.epochs = 1;
    let mut world = World::training(plan);
    world.run_for(WINDOW_US);
    let recoveries = std::array::from_fn(|_| world.measure_recovery());
    world.finish();
    recoveries
}

impl World {
    fn measure_recovery(&mut self) -> Recovery {
        let quiet = self.measure_leader(|world| world.run_for(WINDOW_US));
        let generation = self.job().current_generation();
        let killed_at_us = self.now_us;
        let mut pause_us = 0;
        let work = self.measure_leader(|world| {
            world.kill_owners(1);
            world.run_until(|world| world.trains_after(generation));
            pause_us = world.now_us - killed_at_us;
            world.run_for(WINDOW_US - pause_us);
        });
        assert!(self.is_whole_after(generation), "the window is too short");
        Recovery {
            work,
            extra_time: work.time.saturating_sub(quiet.time),
            pause: Duration::from_micros(pause_us),
        }
    }

    fn measure_leader(&mut self, window: impl FnOnce(&mut Self)) -> LeaderWork {
        let earlier_tasks = self.coordinators.round_task_count();
        self.stopwatch.coordinator = self.coordinators.leader();
        window(self);
        let stopwatch = std::mem::take(&mut self.stopwatch);
        LeaderWork {
            time: stopwatch.total,
            messages: stopwatch.messages,
            message_bytes: stopwatch.message_bytes,
            round_tasks: self.coordinators.round_task_count() - earlier_tasks,
        }
    }

    fn training(plan: Plan) -> Self {
        let mut world = Self::new(plan, false);
        world.initialize().expect("promises are kept");
        world.run_until(|world| world.is_training() && world.is_whole_after(Generation(0)));
        world
    }

    fn finish(mut self) {
        self.stop_faults().expect("promises are kept");
        self.run_to_end().expect("promises are kept");
        assert!(self.is_finished());
    }

    fn run_for(&mut self, duration_us: u64) {
        let end_us = self.now_us + duration_us;
        while self.now_us < end_us {
            self.handle_next_event().expect("promises are kept");
        }
    }

    fn run_until(&mut self, is_reached: impl Fn(&Self) -> bool) {
        let deadline_us = self.now_us + TIMEOUT_US;
        while !is_reached(self) {
            if self.now_us > deadline_us {
                let events = self.coordinators.state().events();
                let last = events.after(events.newest().saturating_sub(20));
                let texts = Vec::from_iter(last.map(|(_, event)| event.text()));
                panic!("stuck after {texts:#?}");
            }
            self.run_for(POLL_US);
        }
    }

    /// Whether all members train in the newest generation, and that is later than `old`.
    fn trains_after(&self, old: Generation) -> bool {
        let (newest, members) = (self.job().current_generation(), self.job().members());
        let entered = self
            .workers
            .values()
            .filter(|worker| worker.replica.agenda.position().generation == newest);
        newest > old && entered.count() == members.count()
    }

    /// Like [`Self::trains_after`], with all workers and spares.
    fn is_whole_after(&self, old: Generation) -> bool {
        let Plan {
            workers, spares, ..
        } = self.plan;
        self.job().members().count() == (workers + spares) as usize
            && self.job().active_members().count() == workers as usize
            && self.trains_after(old)
    }

    /// Kills random members that own a data shard.
    fn kill_owners(&mut self, count: usize) {
        let mut owners = Vec::from_iter(self.workers.keys().copied());
        owners.retain(|process| !self.own_shards(*process).is_empty());
        for _ in 0..count.min(owners.len()) {
            let index = self.random.below(owners.len() as u64) as usize;
            self.exit_process(owners.swap_remove(index), ExitKind::Killed);
        }
    }
}
