//! Runs the real state machine and scheduler with simulated workers, for `convoy bench queue` and
//! the scheduler simulation.
//!
//! A worker joins its job a fixed time after placement. Each batch is split into *data shards*, and
//! the worker with the most shards determines the step time. Workers leave instantly, and no step
//! is lost. Jobs that run an arbitrary command instead of training steps are not simulated here;
//! the caller must drive their workers.

mod workers;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use anyhow::bail;
use convoy_common::accounts::{AccountChange, Actor, Role, User};
use convoy_common::ids::{Incarnation, JobId, NodeId, UserName};
use convoy_common::inputs::Digest;
use convoy_common::scheduling::JobRequest;
use convoy_common::spec::JobSpec;
use convoy_state_machine::command::{AgentRef, Origin};
use convoy_state_machine::job::JobPhase;
use convoy_state_machine::node::NodeOffer;
use convoy_state_machine::scheduler::{Plan, SchedulerContext, schedule};
use convoy_state_machine::spec::StoredSpec;
use convoy_state_machine::{Cluster, Command, CommandResult, Envelope, Outcome};

/// An arbitrary start time, in 2001.
const EPOCH_UNIX_MS: u64 = 1_000_000_000_000;

/// A job to submit.
#[derive(Clone, Debug)]
pub struct ModelJob {
    /// The user who submits the job, with the role of an admin. See [`ModelCluster::add_user`].
    pub owner: Option<UserName>,
    /// The maximum worker count, and the number of data shards.
    pub workers: u32,
    /// The spec's `elastic.spares`.
    pub spares: u32,
    /// Slots per worker.
    pub slots: u32,
    /// Priority and other scheduling options.
    pub request: JobRequest,
    /// Total number of steps.
    pub steps: u64,
    /// A worker's time for one data shard.
    pub shard_ms: f64,
}

/// A job's simulated progress. The scheduler sees it only through progress records.
#[derive(Debug)]
struct JobRun {
    steps: u64,
    shard_ms: f64,
    completed_steps: f64,
    step_seconds: f64,
    /// The number of progress records in the current generation.
    records: u32,
    last_record_ms: u64,
}

/// A cluster in simulated time.
#[derive(Debug)]
pub struct ModelCluster {
    /// The leader's replicated state.
    pub state: Cluster,
    /// Simulated time since the start.
    pub now_ms: u64,
    start_ms: u64,
    resize_ms: u64,
    /// A cache of specs, by workers, spares and slots per worker.
    specs: BTreeMap<[u32; 3], StoredSpec>,
    runs: BTreeMap<JobId, JobRun>,
    /// When each starting worker will be ready.
    loading: BTreeMap<Incarnation, u64>,
    /// The sequence number of the last submission.
    sequence: u64,
}

impl ModelCluster {
    /// Creates an empty cluster. Workers take `start_ms` to start; `resize_ms` is the coordinators'
    /// `timings.resize_ms`.
    #[must_use]
    pub fn new(start_ms: u64, resize_ms: u64) -> Self {
        Self {
            state: Cluster::for_single_run(1),
            now_ms: 0,
            start_ms,
            resize_ms,
            specs: BTreeMap::new(),
            runs: BTreeMap::new(),
            loading: BTreeMap::new(),
            sequence: 0,
        }
    }

    /// The simulated clock.
    #[must_use]
    pub fn unix_ms(&self) -> u64 {
        EPOCH_UNIX_MS + self.now_ms
    }

    /// Commits a command now.
    pub fn apply(&mut self, command: impl Into<Envelope>) -> CommandResult {
        let unix_ms = Some(self.unix_ms());
        let result = self.state.apply(Envelope {
            unix_ms,
            ..command.into()
        });
        // Workers that the command placed now begin to load.
        if let Ok(Outcome::Placed(workers)) = &result {
            let ready_ms = self.now_ms + self.start_ms;
            self.loading
                .extend(workers.iter().map(|worker| (worker.incarnation, ready_ms)));
        }
        result
    }

    /// Registers a node, or brings a lost one back.
    pub fn add_node(
        &mut self,
        node: NodeId,
        slots: u32,
        labels: BTreeMap<String, String>,
    ) -> CommandResult {
        let offer = NodeOffer {
            slots,
            advertised_host: "127.0.0.1".to_owned(),
            labels,
            build: String::new(),
            protocol_version: 0,
            worker_memory_bytes: None,
            copies_address: String::new(),
            withheld: None,
            has_certificate: true,
        };
        self.apply(Command::RegisterNode {
            agent: Self::agent(node),
            offer,
        })
    }

    /// The node's agent, which always has incarnation 1.
    #[must_use]
    pub fn agent(node: NodeId) -> AgentRef {
        AgentRef {
            node,
            incarnation: 1,
        }
    }

    /// Adds a user, unless a user with that name exists.
    pub fn add_user(&mut self, name: &UserName) {
        let user = User {
            role: Role::Admin,
            // A placeholder: simulated users never authenticate.
            token_hash: Digest([0; 32]),
            expires_unix_s: None,
            is_revoked: false,
        };
        let _ = self.apply(Command::ChangeAccounts(AccountChange::AddUser {
            name: name.clone(),
            user,
        }));
    }

    /// Submits a job; fails if the state machine rejects it.
    pub fn submit(&mut self, job: ModelJob) -> anyhow::Result<JobId> {
        let ModelJob {
            owner,
            workers,
            spares,
            slots,
            request,
            steps,
            shard_ms,
        } = job;
        let spec = match self.specs.entry([workers, spares, slots]) {
            Entry::Occupied(cached) => cached.get().clone(),
            Entry::Vacant(entry) => entry.insert(spec(workers, spares, slots)?).clone(),
        };
        self.sequence += 1;
        let origin = Origin {
            client_id: "model".to_owned(),
            sequence: self.sequence,
            actor: owner.map(|name| Actor {
                name,
                role: Role::Admin,
            }),
        };
        let Outcome::Submitted(id) = self.apply(
            Command::SubmitJob {
                spec,
                workers,
                request,
            }
            .with_origin(Some(origin)),
        )?
        else {
            bail!("the submission did not create a job");
        };
        let run = JobRun {
            steps,
            shard_ms,
            completed_steps: 0.0,
            step_seconds: 0.0,
            records: 0,
            last_record_ms: 0,
        };
        self.runs.insert(id.clone(), run);
        Ok(id)
    }

    /// Runs the scheduler as a leader whose clock is `skew_ms` ahead.
    #[must_use]
    pub fn plan(&self, skew_ms: u64) -> Plan {
        let scheduler_context = SchedulerContext {
            now_unix_ms: self.unix_ms() + skew_ms,
            resize_ms: self.resize_ms,
            holders: &BTreeMap::new(),
        };
        schedule(&self.state, scheduler_context)
    }

    /// The commands that a leader would propose: those of `plan`, and replacements for lost
    /// workers.
    #[must_use]
    pub fn commands(&self, plan: &Plan) -> Vec<Command> {
        let jobs = self
            .state
            .started_jobs()
            .filter(|job| job.phase == JobPhase::Training);
        let replacements = jobs.filter_map(|job| {
            // Every restart is due at once, and no node counts as already tried.
            let placements = plan.replacements(&self.state, job, |_| true, |_| false);
            (!placements.is_empty()).then(|| Command::ReplaceWorkers {
                job: job.id.clone(),
                placements,
            })
        });
        plan.commands.iter().cloned().chain(replacements).collect()
    }
}

fn spec(workers: u32, spares: u32, slots: u32) -> anyhow::Result<StoredSpec> {
    let spec = serde_json::json!({
        "name": "job",
        "model": {"name": "small_cnn", "classes": 2},
        "data": {
            "format": "idx", "mean": [0.5], "std": [0.5],
            "train_images": "a", "train_labels": "b", "test_images": "c", "test_labels": "d",
        },
        "training": {"epochs": 1, "global_batch": 16 * u64::from(workers), "data_shards": workers, "gpus_per_worker": slots},
        "optimizer": {"name": "sgd", "learning_rate": 0.1},
        "elastic": {"min_workers": 1, "max_workers": workers, "spares": spares},
        "checkpoints": {"folder": "checkpoints"},
    });
    Ok(StoredSpec::new(&JobSpec::from_json(&spec.to_string())?)?)
}
