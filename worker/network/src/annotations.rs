//! Adds debugging information to an exported model. It does not affect the results.

use std::collections::BTreeMap;

use crate::description::{Computation, NetworkDescription, Value};

/// The metadata with the line of the user's code for each call, by graph. It stands beside the
/// description, so that checkpoints and models don't carry the code. The number is its version.
pub(crate) const SOURCE_LINES_KEY: &str = "convoy_source_lines_1";

/// `source_lines` is the value of [`SOURCE_LINES_KEY`], which is ignored unless it fits.
pub(crate) fn annotate(network: &mut NetworkDescription, source_lines: Option<&str>) {
    let lines = source_lines.and_then(|json| serde_json::from_str(json).ok());
    let mut lines: BTreeMap<String, Vec<Option<String>>> = lines.unwrap_or_default();
    let mut add_lines = |key: &str, graph: &mut Computation| {
        let fitting = lines
            .remove(key)
            .filter(|own| own.len() <= graph.calls.len());
        graph.source_lines = fitting.unwrap_or_default();
    };
    add_lines("training", &mut network.training);
    add_lines("evaluation", &mut network.evaluation);
    if let Some(loss) = &mut network.loss {
        add_lines("loss", loss);
        loss.sample_losses = summed_value(loss);
    }
}

/// What the graph adds up in its last call. Only a run tells whether that has a value per sample.
fn summed_value(loss: &Computation) -> Option<usize> {
    let last = loss
        .calls
        .get(loss.output.checked_sub(loss.inputs.len())?)?;
    match (last.operator.as_str(), last.values.first()) {
        ("aten::sum", Some(Value::Ref(summed))) => Some(*summed),
        _ => None,
    }
}
