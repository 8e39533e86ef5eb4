//! Validates the description in a network file (the output of `convoy model export`): its sizes are
//! within limits, its graphs of operator calls are well formed, and it matches the file's tensors.

use std::collections::BTreeMap;

use convoy_checkpoint::{Dtype, TensorDescription};
use convoy_common::best;
use convoy_common::limits::{MAX_CLASSES, MAX_METRIC_NAME_BYTES, MAX_METRICS};
use convoy_common::spec::{MAX_CHANNELS, MAX_IMAGE_SIZE_PX};
use convoy_common::task::Task;

use crate::description::{
    AUTOCAST, AUXILIARY, Computation, Metric, Metrics, NetworkDescription, TensorRole,
};

/// Prefixes of operators that access files or out-of-bounds memory. No module needs them.
const FORBIDDEN_PREFIXES: [&str; 4] = [
    "aten::from_file",
    "aten::set_",
    "aten::_unsafe_index",
    "aten::_unsafe_masked",
];

/// Returns the first problem found as an error message.
pub(crate) fn check<'t>(
    description: &NetworkDescription,
    tensors: impl Iterator<Item = TensorDescription<'t>>,
) -> Result<(), String> {
    let NetworkDescription {
        images,
        classes,
        state,
        head,
        ..
    } = description;
    let max_side = MAX_IMAGE_SIZE_PX as usize;
    // A classifier needs two classes; a declared task may have only one.
    let min_classes = if description.task.is_some() { 1 } else { 2 };
    let is_valid = (1..=MAX_CHANNELS).contains(&images[0])
        && images[1..].iter().all(|side| (1..=max_side).contains(side))
        && (min_classes..=MAX_CLASSES).contains(classes);
    if !is_valid {
        return Err(format!(
            "its image shape {images:?} or class count {classes} is out of range (limits: {MAX_CHANNELS} channels, {max_side} pixels per side, 2 to {MAX_CLASSES} classes)"
        ));
    }
    let types: BTreeMap<&str, Dtype> = tensors.map(|stored| (stored.name, stored.dtype)).collect();
    let mut roles = BTreeMap::new();
    for tensor in state {
        let name = tensor.name.as_str();
        if roles.insert(name, tensor.role).is_some() {
            return Err(format!("the tensor {name:?} is listed twice"));
        }
        match (tensor.role, types.get(name)) {
            // A counter is not stored in the file, and a constant may have any type.
            (TensorRole::Counter, _) | (TensorRole::Constant, Some(_)) => {}
            (TensorRole::Parameter | TensorRole::Buffer, Some(Dtype::F32)) => {}
            (TensorRole::Parameter | TensorRole::Buffer, Some(other)) => {
                return Err(format!(
                    "the tensor {name:?} is {}, but parameters and buffers must be F32",
                    other.name()
                ));
            }
            (TensorRole::Parameter | TensorRole::Buffer | TensorRole::Constant, None) => {
                return Err(format!("it has no tensor {name:?}"));
            }
        }
    }
    let is_layer = |head: &String| {
        let prefix = format!("{head}.");
        state.iter().any(|tensor| tensor.name.starts_with(&prefix))
    };
    if let Some(head) = head.as_ref().filter(|head| !is_layer(head)) {
        return Err(format!("its last layer {head:?} has no weights"));
    }
    check_computations(description, &roles)
}

fn check_computations(
    description: &NetworkDescription,
    roles: &BTreeMap<&str, TensorRole>,
) -> Result<(), String> {
    // Each graph takes the images or the outputs first, hence the `1 +` below. A classifier has no
    // named inputs, and its labels are its only target.
    let (inputs, targets) = match &description.task {
        Some(task) => {
            check_task(description, task)?;
            (task.inputs.len(), task.targets.len())
        }
        None => (0, 1),
    };
    check_calls(&description.training, 1 + inputs, roles)?;
    check_calls(&description.evaluation, 1 + inputs, roles)?;
    if let Some(loss) = &description.loss {
        check_calls(loss, 1 + targets, roles)?;
    }
    if let Some(prediction) = &description.prediction {
        check_calls(prediction, 1, roles)?;
    }
    if let Some(Metrics { definitions, sums }) = &description.metrics {
        check_metrics(definitions)?;
        check_calls(sums, 1 + targets, roles)?;
    }
    Ok(())
}

fn check_task(description: &NetworkDescription, task: &Task) -> Result<(), String> {
    task.check()?;
    let predictions_match = task.predictions.is_empty() == description.prediction.is_none();
    if description.loss.is_none() || !predictions_match {
        return Err(
            "it declares inputs or targets, but lacks a loss or prediction graph".to_owned(),
        );
    }
    // Check the standard metrics' names together with the custom ones, since they must not clash.
    let names = description.metric_names();
    let definitions: Vec<Metric> = names
        .into_iter()
        .map(|name| Metric { name, rows: 1 })
        .collect();
    if definitions.is_empty() {
        Ok(())
    } else {
        check_metrics(&definitions)
    }
}

fn check_metrics(definitions: &[Metric]) -> Result<(), String> {
    if definitions.is_empty() || definitions.len() > MAX_METRICS {
        let count = definitions.len();
        return Err(format!(
            "it has {count} metrics, but must have 1 to {MAX_METRICS}"
        ));
    }
    let is_valid = |name: &String| {
        (1..=MAX_METRIC_NAME_BYTES).contains(&name.len())
            && !name.contains(char::is_control)
            && !best::is_reserved(name)
    };
    for (index, Metric { name, rows }) in definitions.iter().enumerate() {
        let mut earlier = definitions[..index].iter();
        if !is_valid(name) || earlier.any(|other| other.name == *name) {
            return Err(format!(
                "invalid metric name {name:?} (names must be unique, 1 to \
                 {MAX_METRIC_NAME_BYTES} bytes long, free of control characters, and not \
                 \"accuracy\" or \"loss\")"
            ));
        }
        if !(1..=MAX_CLASSES as usize).contains(rows) {
            return Err(format!(
                "its metric {name:?} has {rows} rows, but must have 1 to {MAX_CLASSES}"
            ));
        }
    }
    Ok(())
}

/// Whether the operator is from a known namespace and not forbidden.
fn is_allowed(operator: &str) -> bool {
    let has_prefix = |names: &[&str]| names.iter().any(|name| operator.starts_with(name));
    let is_known =
        has_prefix(&["aten::", "number::", "grad::"]) || [AUTOCAST, AUXILIARY].contains(&operator);
    is_known && !has_prefix(&FORBIDDEN_PREFIXES)
}

/// Checks one graph: its inputs exist, its operators are allowed, and it reads only earlier values.
fn check_calls(
    computation: &Computation,
    expected_inputs: usize,
    roles: &BTreeMap<&str, TensorRole>,
) -> Result<(), String> {
    let Computation {
        inputs,
        calls,
        output,
        ..
    } = computation;
    // Step counters have no tensor, so a graph can't read them.
    let is_readable = |name: &str| {
        roles
            .get(name)
            .is_some_and(|role| *role != TensorRole::Counter)
    };
    if let Some(name) = inputs.iter().flatten().find(|name| !is_readable(name)) {
        return Err(format!("the graph refers to a missing tensor {name:?}"));
    }
    let count = computation.runtime_inputs().len();
    if count != expected_inputs {
        return Err(format!(
            "the graph has the wrong number of inputs (expected {expected_inputs}, got {count})"
        ));
    }
    for (index, call) in calls.iter().enumerate() {
        if !is_allowed(&call.operator) {
            return Err(format!(
                "graph operation {index} ({}) is not allowed",
                call.operator
            ));
        }
        let mut has_forward_ref = false;
        call.for_each_ref(|value_index| {
            has_forward_ref |= value_index >= computation.result_index(index)
        });
        if has_forward_ref {
            return Err(format!(
                "graph operation {index} ({}) reads a value that is computed later",
                call.operator
            ));
        }
    }
    match *output < computation.result_index(calls.len()) {
        true => Ok(()),
        false => Err("no operation produces the graph's output".to_owned()),
    }
}
