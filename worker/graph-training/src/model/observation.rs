//! Turns the measurements of a training pass into a list of `Operation`s, each named after its
//! PyTorch operator and layer. Replay and NaN diagnosis show them to the user.

use std::collections::BTreeMap;

use convoy_replay::inspection::{LOSS_LAYER, Magnitude, Operation};
use convoy_torch::TorchError;

use super::Model;
use super::fuse::display_name;
use super::graph::Graph;

/// The layer name for calls that come before the first call with weights.
const INPUT_LAYER: &str = "input";

impl Model {
    /// Measures the next training pass, for [`Model::take_operations`].
    pub(crate) fn observe(&self) -> Result<(), TorchError> {
        self.training_graphs()
            .try_for_each(|(graph, _)| graph.program.observe())
    }

    pub(crate) fn take_operations(&self) -> Result<Vec<Operation>, TorchError> {
        let mut operations = Vec::new();
        for (graph, own_layer) in self.training_graphs() {
            append_operations(graph, own_layer, &mut operations)?;
        }
        Ok(operations)
    }

    /// The graphs that a training pass may run, in order. Each comes with a layer name if all its
    /// calls belong to one layer, as those of the loss do. The evaluation graph is included because
    /// a frozen backbone runs it.
    fn training_graphs(&self) -> impl Iterator<Item = (&Graph, Option<&str>)> {
        let loss = self.loss.iter().map(|loss| (loss, Some(LOSS_LAYER)));
        [(&self.evaluation, None), (&self.training, None)]
            .into_iter()
            .chain(loss)
    }
}

/// Appends the observed calls of `graph`. A call belongs to the module whose weights it reads, and
/// otherwise counts as following the previous call's layer.
fn append_operations(
    graph: &Graph,
    own_layer: Option<&str>,
    operations: &mut Vec<Operation>,
) -> Result<(), TorchError> {
    let (computation, weights) = (&graph.computation, graph.weights_by_call());
    // Maps each value to the index of the operation that produced it. The graph's first argument,
    // and the features of a frozen backbone, come from the previous graph's last operation.
    let mut producers = BTreeMap::new();
    if let Some(previous) = operations.iter().rposition(|one| one.output.is_some()) {
        let features = graph.split.map(|split| split.features_index);
        let argument = computation.runtime_inputs().first().copied();
        producers.extend(
            argument
                .into_iter()
                .chain(features)
                .map(|value| (value, previous)),
        );
    }
    let magnitude = |[rms, largest]: [f64; 2]| Magnitude { rms, largest };
    for observed in graph.program.take_observations()? {
        let call = &computation.calls[observed.call];
        let weight = weights[observed.call]
            .iter()
            .find(|name| !name.starts_with("constant."));
        // The module is the weight's name without its last part: `conv1` for `conv1.weight`.
        let module = weight.map(|name| name.rsplit_once('.').map_or(*name, |(module, _)| module));
        let layer = own_layer.or(module);
        let previous = operations.last().map_or(INPUT_LAYER, |one| &one.layer);
        let mut reads = Vec::new();
        call.for_each_ref(|value| reads.extend(producers.get(&value)));
        producers.insert(computation.result_index(observed.call), operations.len());
        operations.push(Operation {
            name: display_name(&call.operator).to_owned(),
            layer: layer.unwrap_or(previous).to_owned(),
            follows_layer: layer.is_none(),
            source: computation
                .source_lines
                .get(observed.call)
                .cloned()
                .flatten(),
            reads,
            output: observed.output.map(magnitude),
            gradient: observed.gradient.map(magnitude),
            has_bad_backward: observed.has_bad_backward,
        });
    }
    Ok(())
}
