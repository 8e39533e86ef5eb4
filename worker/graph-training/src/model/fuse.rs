//! A graph pass that replaces ATen calls with Convoy's own kernels, whose results differ from
//! libtorch's only by rounding.
//!
//! BatchNorm is fused with what follows it: ReLU, SiLU, an addition and ReLU, or max-pooling and
//! ReLU. Convolutions go to `worker/torch/shim/convolution.cpp`. Whether a kernel handles a call
//! depends on its tensors, never on the thread count; other calls fall back to libtorch. Changing
//! these rules changes results, and so needs a new `NUMERICS_VERSION`.

use convoy_network::{Call, Computation, Value};
use convoy_torch::Activation;

/// Replaces a call that was fused into another, so that value indexes stay the same.
pub(super) const NO_OP: &str = "convoy::nothing";
// The arguments of these operators are documented in `worker/torch/shim/fused.h`.
const NORM: &str = "convoy::norm";
const NORM_POOL_RELU: &str = "convoy::norm_pool_relu";
const CONVOLVE: &str = "convoy::convolve";

/// Whether a network uses Convoy's kernels or only libtorch's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kernels {
    Convoy,
    /// For tests that need results bit-identical to PyTorch's.
    #[cfg(test)]
    Libtorch,
}

/// The PyTorch name to show for an operator, such as `conv2d`, including for fused ones.
pub(super) fn display_name(operator: &str) -> &str {
    match operator {
        NORM | NORM_POOL_RELU => "batch_norm",
        CONVOLVE => "conv2d",
        _ => {
            let name = operator.rsplit("::").next().unwrap_or(operator);
            name.split('.').next().unwrap_or(name)
        }
    }
}

/// Returns an equivalent computation that uses `kernels`.
pub(super) fn fuse(computation: &Computation, kernels: Kernels) -> Computation {
    let mut fused = computation.clone();
    if kernels != Kernels::Convoy {
        return fused;
    }
    let uses = use_counts(computation);
    for (index, call) in computation.calls.iter().enumerate() {
        if let Some(fused_call) = convolution_call(call) {
            fused.calls[index] = fused_call;
        } else if is_norm(call) {
            // Replace a BatchNorm on its own first. If a later activation fuses with it, the branch
            // below turns this call into a no-op.
            fused.calls[index] = fused_norm(call, Value::None, Activation::None);
        } else if let Some((fused_call, replaced)) =
            fuse_norm_and_activation(computation, &uses, call)
            && can_defer(computation, &fused_call, &replaced, index)
        {
            fused.calls[index] = fused_call;
            for index in replaced {
                fused.calls[index] = new_call(NO_OP, Vec::new());
            }
        }
    }
    fused
}

/// If `call` is an activation that follows a BatchNorm, returns the fused call and the indexes of
/// the earlier calls that it replaces.
fn fuse_norm_and_activation(
    computation: &Computation,
    uses: &[usize],
    call: &Call,
) -> Option<(Call, Vec<usize>)> {
    let activation = match call.operator.as_str() {
        "aten::relu" | "aten::relu_" => Activation::Relu,
        "aten::silu" | "aten::silu_" => Activation::Silu,
        _ => return None,
    };
    // The call that produces a value, if the value has only one reader.
    let single_use_producer = |value: &Value| {
        let &Value::Ref(value_index) = value else {
            return None;
        };
        let index = value_index.checked_sub(computation.inputs.len())?;
        (uses[value_index] == 1).then_some((index, &computation.calls[index]))
    };
    let (producer_index, producer) = single_use_producer(call.values.first()?)?;
    if is_norm(producer) {
        return Some((
            fused_norm(producer, Value::None, activation),
            vec![producer_index],
        ));
    }
    if activation != Activation::Relu {
        return None;
    }
    // ReLU may also follow a pooling or an addition whose argument comes from a BatchNorm.
    let norm_at = |argument: usize| {
        single_use_producer(&producer.values[argument]).filter(|(_, call)| is_norm(call))
    };
    if is_halving_pool(producer) {
        let (norm_index, norm) = norm_at(0)?;
        return Some((
            new_call(NORM_POOL_RELU, norm.values.clone()),
            vec![norm_index, producer_index],
        ));
    }
    // For an addition, fuse the first operand that is a BatchNorm. An in-place addition must write
    // to that operand.
    // `operands` is how many of the addition's operands are candidates. The other operand becomes
    // the residual.
    let operands = if producer.is_in_place() { 1 } else { 2 };
    let operand =
        (0..operands).find(|operand| is_tensor_add(producer) && norm_at(*operand).is_some())?;
    let (norm_index, norm) = norm_at(operand)?;
    let residual = producer.values[1 - operand].clone();
    Some((
        fused_norm(norm, residual, activation),
        vec![norm_index, producer_index],
    ))
}

/// Whether the `replaced` calls can be deferred into `fused_call` at `index`: no call in between
/// may toggle grad mode or autocast, or write to their inputs.
fn can_defer(
    computation: &Computation,
    fused_call: &Call,
    replaced: &[usize],
    index: usize,
) -> bool {
    // Whether `value` is one of the network's own tensors that the fused call does not read.
    let is_other_buffer = |value: &Value| {
        let is_named = |value_index: usize| {
            computation
                .inputs
                .get(value_index)
                .is_some_and(Option::is_some)
        };
        matches!(value, Value::Ref(value_index) if is_named(*value_index))
            && !fused_call.values.contains(value)
    };
    let is_harmless = |call: &Call| match call.aten_name() {
        // Outside ATen, only arithmetic on sizes has no side effects.
        None => call.operator.starts_with("number::"),
        // Argument 3 is the running mean, which a BatchNorm updates.
        Some("batch_norm") => is_norm(call) && is_other_buffer(&call.values[3]),
        // Writes to unrelated buffers are fine, such as the counter of a shortcut's BatchNorm.
        Some(_) => !call.is_in_place() || call.values.first().is_some_and(is_other_buffer),
    };
    let mut between = (replaced[0]..index).filter(|other| !replaced.contains(other));
    between.all(|other| is_harmless(&computation.calls[other]))
}

fn fused_norm(norm: &Call, residual: Value, activation: Activation) -> Call {
    let extra = [residual, Value::Integer(activation as i64)];
    new_call(NORM, norm.values.iter().cloned().chain(extra).collect())
}

fn new_call(operator: &str, values: Vec<Value>) -> Call {
    let operator = operator.to_owned();
    Call { operator, values }
}

/// How often each value is read.
fn use_counts(computation: &Computation) -> Vec<usize> {
    let mut uses = vec![0; computation.result_index(computation.calls.len())];
    for call in &computation.calls {
        call.for_each_ref(|value_index| uses[value_index] += 1);
    }
    uses[computation.output] += 1;
    uses
}

/// Whether `call` is a BatchNorm with weights and running statistics.
fn is_norm(call: &Call) -> bool {
    // The first five arguments are the input, weight, bias, running mean and running variance.
    let is_tensor = |value| matches!(value, &Value::Ref(_));
    let has_all = call.values.len() == 9 && call.values[..5].iter().all(is_tensor);
    call.operator == "aten::batch_norm" && has_all
}

/// Whether `call` adds two tensors without scaling the second (`alpha` is 1).
fn is_tensor_add(call: &Call) -> bool {
    let is_add = ["aten::add.Tensor", "aten::add_.Tensor"].contains(&call.operator.as_str());
    is_add
        && matches!(
            call.values.as_slice(),
            [Value::Ref(_), Value::Ref(_), Value::Integer(1)]
        )
}

/// Whether `call` is max-pooling over non-overlapping 2x2 windows.
fn is_halving_pool(call: &Call) -> bool {
    // Kernel, stride, padding, dilation and `ceil_mode`.
    let halving = [pair(2), pair(2), pair(0), pair(1), Value::Bool(false)];
    call.operator == "aten::max_pool2d" && call.values.get(1..) == Some(&halving)
}

fn pair(number: i64) -> Value {
    Value::List(vec![Value::Integer(number); 2])
}

/// Our call for a convolution whose stride, padding and dilation are the same in both directions.
fn convolution_call(call: &Call) -> Option<Call> {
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
        equal_pair_value(stride)?,
        equal_pair_value(padding)?,
        equal_pair_value(dilation)?,
        groups,
    ];
    Some(new_call(CONVOLVE, values.map(Value::clone).into()))
}

/// Returns `n` if `pair` is the integer list `[n, n]`.
fn equal_pair_value(pair: &Value) -> Option<&Value> {
    let Value::List(sides) = pair else {
        return None;
    };
    match sides.as_slice() {
        [vertical @ Value::Integer(_), horizontal] if vertical == horizontal => Some(vertical),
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
        fuse(&computation, Kernels::Convoy).calls[3].operator == NORM
    }

    #[test]
    fn norm_is_not_deferred_past_a_mode_switch_or_a_write_to_its_inputs() {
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
