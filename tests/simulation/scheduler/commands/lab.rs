//! A model cluster with two members, in which the test ends the workers of commands.

use std::collections::BTreeMap;

use convoy_bench::{ModelCluster, ModelJob};
use convoy_common::accounts::{Actor, Role};
use convoy_common::command::RankFailure;
use convoy_common::exit::ExitCause;
use convoy_common::ids::{JobId, NodeId, UserName, WorkerRef};
use convoy_common::scheduling::JobRequest;
use convoy_common::spec::JobSpec;
use convoy_common::user_limits::UserLimits;
use convoy_state_machine::command::{Origin, Outcome};
use convoy_state_machine::job::{ExitReport, Job};
use convoy_state_machine::rejection::Rejection;
use convoy_state_machine::spec::StoredSpec;
use convoy_state_machine::{Command, runs};
use serde_json::{Value, json};

use super::super::RESIZE_MS;

pub(super) const USERS: [&str; 2] = ["a", "b"];

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Exit {
    Success,
    Stopped,
    NotStarted,
    /// A rank failed at this time, which is also its exit code.
    FailedAt(u8),
}

pub(super) struct Lab {
    pub(super) cluster: ModelCluster,
    /// Summed up here, to compare with the accounts.
    slot_ms: BTreeMap<UserName, u64>,
    submissions: u64,
}

pub(super) fn user(name: &str) -> UserName {
    name.to_owned().try_into().unwrap()
}

pub(super) fn node(number: usize) -> NodeId {
    format!("n{number}").try_into().unwrap()
}

impl Lab {
    pub(super) fn new(sizes: &[u32]) -> Self {
        let mut lab = Self {
            cluster: ModelCluster::new(0, RESIZE_MS),
            slot_ms: BTreeMap::new(),
            submissions: 0,
        };
        lab.add_nodes(sizes);
        for name in USERS {
            lab.cluster.add_user(&user(name));
        }
        lab
    }

    /// Also brings back nodes that are lost or drained.
    pub(super) fn add_nodes(&mut self, sizes: &[u32]) {
        for (number, slots) in sizes.iter().enumerate() {
            let node = node(number);
            self.cluster
                .add_node(node.clone(), *slots, BTreeMap::new())
                .unwrap();
            self.apply(Command::DrainNode { node, reason: None });
        }
    }

    pub(super) fn apply(&mut self, command: Command) {
        if let Err(rejection) = self.cluster.apply(command.clone()) {
            panic!("{command:?} was rejected: {rejection}");
        }
    }

    pub(super) fn job(&self, id: &JobId) -> &Job {
        self.cluster.state.job(id).unwrap()
    }

    pub(super) fn set_cap(&mut self, name: &str, slots: u32) {
        let limits = UserLimits {
            max_slots: Some(slots),
            ..UserLimits::default()
        };
        self.apply(Command::SetLimits {
            user: Some(user(name)),
            limits: Some(limits),
        });
    }

    pub(super) fn resume(&mut self, job: &JobId) {
        self.apply(Command::ResumeJob {
            job: job.clone(),
            from_start: None,
            may_move: false,
        });
    }

    pub(super) fn train(
        &mut self,
        owner: &str,
        workers: u32,
        request: JobRequest,
        seconds: u64,
    ) -> JobId {
        let job = ModelJob {
            owner: Some(user(owner)),
            workers,
            spares: 0,
            slots: 1,
            request,
            steps: seconds,
            shard_ms: 1e3,
        };
        self.cluster.submit(job).unwrap()
    }

    /// `keys` are those of `[command]`, without `arguments`, and optionally `files_in`.
    pub(super) fn try_exec(
        &mut self,
        owner: &str,
        workers: u32,
        mut keys: Value,
        request: JobRequest,
    ) -> Result<JobId, Rejection> {
        keys["arguments"] = json!(["true"]);
        let folder = keys.as_object_mut().unwrap().remove("files_in");
        let checkpoints = json!({"folder": folder.unwrap_or(json!("checkpoints"))});
        let spec = json!({"name": "command", "command": keys, "checkpoints": checkpoints});
        let spec = JobSpec::from_json(&spec.to_string());
        let spec = StoredSpec::new(&spec.unwrap()).unwrap();
        self.submissions += 1;
        let origin = Origin {
            client_id: "lab".to_owned(),
            sequence: self.submissions,
            actor: Some(Actor {
                name: user(owner),
                role: Role::Member,
            }),
        };
        let command = Command::SubmitJob {
            spec,
            workers,
            request,
        };
        let Outcome::Submitted(id) = self.cluster.apply(command.with_origin(Some(origin)))? else {
            panic!("no job was created");
        };
        Ok(id)
    }

    /// What a leader would propose for the jobs that have slots, besides the scheduler's plan.
    pub(super) fn decisions(&self) -> Vec<Command> {
        let state = &self.cluster.state;
        let decide = |job: &Job| {
            let unix_ms = self.cluster.unix_ms();
            let command = Some(job).filter(|job| job.is_command());
            runs::enforce_time_limit(job, unix_ms)
                .or_else(|| runs::decide(state, command?, unix_ms))
        };
        state.started_jobs().filter_map(decide).collect()
    }

    /// Decides as the leader would, starts the workers of commands, and advances the time.
    pub(super) fn tick(&mut self, elapsed_ms: u64) {
        let plan = self.cluster.plan(0);
        for command in plan.commands.clone() {
            self.apply(command);
        }
        // Replacements may be rejected, as in the scheduler's own simulation.
        for command in self.cluster.commands(&plan).split_off(plan.commands.len()) {
            let _ = self.cluster.apply(command);
        }
        for command in self.decisions() {
            self.apply(command);
        }
        for (worker, _) in self.command_workers() {
            let agent = ModelCluster::agent(self.node_of(&worker));
            self.apply(Command::WorkerStarted {
                agent,
                worker,
                pid: 1,
                log_path: String::new(),
            });
        }
        for name in USERS.map(user) {
            let slot_ms = self.live_slots(&name) * elapsed_ms;
            *self.slot_ms.entry(name).or_default() += slot_ms;
        }
        self.cluster.advance(elapsed_ms).unwrap();
    }

    /// The workers of commands that hold slots, and whether each was told to stop.
    pub(super) fn command_workers(&self) -> Vec<(WorkerRef, bool)> {
        let holders = self.cluster.state.slot_holders();
        let workers = holders.filter_map(|(_, _, worker)| {
            let job = self.job(&worker.job);
            let must_stop = job.phase.is_over() || !job.is_live(worker);
            job.is_command().then(|| (worker.clone(), must_stop))
        });
        workers.collect()
    }

    pub(super) fn node_of(&self, worker: &WorkerRef) -> NodeId {
        self.job(&worker.job).workers[&worker.worker].node.clone()
    }

    pub(super) fn exit(&mut self, worker: &WorkerRef, exit: Exit) {
        let rank_failure = match exit {
            Exit::FailedAt(exit_code) => Some(RankFailure {
                unix_ms: exit_code.into(),
                exit_code,
            }),
            Exit::Success | Exit::Stopped | Exit::NotStarted => None,
        };
        let exit_report = ExitReport {
            pid: u32::from(exit != Exit::NotStarted),
            description: "it ended".to_owned(),
            clean: exit == Exit::Success,
            last_lines: Vec::new(),
            log_path: String::new(),
            cause: (exit == Exit::NotStarted).then_some(ExitCause::NotStarted),
            rank_failure,
        };
        self.apply(Command::WorkerEnded {
            agent: ModelCluster::agent(self.node_of(worker)),
            worker: worker.clone(),
            exit_report,
        });
    }

    pub(super) fn live_slots(&self, owner: &UserName) -> u64 {
        let jobs = self
            .cluster
            .state
            .open_jobs()
            .filter(|job| job.owner_name() == Some(owner));
        jobs.map(|job| job.live_workers().count() as u64 * u64::from(job.spec.slots_per_worker()))
            .sum()
    }

    pub(super) fn check_accounts(&self) {
        let report = self
            .cluster
            .state
            .usage_history()
            .report(0, self.cluster.unix_ms());
        for (name, expected) in &self.slot_ms {
            for entries in [&report.users, &report.jobs] {
                let own = entries
                    .iter()
                    .filter(|entry| entry.user.as_ref() == Some(name));
                let slot_ms: u64 = own.map(|entry| entry.slot_ms).sum();
                assert_eq!(slot_ms, *expected, "the account of {name}");
            }
        }
    }
}
