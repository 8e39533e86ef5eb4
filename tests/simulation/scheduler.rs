//! Randomized simulation of the real state machine and scheduler with many jobs and users. Workers
//! and nodes are lost, users modify jobs, and leaders change with commands in flight.
//!
//! Workers are modelled only by the time they take. [`crate::world`] checks that resizing loses no
//! step.

mod checks;
pub(crate) mod commands;
mod scenarios;

use std::collections::BTreeMap;

use convoy_bench::{ModelCluster, ModelJob};
use convoy_common::ids::{JobId, NodeId, UserName};
use convoy_common::scheduling::{JobRequest, Priority, WorkerRange};
use convoy_state_machine::Command;
use convoy_state_machine::command::Resize;
use harness::random::Random;

use crate::record::{CheckResult, Recorder, Violation, catch_panic, violated};
use crate::runner::{RunResult, Suite, run_suite};

const TICK_MS: u64 = 5_000;
const RESIZE_MS: u64 = 30_000;
/// Number of ticks during which jobs are submitted and faults injected.
const FAULT_TICKS: u64 = 120;
/// Rounds of [`RESIZE_MS`] with training frozen, after which the plan must be stable. Rates are
/// still being reported in the first ten.
const SETTLING_ROUNDS: u64 = 20;
/// More than enough to run all jobs sequentially on one slot.
const MAX_TICKS: u64 = 50_000;

pub(crate) const SCHEDULER: Suite<u64> = Suite {
    name: "the scheduler",
    test_filter: "scheduler_keeps",
    base_seed: 0x0071_7565_7565,
    default_runs: 200,
    long_runs: 100_000,
    required_coverage: &[
        "commands of an old leader refused",
        "jobs grown",
        "jobs paused",
        "jobs readmitted",
        "jobs shrunk",
        "jobs that never fit",
        "quotas checked with a job waiting",
    ],
    generate: |seed| seed,
    run,
    shrink_candidates: |_| Vec::new(),
};

struct Simulation {
    cluster: ModelCluster,
    random: Random,
    recorder: Recorder,
    /// Id, slot count and labels of each node.
    nodes: Vec<(NodeId, u32, BTreeMap<String, String>)>,
    users: Vec<UserName>,
    has_mixed_gpus: bool,
    /// Whether some workers take several slots.
    has_stages: bool,
    /// Proposed by a leader that is gone; the next one may commit them.
    in_flight: Vec<Command>,
    skew_ms: u64,
}

#[test]
fn scheduler_keeps_all_invariants() {
    run_suite(&SCHEDULER);
}

fn run(seed: u64, keep_trace: bool) -> RunResult {
    let mut simulation = Simulation::from_seed(seed, keep_trace);
    let result = catch_panic(|| simulation.simulate());
    let now_ms = simulation.cluster.now_ms;
    simulation
        .recorder
        .finish(result, now_ms * 1_000, now_ms / TICK_MS)
}

fn gpu_label(kind: &str) -> BTreeMap<String, String> {
    BTreeMap::from([("gpu".to_owned(), kind.to_owned())])
}

fn to_violation(error: impl std::fmt::Display) -> Violation {
    Violation(error.to_string())
}

impl Simulation {
    fn from_seed(seed: u64, keep_trace: bool) -> Self {
        let mut random = Random::new(seed);
        let has_mixed_gpus = random.chance(400);
        let nodes = (0..random.between(1, 5)).map(|number| {
            let kind = if has_mixed_gpus {
                random.pick(&["a", "b"])
            } else {
                "a"
            };
            (
                NodeId::try_from(format!("n{number}")).unwrap(),
                random.between(1, 4) as u32,
                gpu_label(kind),
            )
        });
        let nodes = nodes.collect();
        let users = (0..random.between(1, 3))
            .map(|number| UserName::try_from(format!("u{number}")).unwrap());
        Self {
            cluster: ModelCluster::new(random.pick(&[0, TICK_MS, 2 * RESIZE_MS]), RESIZE_MS),
            users: users.collect(),
            random,
            recorder: Recorder::new(seed, keep_trace),
            nodes,
            has_mixed_gpus,
            has_stages: seed.is_multiple_of(4),
            in_flight: Vec::new(),
            skew_ms: 0,
        }
    }

    fn simulate(&mut self) -> CheckResult {
        self.heal();
        for user in self.users.clone() {
            self.cluster.add_user(&user);
        }
        for _ in 0..FAULT_TICKS {
            if self.random.chance(200) {
                self.submit()?;
            }
            if self.random.chance(250) {
                self.inject_fault()?;
            }
            self.tick(TICK_MS)?;
        }
        self.heal();
        for _ in 0..SETTLING_ROUNDS {
            self.cluster.now_ms += RESIZE_MS;
            self.tick(0)?;
        }
        checks::check_steady_state(
            &self.cluster,
            !self.has_mixed_gpus && !self.has_stages,
            &mut self.recorder,
        )?;
        for _ in 0..MAX_TICKS {
            let (state, plan) = (&self.cluster.state, self.cluster.plan(0));
            if state.open_jobs().all(|job| checks::cannot_fit(state, job)) {
                self.recorder
                    .cover("jobs that never fit", state.open_job_count() as u64);
                return match state
                    .open_jobs()
                    .find(|job| job.is_queued() && !plan.never_fits(state, job))
                {
                    Some(job) => violated(format!("job {} does not say that it can't fit", job.id)),
                    None => Ok(()),
                };
            }
            self.tick(RESIZE_MS)?;
        }
        violated("a job that fits has not ended")
    }

    /// Plans and commits as the leader would, then advances time.
    fn tick(&mut self, elapsed_ms: u64) -> CheckResult {
        for command in std::mem::take(&mut self.in_flight) {
            if !self.commit(command) {
                self.recorder.cover("commands of an old leader refused", 1);
            }
        }
        let plan = self.cluster.plan(self.skew_ms);
        for command in &plan.commands {
            checks::check_proposal(&self.cluster.state, command)?;
            if !self.commit(command.clone()) {
                return violated(format!("{command:?} of a current plan was refused"));
            }
        }
        // These may be rejected: a loosely reserved slot may have gone to a job that just started.
        for command in self.cluster.commands(&plan).split_off(plan.commands.len()) {
            self.commit(command);
        }
        checks::check_placement(&self.cluster.state)?;
        self.cluster
            .advance(elapsed_ms)
            .map(drop)
            .map_err(to_violation)
    }

    fn commit(&mut self, command: Command) -> bool {
        let result = self.cluster.apply(command.clone());
        self.recorder.trace(self.cluster.now_ms * 1_000, || {
            format!("{command:?}: {result:?}")
        });
        if let (Command::ResizeJob { job, resize }, Ok(_)) = (&command, &result) {
            let situation = match resize {
                Resize::Shrink { .. } if self.cluster.state.job(job).unwrap().size() == 0 => {
                    "jobs paused"
                }
                Resize::Shrink { .. } => "jobs shrunk",
                Resize::Grow { .. } => "jobs grown",
                Resize::Readmit { .. } => "jobs readmitted",
            };
            self.recorder.cover(situation, 1);
        }
        result.is_ok()
    }

    fn random_range(&mut self, max: u32) -> WorkerRange {
        let min = self.random.between(1, max.into()) as u32;
        WorkerRange {
            min: self.random.chance(600).then_some(min),
            max,
        }
    }

    fn random_user(&mut self) -> UserName {
        self.users[self.random.below(self.users.len() as u64) as usize].clone()
    }

    fn submit(&mut self) -> CheckResult {
        let max = self.random.pick(&[1, 1, 2, 3, 4, 6, 8]);
        let kind = self.random.pick(&["a", "b"]);
        let job = ModelJob {
            owner: Some(self.random_user()),
            workers: max,
            spares: self.random.pick(&[0, 0, 0, 1, 2]),
            slots: if self.has_stages {
                self.random.pick(&[1, 2, 2, 3])
            } else {
                1
            },
            request: JobRequest {
                min_workers: self.random_range(max).min,
                priority: self.random.pick(&[
                    Priority::Low,
                    Priority::Normal,
                    Priority::Normal,
                    Priority::High,
                ]),
                required_labels: if self.has_mixed_gpus && self.random.chance(300) {
                    gpu_label(kind)
                } else {
                    BTreeMap::new()
                },
                time_limit_s: None,
            },
            steps: self.random.pick(&[10, 100, 300, 1_000]),
            shard_ms: self.random.between(100, 1_500) as f64,
        };
        self.recorder
            .trace(self.cluster.now_ms * 1_000, || format!("{job:?}"));
        self.cluster.submit(job).map(drop).map_err(to_violation)
    }

    fn inject_fault(&mut self) -> CheckResult {
        let node = self.nodes[self.random.below(self.nodes.len() as u64) as usize]
            .0
            .clone();
        let reason = "the schedule has it so".to_owned();
        let open_jobs = Vec::from_iter(
            self.cluster
                .state
                .open_jobs()
                .map(|job| (job.id.clone(), job.spec.bounds().max_workers)),
        );
        let Some((job, shards)) = open_jobs
            .get(self.random.below(open_jobs.len().max(1) as u64) as usize)
            .cloned()
        else {
            return Ok(());
        };
        let command = match self.random.below(11) {
            0 => return self.kill_worker(&job),
            1 => return self.lose_node(node),
            2 => Command::DrainNode {
                node,
                reason: Some(reason),
            },
            3 => {
                self.heal();
                return Ok(());
            }
            4 => Command::PauseJob { job, reason },
            5 => {
                let max = self.random.between(1, shards.into()) as u32;
                Command::ChangeJob {
                    job,
                    workers: Some(self.random_range(max)),
                    priority: None,
                }
            }
            6 => Command::ChangeJob {
                job,
                workers: None,
                priority: Some(self.random.pick(&Priority::ALL)),
            },
            7 => {
                let slots: u32 = self.nodes.iter().map(|(_, slots, _)| slots).sum();
                let slots = self
                    .random
                    .between(0, u64::from(slots) / self.users.len() as u64)
                    as u32;
                Command::SetQuota {
                    user: self.random_user(),
                    slots,
                }
            }
            8 => match self.release_lost_workers(job) {
                Some(command) => command,
                None => return Ok(()),
            },
            _ => return self.change_leader(),
        };
        self.commit(command);
        Ok(())
    }

    /// Drops some of the old leader's commands and delays the rest until after another fault.
    fn change_leader(&mut self) -> CheckResult {
        let mut commands = self.cluster.commands(&self.cluster.plan(self.skew_ms));
        commands.retain(|_| self.random.chance(700));
        self.in_flight.extend(commands);
        self.skew_ms = self.random.below(10_000);
        self.inject_fault()
    }

    /// What a leader proposes when lost workers find no slot.
    fn release_lost_workers(&self, id: JobId) -> Option<Command> {
        let job = self.cluster.state.job(&id)?;
        job.live_members().next()?;
        let lost = job
            .current_workers()
            .filter(|(_, worker)| !worker.is_live());
        let resize = Resize::Shrink {
            workers: lost.map(|(id, _)| *id).collect(),
            reason: "they found no slot".to_owned(),
        };
        Some(Command::ResizeJob { job: id, resize })
    }

    fn kill_worker(&mut self, job: &JobId) -> CheckResult {
        let job = self
            .cluster
            .state
            .job(job)
            .filter(|job| !job.generations.is_empty());
        match job.and_then(|job| job.live_workers().next()) {
            Some(worker) => self
                .cluster
                .report_worker_exit(worker)
                .map_err(to_violation),
            None => Ok(()),
        }
    }

    /// Marks a node lost and evicts its workers. Skipped while a job forms its first generation
    /// there, since a real leader would move or fail that job.
    fn lose_node(&mut self, node: NodeId) -> CheckResult {
        let workers = Vec::from_iter(
            self.cluster
                .state
                .holders_on(&node)
                .map(|(_, worker)| worker.clone()),
        );
        if workers.iter().all(|worker| {
            !self
                .cluster
                .state
                .job(&worker.job)
                .unwrap()
                .generations
                .is_empty()
        }) {
            let reason = "silent".to_owned();
            self.commit(Command::NodeLost {
                agent: ModelCluster::agent(node),
                reason: reason.clone(),
            });
            for worker in workers {
                self.commit(Command::EvictWorker {
                    worker,
                    reason: reason.clone(),
                });
            }
        }
        Ok(())
    }

    /// Restores and undrains all nodes, and resumes all paused jobs.
    fn heal(&mut self) {
        self.recorder.trace(self.cluster.now_ms * 1_000, || {
            format!("mended: {:?}", self.nodes)
        });
        for (node, slots, labels) in self.nodes.clone() {
            self.cluster.add_node(node.clone(), slots, labels).unwrap();
            self.cluster
                .apply(Command::DrainNode { node, reason: None })
                .unwrap();
        }
        let paused = self
            .cluster
            .state
            .open_jobs()
            .filter(|job| job.paused.is_some());
        for job in Vec::from_iter(paused.map(|job| job.id.clone())) {
            self.commit(Command::ResumeJob {
                job,
                from_start: None,
                may_move: false,
            });
        }
    }
}
