//! The scenario file of `convoy chaos`: a job, the faults to inject while it trains, and the checks
//! to run afterwards.
//!
//! **Invariant:** these structs are the only definition of the format; [`convoy_common::document`]
//! validates files against them.

mod fault;
mod rules;
#[cfg(test)]
mod tests;

use std::path::PathBuf;

use convoy_common::document::{self, Document, Finding, file_path};
use convoy_common::limits::{MAX_DATA_SHARDS, MAX_FAULT_MS, MAX_SLOTS};
use garde::Validate;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use convoy_common::document::DocumentErrors as ScenarioErrors;
pub use fault::{Action, FaultSpec, Links, Target};

/// Upper bound for times in a scenario.
const DAY_S: f64 = 86_400.0;
/// Agents and coordinators refuse longer faults.
const MAX_FAULT_S: f64 = MAX_FAULT_MS as f64 / 1e3;
/// Limited because all nodes of a local cluster share one machine's cores.
const MAX_NODES: u32 = 64;

/// A chaos test of a job and its cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// Name of the scenario in reports.
    #[schemars(length(min = 1, max = 64))]
    #[garde(length(min = 1, max = 64))]
    pub name: String,
    /// Random seed. The same seed gives the same faults, times and choice of targets.
    #[serde(default)]
    #[garde(skip)]
    pub seed: u64,
    /// Start a temporary cluster on this machine. Default: use the cluster that the command
    /// selects.
    #[serde(default)]
    #[garde(dive)]
    pub cluster: Option<ClusterSize>,
    /// The job to train during the faults.
    #[serde(default)]
    #[garde(dive)]
    pub job: ScenarioJob,
    /// Faults at fixed times.
    #[serde(default)]
    #[garde(dive)]
    pub fault: Vec<FaultSpec>,
    /// Faults at random times.
    #[serde(default)]
    #[garde(dive)]
    pub random: Option<RandomFaults>,
    /// Final checks, in addition to the audit that every sample was counted exactly once.
    #[serde(default)]
    #[garde(dive)]
    pub checks: ScenarioChecks,
    /// Overrides for `--short`, for quick runs and tests.
    #[serde(default)]
    #[garde(dive)]
    pub short: Option<ShortForm>,
}

/// Size of the temporary cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields, default)]
pub struct ClusterSize {
    /// Coordinators: 1, 3 or 5.
    #[garde(range(min = 1, max = 5))]
    pub coordinators: u32,
    /// Nodes, each with an agent.
    #[garde(range(min = 1, max = MAX_NODES))]
    pub nodes: u32,
    /// Workers that each node may run.
    #[garde(range(min = 1, max = MAX_SLOTS))]
    pub slots: u32,
}

impl Default for ClusterSize {
    fn default() -> Self {
        Self {
            coordinators: 3,
            nodes: 3,
            slots: 1,
        }
    }
}

/// The job to train during the faults.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields, default)]
pub struct ScenarioJob {
    /// Path of a job spec. Default, in a temporary cluster: a small network on synthetic images.
    #[garde(inner(custom(file_path)))]
    pub spec: Option<PathBuf>,
    /// Workers to train with.
    #[garde(range(min = 1, max = MAX_DATA_SHARDS))]
    pub workers: u32,
    /// Lets the scheduler shrink the job to this many workers. Default: it is paused instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = MAX_DATA_SHARDS))]
    pub min_workers: Option<u32>,
    /// Overrides the spec's epochs. The job should outlast the faults.
    #[garde(range(min = 1, max = 1_000_000))]
    pub epochs: Option<u32>,
    /// Overrides of other keys of the spec, each as `KEY=VALUE` like `--set`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[garde(length(max = 64))]
    pub set: Vec<String>,
    /// Upload the inputs even if the nodes have them, as `convoy submit --upload` does.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[garde(skip)]
    pub upload: bool,
}

impl Default for ScenarioJob {
    fn default() -> Self {
        Self {
            spec: None,
            workers: 3,
            min_workers: None,
            epochs: None,
            set: Vec::new(),
            upload: false,
        }
    }
}

/// Faults at random, exponentially distributed intervals.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields)]
pub struct RandomFaults {
    /// Mean time between two faults, in seconds.
    #[garde(range(min = 0.1, max = DAY_S))]
    pub mean_between_s: f64,
    /// Stop injecting this many seconds after the job's first step.
    #[garde(range(min = 0.1, max = DAY_S))]
    pub for_s: f64,
    /// The faults to choose from.
    #[garde(length(min = 1, max = 64), dive)]
    pub faults: Vec<FaultSpec>,
}

/// Checks that must pass at the end of the scenario.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields, default)]
pub struct ScenarioChecks {
    /// Repeat the job without faults and compare the weights bit for bit.
    #[garde(skip)]
    pub reference: bool,
    /// Require that Convoy acts on each scheduled hang, wrong gradient, throttled worker, GPU
    /// fault, spot notice and outage of a bucket.
    #[garde(skip)]
    pub defences: bool,
    /// Expected SHA-256 of the final weights, in hexadecimal. Replaces the reference run.
    #[garde(inner(custom(rules::sha256)))]
    pub weights_sha256: Option<String>,
    /// Minimum goodput, from 0 to 1.
    #[garde(range(min = 0.0, max = 1.0))]
    pub least_goodput: Option<f64>,
    /// Maximum seconds that training may stall after a fault, including one step.
    #[garde(range(min = 0.001, max = DAY_S))]
    pub longest_recovery_s: Option<f64>,
    /// Minimum number of nodes that hold each input when the job ends.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = convoy_common::limits::MAX_INPUT_SOURCES))]
    pub least_input_copies: Option<usize>,
}

impl Default for ScenarioChecks {
    fn default() -> Self {
        Self {
            reference: true,
            defences: true,
            weights_sha256: None,
            least_goodput: None,
            longest_recovery_s: None,
            least_input_copies: None,
        }
    }
}

/// Where `--short` truncates the scenario.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields)]
pub struct ShortForm {
    /// Epochs to train. Later faults are dropped.
    #[garde(range(min = 1, max = 1_000_000))]
    pub epochs: u32,
    /// Faults more than this many seconds after the first step are dropped.
    #[garde(range(min = 0.1, max = DAY_S))]
    pub until_s: f64,
}

impl Document for Scenario {
    const KIND: &'static str = "scenario";

    fn paths_mut(&mut self) -> Vec<&mut PathBuf> {
        self.job.spec.iter_mut().collect()
    }

    fn check_rules(&self) -> Vec<Finding> {
        rules::check(self)
    }
}

impl Scenario {
    /// Parses and validates TOML. `file_name` is only for messages.
    ///
    /// # Errors
    /// All problems, with source locations.
    pub fn parse(
        source: &(impl AsRef<[u8]> + ?Sized),
        file_name: &str,
    ) -> Result<Self, ScenarioErrors> {
        document::parse(source, file_name)
    }

    /// The scheduled faults, followed by the candidates for random ones.
    pub fn faults(&self) -> impl Iterator<Item = &FaultSpec> {
        let random = self.random.iter().flat_map(|random| &random.faults);
        self.fault.iter().chain(random)
    }

    /// Whether any fault has this action.
    #[must_use]
    pub fn has_action(&self, action: Action) -> bool {
        self.faults().any(|fault| fault.action == action)
    }

    /// Whether any fault fills a disk.
    #[must_use]
    pub fn fills_disk(&self) -> bool {
        self.has_action(Action::FillDisk)
    }

    /// Whether any fault replaces a node's disk.
    #[must_use]
    pub fn replaces_disks(&self) -> bool {
        self.has_action(Action::ReplaceDisk)
    }

    /// Applies `short`, if present. Faults with `at_step` are retained, since the number of steps
    /// per epoch is unknown here.
    #[must_use]
    pub fn shortened(mut self) -> Self {
        let Some(ShortForm { epochs, until_s }) = self.short else {
            return self;
        };
        self.job.epochs = Some(epochs);
        // The hash applies only to the full-length job.
        self.checks.weights_sha256 = None;
        self.fault.retain(|fault| {
            fault.at_s.is_none_or(|at| at <= until_s) && fault.at_epoch.is_none_or(|at| at < epochs)
        });
        if let Some(random) = &mut self.random {
            random.for_s = random.for_s.min(until_s);
        }
        self
    }
}
