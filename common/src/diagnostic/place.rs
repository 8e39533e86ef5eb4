//! Where the subject of a diagnostic is: in a file, in a job, or both.

use serde::{Deserialize, Serialize};

use crate::ids::{ShardIndex, StepIndex};

/// Every part is optional.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Place {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
    /// From 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub line: Option<u32>,
    /// In characters, from 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub column: Option<u32>,
    /// The dotted path of a key, such as `training.global_batch`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub excerpt: Option<Excerpt>,
    /// For programs. People read the line that [`super::Diagnostic::in_step`] adds to `context`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub step: Option<FailedStep>,
    /// Whole sentences on what was being done, such as "While reading sample 7."
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub context: Vec<String>,
    /// A Python traceback, or the last lines of a process's output.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trace: Option<String>,
    /// The path of the worker's log on its node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log: Option<String>,
}

/// A line of a file, of which a part is underlined.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Excerpt {
    /// The line, cropped around the underline and without control characters.
    pub text: String,
    /// The characters of `text` before the underline.
    pub offset: u16,
    /// The characters to underline, at least 1.
    pub width: u16,
}

/// A training step in which an error happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedStep {
    /// The step's number, counted from 1.
    pub step: StepIndex,
    /// The data shard (part of the batch) that failed. `None` if the optimizer update failed.
    pub shard: Option<ShardIndex>,
}

impl FailedStep {
    pub(super) fn describe(self, samples: Option<&str>) -> String {
        let mut line = format!("In step {}", self.step);
        if let Some(shard) = self.shard {
            line += &format!(", data shard {shard}");
        }
        if let Some(samples) = samples {
            line += &format!(", with {samples}");
        }
        line + "."
    }
}
