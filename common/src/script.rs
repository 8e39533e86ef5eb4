//! What workers report about a job's Python script: a fingerprint of its code and environment, and
//! the result of checking it.
//!
//! Workers may train together only if they have the same *canary*, a digest of a trial computation.
//! The fingerprint explains why two canaries differ.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

use crate::diagnostic::Diagnostic;

/// The limit on files in a [`ScriptFingerprint`], which is stored in the job's state. Workers
/// combine further files into patterns.
pub const MAX_FINGERPRINT_FILES: usize = 128;
/// The limit on package versions. Workers omit further packages, but their canary still covers
/// them.
pub const MAX_FINGERPRINT_VERSIONS: usize = 128;
/// The length limit for file names, package names and versions. Workers send only the end of a
/// longer one.
pub const MAX_FINGERPRINT_NAME_BYTES: usize = 200;

/// The job annotation that identifies the new code, if a job has continued with changed code.
pub const CHANGED_CODE_ANNOTATION: &str = "changed-code";

/// Shows whether two workers of a script differ in their code or in their hardware. It is not part
/// of their canary. The field names are stored, so they must not change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScriptFingerprint {
    /// The files that were submitted with the job, and the imported modules that are neither among
    /// them nor from an installed package.
    pub files: BTreeMap<String, FileFingerprint>,
    /// A digest of the result of a fixed computation, and of the GPU model.
    pub kernels: u64,
    /// A digest of the CPU's name.
    pub cpu_model: u64,
    /// The versions of Python and of the imported packages, by name.
    pub versions: BTreeMap<String, String>,
    /// A digest of the initial state and of the result on the first data shard. Unlike the canary,
    /// it does not cover `versions`.
    pub results: u64,
    /// For a `torch.distributed` script, which has one replica per data shard: how many data shards
    /// fit into the worker's memory. `None` if all do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_shards: Option<NonZeroU32>,
}

/// One file of a script, or all that match a pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileFingerprint {
    pub digest: u64,
    /// Whether the script used the file while it was loading.
    pub is_used: bool,
}

impl FileFingerprint {
    /// Whether this is a build of a compiled module from outside the job's code. Two builds often
    /// give the same results, so a worker lists each under a name of its own, without a digest.
    #[must_use]
    pub fn is_build(self) -> bool {
        self.digest == 0 && !self.is_used
    }
}

/// What the check of `convoy new` or `convoy validate` found out about a script.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ScriptReport {
    pub train_samples: u64,
    /// 0 if the script has no validation set.
    pub validation_samples: u64,
    /// Whether a Trainer validates on data without a length, so that the number above is too low.
    #[serde(default)]
    pub has_uncounted_validation: bool,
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
    /// Values that the script requires for spec keys that the caller left to the check. If there
    /// are any, the check has ended early, and the other fields are empty.
    #[serde(default)]
    pub needed_keys: BTreeMap<String, String>,
    /// The value of `python.accept` with which the script would not be refused.
    #[serde(default)]
    pub names_to_accept: Vec<String>,
    pub notes: Vec<String>,
    pub warnings: Vec<Diagnostic>,
    /// The error that a job of this spec would get, for features that `python.accept` lacks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<Diagnostic>,
    /// Why the script did not pass. The other fields are then empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<Diagnostic>,
}
