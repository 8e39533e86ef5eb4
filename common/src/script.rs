//! What workers report about a job's Python script.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

/// A job's state holds its [`ScriptFingerprint`], so workers join further files into patterns.
pub const MAX_FINGERPRINT_FILES: usize = 128;
/// Workers leave out further packages, which their canary still covers.
pub const MAX_FINGERPRINT_VERSIONS: usize = 128;
/// Of files, packages and versions. Workers send the end of a longer one.
pub const MAX_FINGERPRINT_NAME_BYTES: usize = 200;

/// The job annotation that names the changed code with which a job has continued.
pub const CHANGED_CODE_ANNOTATION: &str = "changed-code";
/// Part of the reason for each worker that is rejected for its code.
pub const CHANGED_CODE: &str = "has changed code";

/// Tells whether two workers of a script differ in their code or in their hardware. It is no part
/// of their canary. The names are stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScriptFingerprint {
    /// The pinned files, and the modules that are neither pinned nor installed.
    pub files: BTreeMap<String, FileFingerprint>,
    /// A digest of a fixed computation, and of the model of GPU.
    pub kernels: u64,
    /// A digest of the CPU's name.
    pub cpu_model: u64,
    /// Of Python and of the imported packages, by name.
    pub versions: BTreeMap<String, String>,
    /// A digest of the initial state and the first shard. The canary also covers `versions`.
    pub results: u64,
    /// For a script with ranks: how many data shards fit into the worker's memory, unless all do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_shards: Option<NonZeroU32>,
}

/// One file of a script, or all that match a pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileFingerprint {
    pub digest: u64,
    /// Whether the script used it while it loaded.
    pub is_used: bool,
}

/// Describes a script that passed the check of `convoy new` or `convoy validate`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ScriptReport {
    pub train_samples: u64,
    /// 0 if the script has no validation set.
    pub validation_samples: u64,
    /// Total number of elements in the tensors that are trained.
    pub trained_values: u64,
    /// The size of all parameters and buffers, trained or not.
    #[serde(default)]
    pub weight_bytes: u64,
    /// The batch size in the script's own code, if it has one.
    pub stated_batch: Option<u32>,
    /// The activations that a forward pass keeps for each sample, if they could be measured.
    pub bytes_per_sample: Option<u64>,
    /// The script's parameters, with their defaults. Null if a default is missing or TOML can't
    /// express it.
    pub parameters: BTreeMap<String, serde_json::Value>,
    /// Names of the metrics that evaluations report.
    pub metrics: Vec<String>,
    /// Versions of Python, torch and the imported packages.
    pub environment: String,
    /// The values that the script needs for the keys that the check was asked to choose. If there
    /// are any, the check has ended early, and the other fields are empty.
    #[serde(default)]
    pub needed_keys: BTreeMap<String, String>,
    pub notes: Vec<String>,
    pub warnings: Vec<String>,
}
