//! Adds debugging information to the graphs of an exported model: the source line of each call, and
//! which value holds the per-sample losses. Neither affects the training results.

use std::collections::BTreeMap;

use crate::description::{Computation, NetworkDescription, Value};

/// The metadata key under which a network file stores, for each graph, the line of user code behind
/// each call. The lines are kept outside the network's description, so that checkpoints and trained
/// models don't contain the user's code. The suffix is the format version.
pub(crate) const SOURCE_LINES_KEY: &str = "convoy_source_lines_1";

/// `source_lines` is the value of [`SOURCE_LINES_KEY`]. It is ignored if it is malformed, and a
/// graph's list is ignored if it has more lines than the graph has calls.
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

/// If the loss graph ends with a sum, returns the index of the value being summed. Only running the
/// graph shows whether that value has one element per sample.
fn summed_value(loss: &Computation) -> Option<usize> {
    let last = loss
        .calls
        .get(loss.output.checked_sub(loss.inputs.len())?)?;
    match (last.operator.as_str(), last.values.first()) {
        ("aten::sum", Some(Value::Ref(summed))) => Some(*summed),
        _ => None,
    }
}
