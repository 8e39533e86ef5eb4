//! Status API types that explain why a training step produced NaN or infinite values.

use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Why a step produced NaN or infinite values, and so was skipped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NotFiniteStep {
    /// The step, from 1, as `convoy replay --step` takes it.
    pub step: u64,
    /// `bad_sample`, `diverged`, `operation` or `not_reproduced`. More may be added.
    pub cause: String,
    /// Samples that fail even when computed alone. For causes other than `bad_sample`, at most one
    /// is listed, as an example.
    pub samples: Vec<FailingSample>,
    /// The first layer whose output or gradient is not finite; null if unknown.
    pub layer: Option<String>,
    /// The line of the user's code; null if unknown.
    pub source: Option<String>,
    /// One sentence with cause, samples, layer and line.
    pub summary: String,
    /// How to fix the problem.
    pub hint: String,
    /// The node of the worker that reported it.
    pub node: String,
    /// All of this as one message.
    pub text: String,
}

/// A training sample that produces NaN or infinite values when it is computed alone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FailingSample {
    /// Its index in the training split.
    pub index: u64,
    /// Its file; null if it has none of its own.
    pub file: Option<String>,
}

impl From<v1::NotFiniteStep> for NotFiniteStep {
    fn from(wire: v1::NotFiniteStep) -> Self {
        let sample = |v1::FailingSample { index, file }| FailingSample { index, file };
        Self {
            step: wire.step,
            cause: wire.cause,
            samples: wire.samples.into_iter().map(sample).collect(),
            layer: wire.layer,
            source: wire.source,
            summary: wire.summary,
            hint: wire.hint,
            node: wire.node_id,
            text: wire.text,
        }
    }
}
