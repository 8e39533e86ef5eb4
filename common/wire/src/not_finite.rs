//! Protobuf conversions for the explanation of a training step that produced NaN or infinite
//! values.

use convoy_common::ids::{JobId, NodeId, StepIndex};
use convoy_common::not_finite::{FailingSample, NotFiniteStep};
use convoy_proto::v1;

/// Converts to protobuf. If `job` is given, the message also includes the full text shown to users.
#[must_use]
pub fn not_finite_step(step: &NotFiniteStep, job: Option<&JobId>) -> v1::NotFiniteStep {
    let sample = |sample: &FailingSample| v1::FailingSample {
        index: sample.index,
        file: sample.file.clone(),
    };
    v1::NotFiniteStep {
        step: step.step.0,
        cause: step.cause.clone(),
        samples: step.samples.iter().map(sample).collect(),
        layer: step.layer.clone(),
        source: step.source.clone(),
        summary: step.summary.clone(),
        hint: step.hint.clone(),
        node_id: step.node.iter().map(ToString::to_string).collect(),
        text: job.map_or_else(String::new, |job| step.diagnostic(job).to_string()),
    }
}

/// Converts from protobuf, truncating each field to its size limit.
#[must_use]
pub fn parse_not_finite_step(wire: v1::NotFiniteStep) -> NotFiniteStep {
    let sample = |v1::FailingSample { index, file }| FailingSample { index, file };
    let step = NotFiniteStep {
        step: StepIndex(wire.step),
        cause: wire.cause,
        samples: wire.samples.into_iter().map(sample).collect(),
        layer: wire.layer,
        source: wire.source,
        summary: wire.summary,
        hint: wire.hint,
        node: NodeId::try_from(wire.node_id).ok(),
    };
    step.truncated()
}
