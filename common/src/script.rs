//! The result of checking a job's Python script, which `convoy new` and `convoy validate` show.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Describes a script that passed the check.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ScriptReport {
    pub train_samples: u64,
    /// 0 if the script has no validation set.
    pub validation_samples: u64,
    /// Total number of elements in the tensors that are trained.
    pub trained_values: u64,
    /// The script's parameters, with their defaults. Null if a default is missing or TOML can't
    /// express it.
    pub parameters: BTreeMap<String, serde_json::Value>,
    /// Names of the metrics that evaluations report.
    pub metrics: Vec<String>,
    /// Versions of Python, torch and the imported packages.
    pub environment: String,
    pub notes: Vec<String>,
    pub warnings: Vec<String>,
}
