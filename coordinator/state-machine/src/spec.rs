//! A job spec as stored in the replicated state: the submitted JSON, and the few values that
//! decisions depend on.
//!
//! **Invariant:** the JSON is never parsed here. So older replicas preserve keys that they don't
//! know, and all replicas decide by the same values.

use std::sync::Arc;

use convoy_common::inputs::Pins;
use convoy_common::job_kind::JobKind;
use convoy_common::spec::{JobSpec, SpecErrors, WorkerBounds};
use serde::{Deserialize, Serialize};

use crate::codec::is_default;
use crate::job::JobRecord;
use crate::retention::Retention;

/// The stored `epochs` of a command. It has no epochs, but the stored form requires the field.
const COMMAND_EPOCHS: u32 = 1;

/// The stored `edition` of every new script.
const SCRIPT_EDITION: u32 = 2;

/// A validated job spec.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StoredSpec {
    #[serde(with = "shared_text")]
    json: Arc<str>,
    name: String,
    bounds: WorkerBounds,
    epochs: u32,
    /// `None` if stored by a coordinator that predates checkpoint retention.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    retention: Option<Retention>,
    /// `None` if stored by a coordinator that predates stall detection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    step_timeout_s: Option<u32>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    same_hardware: bool,
    #[serde(default, skip_serializing_if = "Pins::is_empty")]
    uploads: Pins,
    /// Present for a fork, a job that begins with the state of another job's checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    inherited_epochs: Option<u32>,
    /// Present only if a worker takes more than one slot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    slots_per_worker: Option<u32>,
    #[serde(default, skip_serializing_if = "is_default")]
    spares: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    has_bucket: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    command: Option<RestartPolicy>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    edition: Option<u32>,
    #[serde(default, skip_serializing_if = "is_default")]
    runs_trainer_loop: bool,
    /// Whether it is a fork with other batches than one of its ancestors.
    #[serde(default, skip_serializing_if = "is_default")]
    has_batch_changes: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    learns_timeouts: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    fails_on_hang: bool,
    /// The history of an earlier job that this job continues from a bucket. It is set only in the
    /// submission; the new job then takes the history over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub continues: Option<Box<JobRecord>>,
}

/// When a job that runs an arbitrary command may be started again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestartPolicy {
    pub max_restarts: u32,
    /// Whether it may be paused and preempted.
    pub is_resumable: bool,
    /// Whether its spec names a folder for its files by an absolute path, which nodes should share.
    pub names_shared_folder: bool,
}

impl StoredSpec {
    /// # Errors
    /// If a path in the spec is not valid UTF-8.
    pub fn new(spec: &JobSpec) -> Result<Self, SpecErrors> {
        let mut retention = Retention::from(&spec.checkpoints);
        let (epochs, command) = match spec.kind() {
            JobKind::Training => {
                // With early stopping, retain the best checkpoint by default.
                retention.best = retention.best.or(spec.training.patience.map(|_| 1));
                (spec.training.epochs, None)
            }
            JobKind::Command(command) => {
                let policy = RestartPolicy {
                    max_restarts: command.max_restarts,
                    is_resumable: command.resumable,
                    names_shared_folder: spec.checkpoints.folder.is_absolute(),
                };
                (COMMAND_EPOCHS, Some(policy))
            }
        };
        let fork = spec.fork.as_ref();
        let watched = spec.command.as_ref().filter(|command| command.is_watched());
        let watch_timeout_s = watched.and_then(|command| command.step_timeout_s);
        Ok(Self {
            json: spec.to_json()?.into(),
            name: spec.name.clone(),
            bounds: spec.worker_bounds(),
            epochs,
            retention: Some(retention),
            step_timeout_s: Some(watch_timeout_s.unwrap_or(spec.elastic.step_timeout_s)),
            same_hardware: spec.elastic.same_hardware,
            uploads: spec.inputs.clone(),
            inherited_epochs: fork.map(|fork| fork.proven_epochs),
            slots_per_worker: Some(spec.slots_per_worker()).filter(|slots| *slots > 1),
            spares: spec.elastic.spares,
            has_bucket: spec.checkpoints.bucket.is_some(),
            command,
            edition: spec.python.is_some().then_some(SCRIPT_EDITION),
            runs_trainer_loop: spec.runs_trainer_loop(),
            has_batch_changes: fork.is_some_and(|fork| !fork.batch_changes.is_empty()),
            learns_timeouts: spec.elastic.learn_timeouts || watched.is_some(),
            fails_on_hang: watched.is_some_and(|command| command.fail_on_hang),
            continues: None,
        })
    }

    /// The whole spec as one line of JSON.
    #[must_use]
    pub fn json(&self) -> &Arc<str> {
        &self.json
    }

    /// The job's name, which is the prefix of its id.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The allowed number of workers, and the number of data shards.
    #[must_use]
    pub fn bounds(&self) -> WorkerBounds {
        self.bounds
    }

    /// `None` retains all checkpoints.
    #[must_use]
    pub fn retention(&self) -> Option<Retention> {
        self.retention
    }

    /// How long a worker may stall while others wait for it. With `None`, only the workers detect
    /// stalls.
    #[must_use]
    pub fn step_timeout_ms(&self) -> Option<u64> {
        self.step_timeout_s
            .map(|seconds| u64::from(seconds) * 1_000)
    }

    /// Whether it has `elastic.learn_timeouts`, or is a watched command.
    #[must_use]
    pub fn learns_timeouts(&self) -> bool {
        self.learns_timeouts
    }

    /// Whether it is a command whose optimizer steps are observed.
    #[must_use]
    pub fn is_watched(&self) -> bool {
        self.command.is_some() && self.learns_timeouts
    }

    /// Whether it is a watched command whose run fails if it hangs.
    #[must_use]
    pub fn fails_on_hang(&self) -> bool {
        self.fails_on_hang
    }

    /// Whether the job must not move to hardware whose results are not bit-identical.
    #[must_use]
    pub fn needs_same_hardware(&self) -> bool {
        self.same_hardware
    }

    /// The inputs that the submitter uploaded to nodes.
    #[must_use]
    pub fn uploads(&self) -> &Pins {
        &self.uploads
    }

    /// For a fork, the number of epochs that its parent has verifiably completed.
    #[must_use]
    pub fn inherited_epochs(&self) -> Option<u32> {
        self.inherited_epochs
    }

    /// The number of slots that each worker takes on its node. The state records one of them; the
    /// agent picks the others.
    #[must_use]
    pub fn slots_per_worker(&self) -> u32 {
        self.slots_per_worker.unwrap_or(1).max(1)
    }

    /// How many spare workers the job asks for.
    #[must_use]
    pub fn spares(&self) -> u32 {
        self.spares
    }

    /// Whether checkpoints are uploaded to a bucket.
    #[must_use]
    pub fn has_bucket(&self) -> bool {
        self.has_bucket
    }

    /// Set for a script, unless it was stored with edition 1. Its journal then replays with the
    /// last of equal epochs as the best.
    #[must_use]
    pub fn edition(&self) -> Option<u32> {
        self.edition
    }

    /// Whether the script's own Trainer runs the steps. An epoch may then end without a validation,
    /// and epochs may differ in their number of samples.
    #[must_use]
    pub fn runs_trainer_loop(&self) -> bool {
        self.runs_trainer_loop
    }

    #[must_use]
    pub fn has_batch_changes(&self) -> bool {
        self.has_batch_changes
    }

    #[must_use]
    pub fn kind(&self) -> JobKind<RestartPolicy> {
        self.command.into()
    }

    /// Passes over the training split. Meaningless for a command.
    #[must_use]
    pub fn epochs(&self) -> u32 {
        self.epochs
    }
}

mod shared_text {
    use std::sync::Arc;

    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(
        text: &Arc<str>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(text)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Arc<str>, D::Error> {
        String::deserialize(deserializer).map(Arc::from)
    }
}
