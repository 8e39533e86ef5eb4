//! Restricts the operators that a network may call when a *member* (a user who is not an admin)
//! submits it to a node without a sandbox.
//!
//! libtorch has thousands of operators, some of which open files, take raw memory offsets or don't
//! validate their arguments. The list has the purely computational ones that users call from
//! Python.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use crate::description::{AUTOCAST, AUXILIARY, Computation, NetworkDescription, Value};

/// Names of ATen operators. Each covers all overloads and the in-place form.
static ALLOW_LIST: LazyLock<BTreeSet<&str>> = LazyLock::new(|| {
    let lines = include_str!("operators.txt").lines();
    let lines = lines.filter(|line| !line.starts_with('#'));
    lines.flat_map(str::split_whitespace).collect()
});

/// Operators that return uninitialised memory, which may contain credentials. Allowed only if the
/// tensor is filled before it is read, as stochastic depth does with its masks.
const UNINITIALISED: [&str; 3] = ["empty", "empty_like", "new_empty"];
/// Operators that completely overwrite their first argument.
const FILL_OPERATORS: [&str; 7] = [
    "bernoulli_",
    "copy_",
    "exponential_",
    "fill_",
    "normal_",
    "uniform_",
    "zero_",
];

/// A member's network calls a forbidden operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OperatorNotAllowed {
    /// The operator is not on the list.
    #[error(
        "the network calls {0:?}, which non-admin users may use only in a sandbox. Use other \
         operators, use a node with a sandbox, or have an admin submit the job"
    )]
    Unlisted(String),
    /// The operator returns uninitialised memory that is read before being filled.
    #[error(
        "the network reads uninitialised memory returned by {0:?}. Non-admin users may do that \
         only in a sandbox; create the tensor with torch.zeros, use a node with a sandbox, or \
         have an admin submit the job"
    )]
    Uninitialised(String),
}

/// Checks a network that a member submitted.
///
/// # Errors
/// For the first operator that is not allowed.
pub fn check_member_network(network: &NetworkDescription) -> Result<(), OperatorNotAllowed> {
    let metrics = network.metrics.as_ref().map(|metrics| &metrics.sums);
    let others = [network.loss.as_ref(), network.prediction.as_ref(), metrics];
    [&network.training, &network.evaluation]
        .into_iter()
        .chain(others.into_iter().flatten())
        .try_for_each(check_calls)
}

/// Checks that every operator is allowed, and that no uninitialised tensor is read or returned.
fn check_calls(computation: &Computation) -> Result<(), OperatorNotAllowed> {
    // Maps the value index of each still uninitialised tensor to the operator that allocated it.
    let mut unfilled: BTreeMap<usize, &String> = BTreeMap::new();
    let uninitialised =
        |allocator: &String| Err(OperatorNotAllowed::Uninitialised(allocator.clone()));
    for (index, call) in computation.calls.iter().enumerate() {
        let name = call.aten_name().unwrap_or_default();
        let filled = match call.values.first() {
            Some(Value::Ref(first)) if FILL_OPERATORS.contains(&name) => Some(first),
            Some(_) | None => None,
        };
        // No argument may be uninitialised, except the one that this call fills.
        let skipped_arguments = usize::from(filled.is_some());
        // The operator that allocated the first uninitialised argument, if there is one.
        let mut allocator = None;
        for value in call.values.iter().skip(skipped_arguments) {
            value.for_each_ref(&mut |read| allocator = allocator.or(unfilled.get(&read).copied()));
        }
        if let Some(allocator) = allocator {
            return uninitialised(allocator);
        }
        if let Some(filled) = filled {
            unfilled.remove(filled);
        }
        if UNINITIALISED.contains(&name) {
            unfilled.insert(computation.result_index(index), &call.operator);
        } else if !is_listed(name) && !is_interpreter_operator(&call.operator) {
            return Err(OperatorNotAllowed::Unlisted(call.operator.clone()));
        }
    }
    match unfilled.get(&computation.output).copied() {
        Some(allocator) => uninitialised(allocator),
        None => Ok(()),
    }
}

fn is_listed(name: &str) -> bool {
    let out_of_place = name.strip_suffix('_').unwrap_or(name);
    ALLOW_LIST.contains(name) || ALLOW_LIST.contains(out_of_place)
}

/// Operators that Convoy's interpreter implements itself: size arithmetic and mode switches.
fn is_interpreter_operator(operator: &str) -> bool {
    operator.starts_with("number::") || [AUTOCAST, AUXILIARY, "grad::enable"].contains(&operator)
}

#[cfg(test)]
mod tests {
    use convoy_common::spec::{ModelName, ModelSpec};
    use serde_json::{Value as Json, json};

    use super::*;
    use crate::{BuiltInNetwork, example};

    /// Checks the example network with `calls` as its loss graph.
    fn check(calls: &Json) -> Result<(), OperatorNotAllowed> {
        let mut network = example::description([3, 12, 12], 4);
        let output = calls.as_array().unwrap().len();
        network["loss"] = json!({"inputs": [null], "calls": calls, "output": output});
        check_member_network(&serde_json::from_value(network).unwrap())
    }

    #[test]
    fn built_in_networks_are_allowed() {
        let spec = ModelSpec::from_file("unused".into(), 10);
        for name in [
            ModelName::SmallCnn,
            ModelName::Resnet18,
            ModelName::Resnet50,
        ] {
            let built_in = BuiltInNetwork::new(name, &spec, [3, 32, 32]);
            assert_eq!(check_member_network(&built_in.network), Ok(()));
        }
    }

    #[test]
    fn overloads_and_in_place_forms_of_a_listed_operator_are_allowed() {
        for operator in ["aten::add.Tensor", "aten::relu_", "aten::__and__.Tensor"] {
            assert_eq!(check(&json!([[operator, {"at": 0}]])), Ok(()));
        }
    }

    #[test]
    fn file_and_raw_memory_operators_are_rejected_by_name() {
        let operators = "aten::from_file aten::save aten::set_.source_Storage aten::resize_ \
            aten::as_strided aten::_reshape_alias aten::_print aten::empty_strided aten::relu__ \
            c10d::send convoy::norm_relu grad::other relu";
        for operator in operators.split_whitespace() {
            let message = check(&json!([[operator]])).unwrap_err().to_string();
            assert!(message.contains(operator), "{message}");
            assert!(message.contains("have an admin submit"), "{message}");
        }
    }

    #[test]
    fn empty_tensor_must_be_filled_before_it_is_read() {
        let (empty, empty_ref) = (json!(["aten::new_empty", {"at": 0}]), json!({"at": 1}));
        let mask = json!([
            empty,
            ["aten::bernoulli_.float", empty_ref],
            ["aten::mul", empty_ref]
        ]);
        assert_eq!(check(&mask), Ok(()));
        for calls in [
            json!([empty]),
            json!([empty, ["aten::cat", [empty_ref]]]),
            json!([empty, ["aten::copy_", empty_ref, empty_ref]]),
        ] {
            let expected = OperatorNotAllowed::Uninitialised("aten::new_empty".to_owned());
            assert_eq!(check(&calls), Err(expected));
        }
    }
}
