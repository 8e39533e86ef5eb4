//! A job spec as the state keeps it: the text that was submitted, and the few facts that are decided by.
//!
//! **Invariant:** the text is never parsed here. Replicas of an older build carry keys that they don't know from one to
//! the other, and all of them decide by the same facts.

use std::sync::Arc;

use convoy_common::inputs::Pins;
use convoy_common::spec::{JobSpec, SpecErrors, WorkerBounds};
use serde::{Deserialize, Serialize};

use crate::retention::Retention;

/// A checked job spec: its text and what is decided by.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredSpec {
    #[serde(with = "shared_text")]
    json: Arc<str>,
    name: String,
    bounds: WorkerBounds,
    epochs: u32,
    /// None from a coordinator that took no checkpoint away yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    retention: Option<Retention>,
    /// None from a coordinator that did not look for workers that stand still.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    step_timeout_s: Option<u32>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    same_hardware: bool,
    #[serde(default, skip_serializing_if = "Pins::is_empty")]
    uploads: Pins,
    /// Present for a fork.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    inherited_epochs: Option<u32>,
    /// Present if it is more than one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    slots_per_worker: Option<u32>,
}

impl StoredSpec {
    /// What the state keeps of a checked spec.
    ///
    /// # Errors
    /// If a path in it is no UTF-8.
    pub fn new(spec: &JobSpec) -> Result<Self, SpecErrors> {
        let mut retention = Retention::from(&spec.checkpoints);
        // Who ends when epochs get no better wants the state from before.
        retention.best = retention.best.or(spec.training.patience.map(|_| 1));
        Ok(Self {
            json: spec.to_json()?.into(),
            name: spec.name.clone(),
            bounds: spec.worker_bounds(),
            epochs: spec.training.epochs,
            retention: Some(retention),
            step_timeout_s: Some(spec.elastic.step_timeout_s),
            same_hardware: spec.elastic.same_hardware,
            uploads: spec.inputs.clone(),
            inherited_epochs: spec.fork.as_ref().map(|fork| fork.proven_epochs),
            slots_per_worker: spec.training.gpus_per_worker.filter(|gpus| *gpus > 1),
        })
    }

    /// The whole spec as one line of JSON.
    #[must_use]
    pub fn json(&self) -> &Arc<str> {
        &self.json
    }

    /// The job's name; its id is made from it.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// How many workers it allows, and how many data shards there are.
    #[must_use]
    pub fn bounds(&self) -> WorkerBounds {
        self.bounds
    }

    /// Which checkpoints are kept; without a rule, all.
    #[must_use]
    pub fn retention(&self) -> Option<Retention> {
        self.retention
    }

    /// How long a worker may stand still while others wait for it; none leaves it to them.
    #[must_use]
    pub fn step_timeout_ms(&self) -> Option<u64> {
        self.step_timeout_s
            .map(|seconds| u64::from(seconds) * 1_000)
    }

    /// Whether the job must not move to hardware that computes other bits.
    #[must_use]
    pub fn needs_same_hardware(&self) -> bool {
        self.same_hardware
    }

    /// The inputs that its submitter put into the stores of nodes.
    #[must_use]
    pub fn uploads(&self) -> &Pins {
        &self.uploads
    }

    /// Of a fork, the epochs that its parent has proven.
    #[must_use]
    pub fn inherited_epochs(&self) -> Option<u32> {
        self.inherited_epochs
    }

    /// The slots of one node that each worker takes. It is known by one of them, and which the
    /// others are is the agent's affair.
    #[must_use]
    pub fn slots_per_worker(&self) -> u32 {
        self.slots_per_worker.unwrap_or(1).max(1)
    }

    /// Passes over the training split.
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
