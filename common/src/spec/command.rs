//! The job spec's `[command]` table. A *command* is a job that runs an arbitrary program, which
//! Convoy starts and supervises without knowing about its training steps.

use std::path::PathBuf;

use garde::Validate;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::python::MAX_ARGUMENTS;
use super::training::one;
use super::{CheckpointSpec, JobSpec, TrainingSpec, is_default};
use crate::document::file_path;
use crate::job_kind::JobKind;
use crate::limits::MAX_SLOTS;

/// Appended to every error about a feature that commands don't support.
pub const PORTING_HINT: &str = "to port its script to Convoy, see docs/how-to/port-a-ddp-script.md";

/// This limit and the next are far above what real commands need.
const MAX_ROLE_BYTES: usize = 200;
const MAX_RESTARTS: u32 = 1_000_000;

/// The keys that apply only to jobs whose steps Convoy runs. A command's spec never has them, in
/// TOML or JSON.
pub(super) const TRAINING_KEYS: [&str; 19] = [
    "benchmark",
    "checkpoints.bucket",
    "checkpoints.every_epochs",
    "checkpoints.every_minutes",
    "checkpoints.every_steps",
    "checkpoints.keep_best",
    "checkpoints.keep_every",
    "checkpoints.keep_last",
    "checks",
    "data",
    "elastic",
    "fork",
    "logging",
    "model",
    "optimizer",
    "python",
    "ring",
    "schedule",
    "training",
];

/// A program and its arguments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields)]
pub struct CommandSpec {
    /// The program and its arguments, as in `["python", "evaluate.py"]`. No shell reads them.
    #[garde(length(min = 1, max = MAX_ARGUMENTS))]
    pub arguments: Vec<String>,
    /// The command runs in a copy of this folder, without files such as secrets and those that
    /// `.gitignore` excludes.
    #[serde(default = "current_folder")]
    #[garde(custom(file_path))]
    pub folder: PathBuf,
    /// The slots that each worker takes on its node.
    #[serde(default = "one")]
    #[garde(range(min = 1, max = MAX_SLOTS))]
    pub slots: u32,
    /// Start one process per slot, with torchrun's environment variables. Otherwise each worker
    /// starts one process.
    #[serde(default)]
    #[garde(skip)]
    pub torchrun: bool,
    /// With `torchrun`, the value of `ROLE_NAME`.
    #[serde(default = "default_role")]
    #[garde(length(min = 1, max = MAX_ROLE_BYTES))]
    pub role: String,
    /// How many times all processes may be restarted after one of them fails.
    #[serde(default)]
    #[garde(range(min = 0, max = MAX_RESTARTS))]
    pub max_restarts: u32,
    /// The command continues from its own checkpoint, so it may be paused and preempted.
    #[serde(default)]
    #[garde(skip)]
    pub resumable: bool,
    /// Added to `arguments` at every start but the first, as in `["--resume", "last.pt"]`.
    /// Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[garde(length(max = MAX_ARGUMENTS))]
    pub restart_arguments: Vec<String>,
    /// [Observe the optimizer steps](../how-to/run-any-command.md#watch-the-steps) of a PyTorch
    /// program, to show its speed and report stalls.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub watch: bool,
    /// Stop a run that hangs, and count that as a failure for `max_restarts`. Implies `watch`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub fail_on_hang: bool,
    /// The most seconds without progress before a run counts as hung. Implies `watch`.
    /// Default: 300.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = 86_400))]
    pub step_timeout_s: Option<u32>,
}

impl CommandSpec {
    /// A command with the defaults of all other keys.
    #[must_use]
    pub fn new(arguments: Vec<String>) -> Self {
        Self {
            arguments,
            folder: current_folder(),
            slots: one(),
            torchrun: false,
            role: default_role(),
            max_restarts: 0,
            resumable: false,
            restart_arguments: Vec::new(),
            watch: false,
            fail_on_hang: false,
            step_timeout_s: None,
        }
    }

    #[must_use]
    pub fn is_watched(&self) -> bool {
        self.watch || self.fail_on_hang || self.step_timeout_s.is_some()
    }

    /// The processes that each worker starts.
    #[must_use]
    pub fn processes(&self) -> u32 {
        if self.torchrun { self.slots } else { 1 }
    }

    /// Whether the coordinator may restart the command without a user's request.
    #[must_use]
    pub fn may_restart(&self) -> bool {
        self.resumable || self.max_restarts > 0
    }
}

impl JobSpec {
    /// Match on this before reading [`Self::training`], which is only a placeholder for a command.
    #[must_use]
    pub fn kind(&self) -> JobKind<&CommandSpec> {
        self.command.as_ref().into()
    }

    /// The slots that each worker takes on its node.
    #[must_use]
    pub fn slots_per_worker(&self) -> u32 {
        match self.kind() {
            JobKind::Training => self.training.gpus_per_worker(),
            JobKind::Command(command) => command.slots,
        }
    }

    /// Whether the job runs a user's own code, which is one of its inputs.
    #[must_use]
    pub fn has_code(&self) -> bool {
        match self.kind() {
            JobKind::Training => self.python.is_some(),
            JobKind::Command(_) => true,
        }
    }
}

fn current_folder() -> PathBuf {
    ".".into()
}

fn default_role() -> String {
    "default".to_owned()
}

/// A placeholder for `JobSpec::training` in a command's spec, which has no `[training]` table.
/// Every other spec must have that table. Nothing may be derived from these values.
pub(super) fn unused_training() -> TrainingSpec {
    let table = serde_json::json!({"epochs": 1, "global_batch": 2});
    serde_json::from_value(table).expect("the table has all required keys")
}

/// Where a command's files go, unless its spec names a folder.
pub(super) fn default_checkpoints() -> CheckpointSpec {
    let table = serde_json::json!({"folder": "checkpoints"});
    serde_json::from_value(table).expect("the table has all required keys")
}
