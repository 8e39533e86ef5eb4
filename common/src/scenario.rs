//! Scenario files: what `convoy chaos` does to a cluster and its job, and what must hold in the end.
//!
//! **Invariant:** these structs are the only description of a scenario; [`crate::document`] checks a file against them.

mod fault;
mod rules;
#[cfg(test)]
mod tests;

use std::path::PathBuf;

use garde::Validate;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::document::{self, Document, Finding, file_path};
use crate::limits::{MAX_DATA_SHARDS, MAX_FAULT_MS, MAX_SLOTS};

pub use crate::document::DocumentErrors as ScenarioErrors;
pub use fault::{Action, FaultSpec, Links, Target};

/// Nobody watches a scenario for longer than a day.
const DAY_S: f64 = 86_400.0;
/// Agents and coordinators refuse longer faults.
const MAX_FAULT_S: f64 = MAX_FAULT_MS as f64 / 1e3;
/// Nodes of a cluster on one machine, which share its cores.
const MAX_NODES: u32 = 64;

/// What happens to a job and its cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// What it is called in reports.
    #[schemars(length(min = 1, max = 64))]
    #[garde(length(min = 1, max = 64))]
    pub name: String,
    /// Decides what chance decides: the same seed draws the same faults at the same times, and whom they hit where several could be.
    #[serde(default)]
    #[garde(skip)]
    pub seed: u64,
    /// A cluster that is started on this machine for the scenario, and ended with it. Without it, the one that the command is told of.
    #[serde(default)]
    #[garde(dive)]
    pub cluster: Option<ClusterSize>,
    /// What trains meanwhile.
    #[serde(default)]
    #[garde(dive)]
    pub job: ScenarioJob,
    /// Faults at fixed times.
    #[serde(default)]
    #[garde(dive)]
    pub fault: Vec<FaultSpec>,
    /// Faults by chance.
    #[serde(default)]
    #[garde(dive)]
    pub random: Option<RandomFaults>,
    /// What must hold in the end, besides that every sample counted exactly once.
    #[serde(default)]
    #[garde(dive)]
    pub checks: ScenarioChecks,
    /// What `--short` changes, for a quick look and for tests.
    #[serde(default)]
    #[garde(dive)]
    pub short: Option<ShortForm>,
}

/// How large the cluster is that is started for the scenario.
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

/// What trains while things go wrong.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields, default)]
pub struct ScenarioJob {
    /// A job spec. Default: a small network on made-up images, in a cluster that is started for the scenario.
    #[garde(inner(custom(file_path)))]
    pub spec: Option<PathBuf>,
    /// Workers to train with.
    #[garde(range(min = 1, max = MAX_DATA_SHARDS))]
    pub workers: u32,
    /// Lets the scheduler shrink the job to so many workers. Default: it is paused instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = MAX_DATA_SHARDS))]
    pub min_workers: Option<u32>,
    /// Epochs, instead of those of the spec: the job should outlast the faults.
    #[garde(range(min = 1, max = 1_000_000))]
    pub epochs: Option<u32>,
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
            upload: false,
        }
    }
}

/// Faults that come by chance, with times between them that are distributed exponentially.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields)]
pub struct RandomFaults {
    /// Mean time between two faults, in seconds.
    #[garde(range(min = 0.1, max = DAY_S))]
    pub mean_between_s: f64,
    /// Seconds after the job's first step at which they end.
    #[garde(range(min = 0.1, max = DAY_S))]
    pub for_s: f64,
    /// One of these each time.
    #[garde(length(min = 1, max = 64), dive)]
    pub faults: Vec<FaultSpec>,
}

/// What must hold in the end.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields, default)]
pub struct ScenarioChecks {
    /// Train the same once more without faults, and compare the weights bit by bit.
    #[garde(skip)]
    pub reference: bool,
    /// SHA-256 that the final weights must have, in hexadecimal, where it is known from a run without faults: it takes that run's place.
    #[garde(inner(custom(rules::sha256)))]
    pub weights_sha256: Option<String>,
    /// Least goodput, as a share from 0 to 1.
    #[garde(range(min = 0.0, max = 1.0))]
    pub least_goodput: Option<f64>,
    /// Most seconds for which training may stand still after a fault, a step included.
    #[garde(range(min = 0.001, max = DAY_S))]
    pub longest_recovery_s: Option<f64>,
    /// Least number of nodes that hold each input of the job when it ends.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = crate::limits::MAX_INPUT_SOURCES))]
    pub least_input_copies: Option<usize>,
}

impl Default for ScenarioChecks {
    fn default() -> Self {
        Self {
            reference: true,
            weights_sha256: None,
            least_goodput: None,
            longest_recovery_s: None,
            least_input_copies: None,
        }
    }
}

/// The beginning of the same scenario.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields)]
pub struct ShortForm {
    /// Epochs of the job; faults that come after them are left out.
    #[garde(range(min = 1, max = 1_000_000))]
    pub epochs: u32,
    /// So are those that come later than so many seconds after the first step.
    #[garde(range(min = 0.1, max = DAY_S))]
    pub until_s: f64,
}

impl Document for Scenario {
    const KIND: &'static str = "scenario";

    fn paths_mut(&mut self) -> Vec<&mut PathBuf> {
        self.job.spec.iter_mut().collect()
    }

    fn rules(&self) -> Vec<Finding> {
        rules::check(self)
    }
}

impl Scenario {
    /// Reads a scenario from TOML and checks all of it. `file_name` is only for messages.
    ///
    /// # Errors
    /// Everything that is wrong, each with its place.
    pub fn parse(
        source: &(impl AsRef<[u8]> + ?Sized),
        file_name: &str,
    ) -> Result<Self, ScenarioErrors> {
        document::parse(source, file_name)
    }

    /// Those that come for certain, and those that chance may have.
    pub fn faults(&self) -> impl Iterator<Item = &FaultSpec> {
        let random = self.random.iter().flat_map(|random| &random.faults);
        self.fault.iter().chain(random)
    }

    /// Whether a disk is to be full at some time.
    #[must_use]
    pub fn fills_disk(&self) -> bool {
        self.faults().any(|fault| fault.action == Action::FillDisk)
    }

    /// Whether a node gets an empty disk at some time.
    #[must_use]
    pub fn replaces_disks(&self) -> bool {
        self.faults()
            .any(|fault| fault.action == Action::ReplaceDisk)
    }

    /// The short form; the whole scenario where it has none. Faults at a step stay in it, since only the job knows how many steps an
    /// epoch has.
    #[must_use]
    pub fn shortened(mut self) -> Self {
        let Some(ShortForm { epochs, until_s }) = self.short else {
            return self;
        };
        self.job.epochs = Some(epochs);
        // Those are the weights of the whole job.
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
