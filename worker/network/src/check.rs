//! Whether a description makes sense, and fits the tensors of its file.

use std::collections::BTreeMap;

use convoy_checkpoint::{Dtype, TensorDescription};
use convoy_common::best;
use convoy_common::limits::{MAX_CLASSES, MAX_METRIC_NAME_BYTES, MAX_METRICS};
use convoy_common::spec::{MAX_CHANNELS, MAX_IMAGE_SIZE_PX};
use convoy_common::task::Task;

use crate::description::{AUTOCAST, AUXILIARY, Computation, Description, Metric, Metrics, Role};

/// What begins so reads and writes files, or memory that is not its own; no module needs it.
const REFUSED: [&str; 4] = [
    "aten::from_file",
    "aten::set_",
    "aten::_unsafe_index",
    "aten::_unsafe_masked",
];

/// What is wrong with it, if anything is.
pub(crate) fn check<'t>(
    description: &Description,
    tensors: impl Iterator<Item = TensorDescription<'t>>,
) -> Result<(), String> {
    let Description {
        images,
        classes,
        state,
        head,
        ..
    } = description;
    let most = MAX_IMAGE_SIZE_PX as usize;
    let is_usual = (1..=MAX_CHANNELS).contains(&images[0])
        && images[1..].iter().all(|side| (1..=most).contains(side))
        && (if description.task.is_some() { 1 } else { 2 }..=MAX_CLASSES).contains(classes);
    if !is_usual {
        return Err(format!(
            "it takes images of {images:?} and tells {classes} classes apart; at most {MAX_CHANNELS} channels, {most} pixels a side and 2 to {MAX_CLASSES} classes are \
             possible"
        ));
    }
    let types: BTreeMap<&str, Dtype> = tensors.map(|one| (one.name, one.dtype)).collect();
    let mut roles = BTreeMap::new();
    for tensor in state {
        let name = tensor.name.as_str();
        if roles.insert(name, tensor.role).is_some() {
            return Err(format!("it names the tensor {name:?} twice"));
        }
        match (tensor.role, types.get(name)) {
            (Role::Counter, _) | (Role::Constant, Some(_)) => {}
            (Role::Parameter | Role::Buffer, Some(Dtype::F32)) => {}
            (Role::Parameter | Role::Buffer, Some(other)) => {
                return Err(format!(
                    "{name:?} is {}: what training changes must be F32",
                    other.name()
                ));
            }
            (Role::Parameter | Role::Buffer | Role::Constant, None) => {
                return Err(format!("it has no tensor {name:?}"));
            }
        }
    }
    let is_layer = |head: &String| {
        let begin = format!("{head}.");
        state.iter().any(|tensor| tensor.name.starts_with(&begin))
    };
    if let Some(head) = head.as_ref().filter(|head| !is_layer(head)) {
        return Err(format!("its last layer {head:?} has no weights"));
    }
    check_computations(description, &roles)
}

fn check_computations(
    description: &Description,
    roles: &BTreeMap<&str, Role>,
) -> Result<(), String> {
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
    if let Some(Metrics { each, sums }) = &description.metrics {
        check_metrics(each)?;
        check_calls(sums, 1 + targets, roles)?;
    }
    Ok(())
}

fn check_task(description: &Description, task: &Task) -> Result<(), String> {
    task.check()?;
    if description.loss.is_none() || task.predictions.is_empty() != description.prediction.is_none()
    {
        return Err(
            "it declares inputs or targets, and lacks the calls of its loss or predictions"
                .to_owned(),
        );
    }
    let names = description.metric_names();
    let each: Vec<Metric> = names
        .into_iter()
        .map(|name| Metric { name, rows: 1 })
        .collect();
    if each.is_empty() {
        Ok(())
    } else {
        check_metrics(&each)
    }
}

fn check_metrics(each: &[Metric]) -> Result<(), String> {
    if each.is_empty() || each.len() > MAX_METRICS {
        let found = each.len();
        return Err(format!(
            "it has {found} metrics; 1 to {MAX_METRICS} are possible"
        ));
    }
    let is_usual = |name: &String| {
        (1..=MAX_METRIC_NAME_BYTES).contains(&name.len())
            && !name.contains(char::is_control)
            && !best::is_reserved(name)
    };
    for (index, Metric { name, rows }) in each.iter().enumerate() {
        let mut before = each[..index].iter();
        if !is_usual(name) || before.any(|other| other.name == *name) {
            return Err(format!(
                "it has a metric {name:?}: names differ from each other, and from \"accuracy\" and \"loss\", and have 1 to {MAX_METRIC_NAME_BYTES} bytes without control characters"
            ));
        }
        if !(1..=MAX_CLASSES as usize).contains(rows) {
            return Err(format!(
                "its metric {name:?} has {rows} rows; 1 to {MAX_CLASSES} are possible"
            ));
        }
    }
    Ok(())
}

/// Whether an operator does nothing but compute.
fn is_allowed(operator: &str) -> bool {
    let begins_with_one_of = |names: &[&str]| names.iter().any(|name| operator.starts_with(name));
    let is_known = begins_with_one_of(&["aten::", "number::", "grad::"])
        || [AUTOCAST, AUXILIARY].contains(&operator);
    is_known && !begins_with_one_of(&REFUSED)
}

fn check_calls(
    computation: &Computation,
    given: usize,
    roles: &BTreeMap<&str, Role>,
) -> Result<(), String> {
    let Computation {
        inputs,
        calls,
        output,
    } = computation;
    let known = |name: &str| roles.get(name).is_some_and(|role| *role != Role::Counter);
    if let Some(name) = inputs.iter().flatten().find(|name| !known(name)) {
        return Err(format!(
            "its calls take a tensor {name:?}, which it has not"
        ));
    }
    let found = computation.given().len();
    if found != given {
        return Err(format!(
            "its calls take {found} things that change instead of {given}"
        ));
    }
    for (index, call) in calls.iter().enumerate() {
        if !is_allowed(&call.operator) {
            return Err(format!("call {index}, {}, is not allowed", call.operator));
        }
        let mut later = false;
        call.places(|place| later |= place >= computation.place(index));
        if later {
            return Err(format!(
                "call {index}, {}, takes what is made later",
                call.operator
            ));
        }
    }
    match *output < computation.place(calls.len()) {
        true => Ok(()),
        false => Err("nothing makes its scores".to_owned()),
    }
}
