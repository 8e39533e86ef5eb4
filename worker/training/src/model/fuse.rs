//! Replaces calls by Convoy's own CPU kernels, whose results differ from libtorch's by rounding.
//!
//! BatchNorm becomes one function with what follows it: ReLU, SiLU, a sum and ReLU, or max-pooling
//! and ReLU. Convolutions go to `worker/torch/shim/convolution.cpp`. Whether a kernel takes a call
//! depends on its tensors, never on the number of threads; the others fall back to libtorch.
//! Another choice changes bits, and so needs another `NUMERICS_VERSION`.

use convoy_network::{Call, Computation, Value};
use convoy_torch::Activation;

/// In the place of a call whose work another one does now: places keep their numbers.
pub(super) const NOTHING: &str = "convoy::nothing";
// What these take is in `worker/torch/shim/fused.h`.
const NORM: &str = "convoy::norm";
const NORM_POOL_RELU: &str = "convoy::norm_pool_relu";
const CONVOLVE: &str = "convoy::convolve";

/// Whose kernels a network uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kernels {
    Convoy,
    /// For tests that compare with PyTorch's bits.
    #[cfg(test)]
    Libtorch,
}

/// The same computation with `kernels`.
pub(super) fn fused(computation: &Computation, kernels: Kernels) -> Computation {
    let mut fused = computation.clone();
    if kernels != Kernels::Convoy {
        return fused;
    }
    let uses = uses(computation);
    for (index, call) in computation.calls.iter().enumerate() {
        if let Some(own) = convolution(call) {
            fused.calls[index] = own;
        } else if is_norm(call) {
            fused.calls[index] = norm_with(call, Value::None, Activation::None);
        } else if let Some((own, replaced)) = activated_norm(computation, &uses, call)
            && can_wait(computation, &own, &replaced, index)
        {
            fused.calls[index] = own;
            for index in replaced {
                fused.calls[index] = own_call(NOTHING, Vec::new());
            }
        }
    }
    fused
}

/// One call for an activation and the BatchNorm before it, and the indexes of the earlier calls
/// that it replaces.
fn activated_norm(
    computation: &Computation,
    uses: &[usize],
    call: &Call,
) -> Option<(Call, Vec<usize>)> {
    let activation = match call.operator.as_str() {
        "aten::relu" | "aten::relu_" => Activation::Relu,
        "aten::silu" | "aten::silu_" => Activation::Silu,
        _ => return None,
    };
    // The call that makes a value which nothing else reads.
    let maker = |value: &Value| {
        let &Value::Ref(place) = value else {
            return None;
        };
        let index = place.checked_sub(computation.inputs.len())?;
        (uses[place] == 1).then_some((index, &computation.calls[index]))
    };
    let (last, before) = maker(call.values.first()?)?;
    if is_norm(before) {
        return Some((norm_with(before, Value::None, activation), vec![last]));
    }
    if activation != Activation::Relu {
        return None;
    }
    let norm = |argument: usize| maker(&before.values[argument]).filter(|(_, call)| is_norm(call));
    if is_halving_pool(before) {
        let (first, norm) = norm(0)?;
        return Some((
            own_call(NORM_POOL_RELU, norm.values.clone()),
            vec![first, last],
        ));
    }
    // Of a sum, the first part that is normalised goes in. One in place must write to that part.
    let parts = if before.is_in_place() { 1 } else { 2 };
    let own = (0..parts).find(|own| is_sum(before) && norm(*own).is_some())?;
    let ((first, norm), added) = (norm(own)?, before.values[1 - own].clone());
    Some((norm_with(norm, added, activation), vec![first, last]))
}

/// Whether the `replaced` calls compute the same as part of `own` at `index`: no call on the way
/// switches gradients or autocast, or may write to what they read.
fn can_wait(computation: &Computation, own: &Call, replaced: &[usize], index: usize) -> bool {
    let is_other_buffer = |value: &Value| {
        let is_named = |place: usize| computation.inputs.get(place).is_some_and(Option::is_some);
        matches!(value, Value::Ref(place) if is_named(*place)) && !own.values.contains(value)
    };
    let is_harmless = |call: &Call| match call.aten_name() {
        None => call.operator.starts_with("number::"),
        Some("batch_norm") => is_norm(call) && is_other_buffer(&call.values[3]),
        // Such as the counter of a BatchNorm layer in a shortcut.
        Some(_) => !call.is_in_place() || call.values.first().is_some_and(is_other_buffer),
    };
    let mut between = (replaced[0]..index).filter(|other| !replaced.contains(other));
    between.all(|other| is_harmless(&computation.calls[other]))
}

fn norm_with(norm: &Call, added: Value, activation: Activation) -> Call {
    let more = [added, Value::Integer(activation as i64)];
    own_call(NORM, norm.values.iter().cloned().chain(more).collect())
}

fn own_call(operator: &str, values: Vec<Value>) -> Call {
    let operator = operator.to_owned();
    Call { operator, values }
}

/// How often each place is read.
fn uses(computation: &Computation) -> Vec<usize> {
    let mut uses = vec![0; computation.result_index(computation.calls.len())];
    for call in &computation.calls {
        call.for_each_ref(|place| uses[place] += 1);
    }
    uses[computation.output] += 1;
    uses
}

/// With weights and running statistics.
fn is_norm(call: &Call) -> bool {
    let is_tensor = |value| matches!(value, &Value::Ref(_));
    let has_all = call.values.len() == 9 && call.values[..5].iter().all(is_tensor);
    call.operator == "aten::batch_norm" && has_all
}

fn is_sum(call: &Call) -> bool {
    let is_add = ["aten::add.Tensor", "aten::add_.Tensor"].contains(&call.operator.as_str());
    is_add
        && matches!(
            call.values.as_slice(),
            [Value::Ref(_), Value::Ref(_), Value::Integer(1)]
        )
}

/// Over windows of 2x2 that don't overlap.
fn is_halving_pool(call: &Call) -> bool {
    let halving = [pair(2), pair(2), pair(0), pair(1), Value::Bool(false)];
    call.operator == "aten::max_pool2d" && call.values.get(1..) == Some(&halving)
}

fn pair(number: i64) -> Value {
    Value::List(vec![Value::Integer(number); 2])
}

/// Our call for a convolution whose stride, padding and dilation are the same in both directions.
fn convolution(call: &Call) -> Option<Call> {
    let [x, weight, bias, stride, padding, dilation, groups] = call.values.as_slice() else {
        return None;
    };
    if call.operator != "aten::conv2d" {
        return None;
    }
    let values = [
        x,
        weight,
        bias,
        both(stride)?,
        both(padding)?,
        both(dilation)?,
        groups,
    ];
    Some(own_call(CONVOLVE, values.map(Value::clone).into()))
}

/// The number of a pair of equal ones.
fn both(pair: &Value) -> Option<&Value> {
    let Value::List(sides) = pair else {
        return None;
    };
    match sides.as_slice() {
        [down @ Value::Integer(_), right] if down == right => Some(down),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value as Json, json};

    use super::*;

    /// Whether the ReLU of `norm(x) + skip` is fused, with `between` after the norm.
    fn is_fused(between: &Json, sum: &Json) -> bool {
        let [x, skip, weight, bias, mean, var] = [0, 1, 2, 3, 4, 5].map(|at| json!({"at": at}));
        let computation = json!({
            "inputs": [null, null, "weight", "bias", "mean", "var", "counter"],
            "calls": [
                ["aten::batch_norm", x, weight, bias, mean, var, true, 1, 1, false],
                between,
                [sum[0], sum[1], sum[2], 1],
                ["aten::relu", {"at": 9}],
                ["aten::mul.Tensor", {"at": 10}, skip],
            ],
            "output": 11,
        });
        let computation = serde_json::from_value(computation).unwrap();
        fused(&computation, Kernels::Convoy).calls[3].operator == NORM
    }

    #[test]
    fn norm_is_not_moved_past_a_switch_or_a_write_to_what_it_reads() {
        let sum = json!(["aten::add_.Tensor", {"at": 7}, {"at": 1}]);
        let count = json!(["aten::add_.Tensor", {"at": 6}, 1, 1]);
        assert!(is_fused(&count, &sum));
        for between in [
            json!(["grad::enable", true]),
            json!(["aten::relu_", {"at": 1}]),
            json!(["aten::mul_.Tensor", {"at": 4}, 2]),
        ] {
            assert!(!is_fused(&between, &sum), "{between}");
        }
        let into_skip = json!(["aten::add_.Tensor", {"at": 1}, {"at": 7}]);
        assert!(!is_fused(&count, &into_skip));
    }
}
