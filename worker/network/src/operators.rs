//! The operators that the networks of members may call.
//!
//! libtorch has thousands, of which some open files, take raw offsets into memory or trust their
//! arguments. The list has those that only compute and that people call from Python.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use crate::description::{AUTOCAST, AUXILIARY, Computation, Description, Value};

/// Names of ATen operators. Each stands for all its overloads and for its in-place form.
static LISTED: LazyLock<BTreeSet<&str>> = LazyLock::new(|| {
    let lines = include_str!("operators.txt").lines();
    let lines = lines.filter(|line| !line.starts_with('#'));
    lines.flat_map(str::split_whitespace).collect()
});

/// Their tensors hold what the worker's memory held before, which may be credentials. Stochastic
/// depth makes its masks so, and fills them at once.
const UNINITIALISED: [&str; 3] = ["empty", "empty_like", "new_empty"];
/// They overwrite all of their first argument.
const FILLING: [&str; 7] = [
    "bernoulli_",
    "copy_",
    "exponential_",
    "fill_",
    "normal_",
    "uniform_",
    "zero_",
];

/// A network calls what those of members may not.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OperatorNotAllowed {
    /// The operator is not on the list.
    #[error(
        "the network calls {0:?}, which is not among the operators that members may use: write it with other operators, or have an admin submit the job"
    )]
    Unlisted(String),
    /// The operator leaves memory as it finds it, and nothing fills that first.
    #[error(
        "the network uses the uninitialised memory of {0:?}, which members may not: make the tensor with zeros, or have an admin submit the job"
    )]
    Uninitialised(String),
}

/// Checks a network that a member submitted.
///
/// # Errors
/// The first operator that it may not call.
pub fn check_member_network(network: &Description) -> Result<(), OperatorNotAllowed> {
    let metrics = network.metrics.as_ref().map(|metrics| &metrics.sums);
    let others = [network.loss.as_ref(), network.prediction.as_ref(), metrics];
    [&network.training, &network.evaluation]
        .into_iter()
        .chain(others.into_iter().flatten())
        .try_for_each(check_calls)
}

fn check_calls(computation: &Computation) -> Result<(), OperatorNotAllowed> {
    // The operators that made the tensors which are not filled yet, by their index.
    let mut unfilled: BTreeMap<usize, &String> = BTreeMap::new();
    let uninitialised = |maker: &String| Err(OperatorNotAllowed::Uninitialised(maker.clone()));
    for (index, call) in computation.calls.iter().enumerate() {
        let name = aten_name(&call.operator).unwrap_or_default();
        let filled = match call.values.first() {
            Some(Value::Place(first)) if FILLING.contains(&name) => Some(first),
            Some(_) | None => None,
        };
        let mut maker = None;
        for value in call.values.iter().skip(usize::from(filled.is_some())) {
            value.places(&mut |read| maker = maker.or(unfilled.get(&read).copied()));
        }
        if let Some(maker) = maker {
            return uninitialised(maker);
        }
        if let Some(filled) = filled {
            unfilled.remove(filled);
        }
        if UNINITIALISED.contains(&name) {
            unfilled.insert(computation.place(index), &call.operator);
        } else if !is_listed(name) && !is_own(&call.operator) {
            return Err(OperatorNotAllowed::Unlisted(call.operator.clone()));
        }
    }
    (unfilled.get(&computation.output).copied()).map_or(Ok(()), uninitialised)
}

/// `add` of `aten::add.Tensor`.
fn aten_name(operator: &str) -> Option<&str> {
    operator.strip_prefix("aten::")?.split('.').next()
}

fn is_listed(name: &str) -> bool {
    let out_of_place = name.strip_suffix('_').unwrap_or(name);
    LISTED.contains(name) || LISTED.contains(out_of_place)
}

/// What the interpreter does itself: arithmetic on sizes, and switches.
fn is_own(operator: &str) -> bool {
    operator.starts_with("number::") || [AUTOCAST, AUXILIARY, "grad::enable"].contains(&operator)
}

#[cfg(test)]
mod tests {
    use convoy_common::spec::{ModelName, ModelSpec};
    use serde_json::{Value as Json, json};

    use super::*;
    use crate::{BuiltIn, example};

    /// The example network with these calls on the scores as its loss.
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
            let built_in = BuiltIn::new(name, &spec, [3, 32, 32]);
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
    fn operator_on_files_or_raw_memory_is_refused_by_name() {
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
        let (empty, made) = (json!(["aten::new_empty", {"at": 0}]), json!({"at": 1}));
        let mask = json!([empty, ["aten::bernoulli_.float", made], ["aten::mul", made]]);
        assert_eq!(check(&mask), Ok(()));
        for calls in [
            json!([empty]),
            json!([empty, ["aten::cat", [made]]]),
            json!([empty, ["aten::copy_", made, made]]),
        ] {
            let expected = OperatorNotAllowed::Uninitialised("aten::new_empty".to_owned());
            assert_eq!(check(&calls), Err(expected));
        }
    }
}
