//! Detects in-place calls that modify a tensor through a `reshape` of it. In channels_last the
//! `reshape` may copy, which loses the write. The current exporter makes such tensors contiguous
//! first, but files from older exporters still have the problem.

use crate::description::{Call, Computation, NetworkDescription, Value};

/// Operators that return a view or a copy, depending on the memory format.
const RESHAPES: [&str; 3] = ["reshape", "reshape_as", "flatten"];
/// Operators whose result always shares memory with their first argument.
const VIEWS: [&str; 7] = [
    "narrow",
    "permute",
    "select",
    "slice",
    "squeeze",
    "transpose",
    "unsqueeze",
];
/// Operators that the exporter inserts to avoid the problem.
const COPIES: [&str; 2] = ["clone", "contiguous"];

impl NetworkDescription {
    /// Whether the network has such a write, so that in channels_last it may differ from its
    /// PyTorch module.
    #[must_use]
    pub fn writes_through_reshape(&self) -> bool {
        writes_through_reshape(&self.training) || writes_through_reshape(&self.evaluation)
    }
}

fn writes_through_reshape(computation: &Computation) -> bool {
    // The call that produces a value; `None` for an input.
    let producer = |index: usize| {
        computation
            .calls
            .get(index.checked_sub(computation.inputs.len())?)
    };
    // For each value, the last call that reads it.
    let mut last_read = vec![0; computation.result_index(computation.calls.len())];
    // For each value, the tensor that it is a reshaped view of.
    let mut bases = vec![None; last_read.len()];
    for (index, call) in computation.calls.iter().enumerate() {
        call.for_each_ref(|read| last_read[read] = index);
        bases[computation.result_index(index)] = match (call.aten_name(), first_argument(call)) {
            (Some(name), Some(first)) if RESHAPES.contains(&name) => bases[first].or(Some(first)),
            (Some(name), Some(first)) if VIEWS.contains(&name) => bases[first],
            _ => None,
        };
    }
    last_read[computation.output] = usize::MAX;
    // A write is lost if its base is read afterwards, unless the base is known to be contiguous.
    let is_lost = |(index, call): (usize, &Call)| {
        if !call.is_in_place() {
            return false;
        }
        let Some(base) = first_argument(call).and_then(|written| bases[written]) else {
            return false;
        };
        let base_operator = producer(base).and_then(Call::aten_name);
        let is_contiguous = base_operator.is_some_and(|name| COPIES.contains(&name));
        last_read[base] > index && !is_contiguous
    };
    computation.calls.iter().enumerate().any(is_lost)
}

fn first_argument(call: &Call) -> Option<usize> {
    let Value::Ref(first) = call.values.first()? else {
        return None;
    };
    Some(*first)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn write_is_lost_only_if_the_reshaped_tensor_is_read_later_and_was_not_made_contiguous() {
        for (first, output, expected) in [
            ("aten::relu", 1, true),
            ("aten::relu", 4, false),
            ("aten::contiguous", 1, false),
        ] {
            let calls = json!([
                [first, {"at": 0}],
                ["aten::reshape", {"at": 1}, [2, -1]],
                ["aten::slice.Tensor", {"at": 2}, 1, 0, 512, 1],
                ["aten::mul_.Tensor", {"at": 3}, 0],
            ]);
            let computation = json!({"inputs": [null], "calls": calls, "output": output});
            let computation = serde_json::from_value(computation).unwrap();
            assert_eq!(writes_through_reshape(&computation), expected, "{first}");
        }
    }
}
