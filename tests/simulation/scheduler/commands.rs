//! Mixes commands with training jobs, under failing ranks, slow exits, drains, lost nodes, pauses,
//! caps and delayed decisions.

mod lab;
mod scenarios;

use convoy_bench::ModelCluster;
use convoy_common::scheduling::{JobRequest, Priority};
use convoy_state_machine::Command;
use convoy_state_machine::job::Job;
use serde_json::json;

use super::{TICK_MS, checks};
use crate::record::{CheckResult, Recorder, catch_panic, violated};
use crate::runner::{RunResult, Suite, run_suite};
use harness::random::Random;
use lab::{Exit, Lab, USERS, user};

const FAULT_TICKS: u64 = 200;
const MAX_TICKS: u64 = 20_000;

pub(crate) const COMMANDS: Suite<u64> = Suite {
    name: "commands",
    test_filter: "commands_keep",
    base_seed: 0x0063_6f6d_6d61,
    default_runs: 40,
    long_runs: 20_000,
    required_coverage: &[
        "commands finished",
        "commands restarted",
        "commands run again without a failure",
        "commands at their time limit",
    ],
    generate: |seed| seed,
    run,
    shrink_candidates: |_| Vec::new(),
};

#[test]
fn commands_keep_slots_exclusive_and_accounts_exact() {
    run_suite(&COMMANDS);
}

struct Simulation {
    lab: Lab,
    random: Random,
    recorder: Recorder,
    sizes: Vec<u32>,
}

fn run(seed: u64, keep_trace: bool) -> RunResult {
    let mut random = Random::new(seed);
    let sizes = Vec::from_iter((0..random.between(2, 4)).map(|_| random.pick(&[2, 4])));
    let mut simulation = Simulation {
        lab: Lab::new(&sizes),
        random,
        recorder: Recorder::new(seed, keep_trace),
        sizes,
    };
    let result = catch_panic(|| simulation.simulate());
    let now_ms = simulation.lab.cluster.now_ms;
    simulation
        .recorder
        .finish(result, now_ms * 1_000, now_ms / TICK_MS)
}

impl Simulation {
    fn simulate(&mut self) -> CheckResult {
        let cap = self.random.pick(&[0, 4, 5]);
        self.lab.set_cap("a", cap);
        for tick in 0..MAX_TICKS {
            if tick < FAULT_TICKS {
                self.disturb();
            } else if self.lab.cluster.state.open_job_count() == 0 {
                self.record_coverage();
                return Ok(());
            } else {
                self.heal();
            }
            self.end_some_workers();
            self.lab.tick(TICK_MS);
            checks::check_placement(&self.lab.cluster.state)?;
            self.check_runs()?;
            self.lab.check_accounts();
            if cap > 0 && self.lab.live_slots(&user("a")) > u64::from(cap) {
                return violated("a user holds more slots than their cap");
            }
        }
        let open = Vec::from_iter(self.lab.cluster.state.open_jobs().map(|job| &job.id));
        violated(format!("these jobs never end: {open:?}"))
    }

    fn check_runs(&self) -> CheckResult {
        for job in self.lab.cluster.state.jobs().filter(|job| job.is_command()) {
            if !job.departing.is_empty() {
                return violated(format!("two runs of {} overlap", job.id));
            }
            if !job.is_preemptible() && job.runs.number > u64::from(job.runs.restarts) + 1 {
                return violated(format!("{} ran again without a failure", job.id));
            }
            if ![0, job.max_workers].contains(&job.size()) {
                return violated(format!("{} was resized", job.id));
            }
        }
        Ok(())
    }

    fn record_coverage(&mut self) {
        for job in self.lab.cluster.state.jobs() {
            let runs = &job.runs;
            let other_runs = runs.number.saturating_sub(u64::from(runs.restarts) + 1);
            let counts = [
                (runs.exit_code == Some(0)).into(),
                runs.restarts.into(),
                other_runs,
                (runs.exit_code == Some(124)).into(),
            ];
            for (situation, count) in COMMANDS.required_coverage.iter().zip(counts) {
                self.recorder.cover(situation, count);
            }
        }
    }

    fn submit(&mut self) {
        let random = &mut self.random;
        let owner = random.pick(&USERS);
        let mut request = JobRequest {
            priority: random.pick(&Priority::ALL),
            time_limit_s: random.pick(&[None, None, Some(60), Some(600)]),
            ..JobRequest::default()
        };
        if random.chance(400) {
            request.min_workers = random.pick(&[None, Some(1)]);
            self.lab.train(owner, random.pick(&[1, 2, 4]), request, 200);
            return;
        }
        let keys = json!({
            "slots": random.pick(&[1, 2]),
            "max_restarts": random.pick(&[0, 2]),
            "resumable": random.chance(400),
            "files_in": random.pick(&["/shared", "own"]),
        });
        self.lab
            .try_exec(owner, random.pick(&[1, 2]), keys, request)
            .unwrap();
    }

    /// The decisions of an old leader are committed after the fault, or rejected.
    fn disturb(&mut self) {
        if self.random.chance(200) {
            self.submit();
        }
        if !self.random.chance(150) {
            return;
        }
        let delayed = self.lab.decisions();
        let node = lab::node(self.random.below(self.sizes.len() as u64) as usize);
        let reason = "a fault".to_owned();
        let state = &self.lab.cluster.state;
        let job = state
            .started_jobs()
            .nth(self.random.below(3) as usize)
            .map(|job| job.id.clone());
        let has_only_commands = state
            .holders_on(&node)
            .all(|(_, worker)| state.job(&worker.job).is_some_and(Job::is_command));
        let fault = match (self.random.below(7), job) {
            (0, _) => Command::DrainNode {
                node,
                reason: Some(reason),
            },
            (1, _) if has_only_commands => Command::NodeLost {
                agent: ModelCluster::agent(node),
                reason,
            },
            (2, Some(job)) => Command::PauseJob { job, reason },
            (3, Some(job)) if state.job(&job).is_some_and(Job::is_command) => {
                Command::CancelJob { job, reason }
            }
            _ => return self.heal(),
        };
        for command in [fault].into_iter().chain(delayed) {
            let _ = self.lab.cluster.apply(command);
        }
    }

    fn heal(&mut self) {
        self.lab.add_nodes(&self.sizes);
        let jobs = self.lab.cluster.state.open_jobs();
        let paused = jobs
            .filter(|job| job.paused.is_some())
            .map(|job| job.id.clone());
        for job in Vec::from_iter(paused) {
            self.lab.resume(&job);
        }
    }

    /// Workers that were told to stop take some ticks to do so.
    fn end_some_workers(&mut self) {
        for (worker, must_stop) in self.lab.command_workers() {
            if must_stop {
                if self.random.chance(400) {
                    self.lab.exit(&worker, Exit::Stopped);
                }
            } else if self.random.chance(60) {
                self.lab.exit(&worker, Exit::Success);
            } else if self.random.chance(30) {
                self.lab.exit(&worker, Exit::FailedAt(1));
            }
        }
    }
}
