//! Many jobs of several users under the real state machine and scheduler, while workers and nodes
//! are lost, users change their minds, and leaders change with commands on their way.
//!
//! Workers here only take time. That resizing loses no step is shown in [`crate::world`].
#![expect(clippy::unwrap_used, reason = "a panic fails the schedule")]

mod checks;
mod stories;

use std::collections::BTreeMap;

use convoy_common::ids::{JobId, NodeId, UserName};
use convoy_common::scheduling::{JobRequest, Priority, WorkerRange};
use convoy_state_machine::Command;
use convoy_state_machine::command::Resize;
use convoy_testbed::{ModelCluster, ModelJob};
use harness::random::Random;

use crate::many::{Kind, Ran, keep_every_promise_and_see_all};
use crate::record::{Checked, Record, Violation, caught, violated};

const USUAL: u64 = 600;
const LONG: u64 = 100_000;

const TICK_MS: u64 = 5_000;
const RESIZE_MS: u64 = 30_000;
/// Ticks in which jobs come and things go wrong.
const DISTURBED_TICKS: u64 = 120;
/// Rounds of [`RESIZE_MS`] without any progress, after which nothing may change any more. In the
/// first ten, rates are still being reported.
const SETTLING_ROUNDS: u64 = 20;
/// All jobs on one slot, one after the other, take less.
const MAX_TICKS: u64 = 50_000;

const SCHEDULER: Kind<u64> = Kind {
    what: "the scheduler",
    test: "scheduler_keeps",
    base: 0x0071_7565_7565,
    has_to_be_seen: &[
        "commands of an old leader refused",
        "jobs grown",
        "jobs paused",
        "jobs readmitted",
        "jobs shrunk",
        "jobs that never fit",
        "quotas checked with a job waiting",
    ],
    draw: |seed| seed,
    run,
    simpler: |_| Vec::new(),
};

struct Schedule {
    cluster: ModelCluster,
    random: Random,
    record: Record,
    nodes: Vec<(NodeId, u32, BTreeMap<String, String>)>,
    users: Vec<UserName>,
    has_kinds: bool,
    /// Whether some workers take several slots.
    has_stages: bool,
    /// Proposed by a leader that is gone; the next one may commit them.
    in_flight: Vec<Command>,
    skew_ms: u64,
}

#[test]
fn scheduler_keeps_every_promise() {
    keep_every_promise_and_see_all(&SCHEDULER, USUAL, USUAL);
}

#[test]
#[ignore = "ten minutes"]
fn long_run_of_the_scheduler_keeps_every_promise() {
    keep_every_promise_and_see_all(&SCHEDULER, LONG, USUAL);
}

fn run(seed: u64, is_told: bool) -> Ran {
    let mut schedule = Schedule::draw(seed, is_told);
    let ended = caught(|| schedule.play());
    let now_ms = schedule.cluster.now_ms;
    schedule
        .record
        .close(ended, now_ms * 1_000, now_ms / TICK_MS)
}

fn label(kind: &str) -> BTreeMap<String, String> {
    BTreeMap::from([("gpu".to_owned(), kind.to_owned())])
}

fn broken(error: impl std::fmt::Display) -> Violation {
    Violation(error.to_string())
}

impl Schedule {
    fn draw(seed: u64, is_told: bool) -> Self {
        let mut random = Random::new(seed);
        let has_kinds = random.chance(400);
        let nodes = (0..random.between(1, 5)).map(|number| {
            let kind = if has_kinds {
                random.pick(&["a", "b"])
            } else {
                "a"
            };
            (
                NodeId::try_from(format!("n{number}")).unwrap(),
                random.between(1, 4) as u32,
                label(kind),
            )
        });
        let nodes = nodes.collect();
        let users = (0..random.between(1, 3))
            .map(|number| UserName::try_from(format!("u{number}")).unwrap());
        Self {
            cluster: ModelCluster::new(random.pick(&[0, TICK_MS, 2 * RESIZE_MS]), RESIZE_MS),
            users: users.collect(),
            random,
            record: Record::new(seed, is_told),
            nodes,
            has_kinds,
            has_stages: seed.is_multiple_of(4),
            in_flight: Vec::new(),
            skew_ms: 0,
        }
    }

    fn play(&mut self) -> Checked {
        self.mend();
        for user in self.users.clone() {
            self.cluster.add_user(&user);
        }
        for _ in 0..DISTURBED_TICKS {
            if self.random.chance(200) {
                self.submit()?;
            }
            if self.random.chance(250) {
                self.disturb()?;
            }
            self.tick(TICK_MS)?;
        }
        self.mend();
        for _ in 0..SETTLING_ROUNDS {
            self.cluster.now_ms += RESIZE_MS;
            self.tick(0)?;
        }
        checks::settled(
            &self.cluster,
            !self.has_kinds && !self.has_stages,
            &mut self.record,
        )?;
        for _ in 0..MAX_TICKS {
            let (state, plan) = (&self.cluster.state, self.cluster.plan(0));
            if state.open_jobs().all(|job| checks::cannot_fit(state, job)) {
                self.record
                    .see("jobs that never fit", state.open_job_count() as u64);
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

    /// A leader plans and commits, and time passes.
    fn tick(&mut self, elapsed_ms: u64) -> Checked {
        for command in std::mem::take(&mut self.in_flight) {
            if !self.commit(command) {
                self.record.see("commands of an old leader refused", 1);
            }
        }
        let plan = self.cluster.plan(self.skew_ms);
        for command in &plan.commands {
            checks::proposed(&self.cluster.state, command)?;
            if !self.commit(command.clone()) {
                return violated(format!("{command:?} of a current plan was refused"));
            }
        }
        // A slot that is kept only loosely may have gone to a job that started.
        for command in self.cluster.commands(&plan).split_off(plan.commands.len()) {
            self.commit(command);
        }
        checks::always(&self.cluster.state)?;
        self.cluster.advance(elapsed_ms).map(drop).map_err(broken)
    }

    fn commit(&mut self, command: Command) -> bool {
        let answer = self.cluster.apply(command.clone());
        self.record.tell(self.cluster.now_ms * 1_000, || {
            format!("{command:?}: {answer:?}")
        });
        if let (Command::ResizeJob { job, resize }, Ok(_)) = (&command, &answer) {
            let what = match resize {
                Resize::Shrink { .. } if self.cluster.state.job(job).unwrap().size() == 0 => {
                    "jobs paused"
                }
                Resize::Shrink { .. } => "jobs shrunk",
                Resize::Grow { .. } => "jobs grown",
                Resize::Readmit { .. } => "jobs readmitted",
            };
            self.record.see(what, 1);
        }
        answer.is_ok()
    }

    fn range(&mut self, max: u32) -> WorkerRange {
        let min = self.random.between(1, max.into()) as u32;
        WorkerRange {
            min: self.random.chance(600).then_some(min),
            max,
        }
    }

    fn user(&mut self) -> UserName {
        self.users[self.random.below(self.users.len() as u64) as usize].clone()
    }

    fn submit(&mut self) -> Checked {
        let max = self.random.pick(&[1, 1, 2, 3, 4, 6, 8]);
        let kind = self.random.pick(&["a", "b"]);
        let job = ModelJob {
            owner: Some(self.user()),
            workers: max,
            slots: if self.has_stages {
                self.random.pick(&[1, 2, 2, 3])
            } else {
                1
            },
            request: JobRequest {
                min_workers: self.range(max).min,
                priority: self.random.pick(&[
                    Priority::Low,
                    Priority::Normal,
                    Priority::Normal,
                    Priority::High,
                ]),
                required_labels: if self.has_kinds && self.random.chance(300) {
                    label(kind)
                } else {
                    BTreeMap::new()
                },
            },
            steps: self.random.pick(&[10, 100, 300, 1_000]),
            shard_ms: self.random.between(100, 1_500) as f64,
        };
        self.record
            .tell(self.cluster.now_ms * 1_000, || format!("{job:?}"));
        self.cluster.submit(job).map(drop).map_err(broken)
    }

    fn disturb(&mut self) -> Checked {
        let node = self.nodes[self.random.below(self.nodes.len() as u64) as usize]
            .0
            .clone();
        let reason = "the schedule has it so".to_owned();
        let open = Vec::from_iter(
            self.cluster
                .state
                .open_jobs()
                .map(|job| (job.id.clone(), job.spec.bounds().max_workers)),
        );
        let Some((job, shards)) = open
            .get(self.random.below(open.len().max(1) as u64) as usize)
            .cloned()
        else {
            return Ok(());
        };
        let command = match self.random.below(10) {
            0 => return self.kill(&job),
            1 => return self.lose(node),
            2 => Command::DrainNode {
                node,
                reason: Some(reason),
            },
            3 => {
                self.mend();
                return Ok(());
            }
            4 => Command::PauseJob { job, reason },
            5 => {
                let max = self.random.between(1, shards.into()) as u32;
                Command::ChangeJob {
                    job,
                    workers: Some(self.range(max)),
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
                    user: self.user(),
                    slots,
                }
            }
            _ => return self.change_leader(),
        };
        self.commit(command);
        Ok(())
    }

    /// The old leader's last commands come after a change that it did not see, or never.
    fn change_leader(&mut self) -> Checked {
        let mut commands = self.cluster.commands(&self.cluster.plan(self.skew_ms));
        commands.retain(|_| self.random.chance(700));
        self.in_flight.extend(commands);
        self.skew_ms = self.random.below(10_000);
        self.disturb()
    }

    fn kill(&mut self, job: &JobId) -> Checked {
        let job = self
            .cluster
            .state
            .job(job)
            .filter(|job| !job.generations.is_empty());
        match job.and_then(|job| job.live_workers().next()) {
            Some(worker) => self.cluster.report_worker_exit(worker).map_err(broken),
            None => Ok(()),
        }
    }

    /// Not while a job forms there: the leader would try other nodes for it, or fail it.
    fn lose(&mut self, node: NodeId) -> Checked {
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

    /// All nodes take workers, and no job is paused.
    fn mend(&mut self) {
        self.record.tell(self.cluster.now_ms * 1_000, || {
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
