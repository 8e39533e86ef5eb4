//! The messages between the CLI and a worker in `replay` mode, which recomputes steps of a job for
//! debugging. Each message is one line of JSON.
//!
//! The worker first sends [`Reply::Loaded`]. It then answers each [`Request`] on its standard
//! input, and exits at the end of that input or after [`Reply::Failed`]. A worker that hangs also
//! sends that reply, but must be killed.

use std::path::PathBuf;

use convoy_common::script::ScriptFingerprint;
use serde::{Deserialize, Serialize};

use crate::diagnosis::Diagnosis;
use crate::inspection::{InspectedSample, LayerSizes, SampleDescription};

/// Name prefix of each [`PartDigest`] that describes an evaluation metric.
pub const METRIC_PREFIX: &str = "the metric ";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Loads the state after `step` steps from a safetensors file with all tensors of a checkpoint.
    /// Before this request, the worker has the job's initial state.
    Restore { state: PathBuf, step: u64 },
    /// Trains until `until` steps are complete. Sends [`Reply::Stepped`] after each.
    Train { until: u64 },
    /// Computes the next step without applying it.
    Inspect { with_pictures: bool },
    /// Compares the state with a file like that of [`Request::Restore`].
    Compare { state: PathBuf },
    /// Runs the evaluation if one is due, and then digests each part of a script's state.
    Digest,
    /// Runs a script's next step in a debugger, which stops in `shard` and reads its commands from
    /// the file `terminal`. The state is undefined afterwards.
    Debug { shard: u32, terminal: PathBuf },
    /// Profiles the script until [`Request::FinishProfile`].
    StartProfile,
    /// Writes the profile to the file `trace`.
    FinishProfile { trace: PathBuf },
    /// Describes these samples of the training split, without augmentation where possible.
    Describe {
        samples: Vec<u64>,
        with_pictures: bool,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Reply {
    Loaded(LoadedJob),
    /// `loss` is the mean over the step's samples; `None` if it is not finite.
    Stepped {
        step: u64,
        loss: Option<f64>,
        is_skipped: bool,
    },
    /// Ends the answer to a request that has no result.
    Done,
    Inspected(Box<StepInspection>),
    Compared(StateComparison),
    /// The digests of the weights come first, and those of a new evaluation's metrics last.
    Digested(Vec<PartDigest>),
    Profiled(Vec<OperatorCost>),
    Described(Vec<SampleDescription>),
    Failed(String),
}

/// What the worker has loaded, to be compared with what the job had.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LoadedJob {
    pub train_samples: u64,
    pub test_samples: u64,
    pub index_hash: [u8; 32],
    pub steps_per_epoch: u64,
    /// The libraries, hardware and settings, for users.
    pub numerics: String,
    /// A hash that is equal on workers that compute bit-identical results.
    pub canary: [u8; 16],
    /// The class names in label order; empty if the dataset has none.
    pub class_names: Vec<String>,
    /// `None` if the job runs a graph on libtorch and not a Python script.
    pub script: Option<ScriptFingerprint>,
}

/// The total cost of all calls of one operator, excluding the operators that it calls.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OperatorCost {
    pub name: String,
    pub calls: u64,
    pub cpu_us: f64,
    pub gpu_us: f64,
}

/// The hash of one tensor, or of another part of the state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartDigest {
    pub name: String,
    pub digest: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StepInspection {
    /// In the order of the batch.
    pub samples: Vec<InspectedSample>,
    /// In the order of the forward pass.
    pub layers: Vec<LayerSizes>,
    /// Present if the step is not finite.
    pub diagnosis: Option<Diagnosis>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StateComparison {
    /// The hash of the worker's weights, computed as for a checkpoint manifest.
    pub weights_sha256: [u8; 32],
    /// The weight and optimizer tensors that differ between the file and the worker.
    pub different_tensors: Vec<String>,
    /// The norm of the difference of the weights, relative to that of the file's weights.
    pub distance: Option<f64>,
}
