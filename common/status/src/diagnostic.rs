//! Status API types for what a job does, or why it waits or has failed.

use convoy_common::diagnostic as common;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What happened, why, where, and what to do about it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Diagnostic {
    pub severity: Severity,
    /// The stable name of its kind, such as `missing-module`. More may be added.
    pub code: String,
    /// What happened. The wording may change between versions.
    pub headline: String,
    /// Why it happened. Each cause explains the one before it.
    pub causes: Vec<String>,
    /// What you can do, with the likeliest fix first.
    pub hints: Vec<String>,
    pub place: Option<Place>,
}

/// How serious a diagnostic is. `bug` is an error that is Convoy's own fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    Note,
    Warning,
    Error,
    Bug,
}

/// Where the subject of a diagnostic is. What is unknown is null.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Place {
    pub file: Option<String>,
    /// From 1.
    pub line: Option<u32>,
    /// From 1.
    pub column: Option<u32>,
    /// The dotted path of a key in the file.
    pub key: Option<String>,
    /// The step that failed, from 1, as `convoy replay --step` takes it.
    pub step: Option<u64>,
    /// The data shard of that step.
    pub shard: Option<u32>,
    /// Sentences on what was being done.
    pub context: Vec<String>,
    /// A Python traceback, or the last lines of a process's output.
    pub trace: Option<String>,
    /// The path of the worker's log on its node.
    pub log: Option<String>,
}

impl From<common::Diagnostic> for Diagnostic {
    fn from(diagnostic: common::Diagnostic) -> Self {
        let severity = match diagnostic.severity {
            common::Severity::Note => Severity::Note,
            common::Severity::Warning => Severity::Warning,
            common::Severity::Error => Severity::Error,
            common::Severity::Bug => Severity::Bug,
        };
        Self {
            severity,
            code: diagnostic.code.to_string(),
            headline: diagnostic.headline,
            causes: diagnostic.causes,
            hints: diagnostic.hints,
            place: diagnostic.place.map(|place| Place::from(*place)),
        }
    }
}

impl From<common::Place> for Place {
    fn from(place: common::Place) -> Self {
        let shard = place.step.and_then(|failed| failed.shard);
        Self {
            file: place.file,
            line: place.line,
            column: place.column,
            key: place.key,
            step: place.step.map(|failed| failed.step.0),
            shard: shard.map(|shard| shard.0),
            context: place.context,
            trace: place.trace,
            log: place.log,
        }
    }
}
