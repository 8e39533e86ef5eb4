//! Replaces calls by Convoy's own CPU kernels, whose results differ from libtorch's by rounding.
//!
//! BatchNorm in training becomes one function with what follows it: ReLU, a sum and ReLU, or
//! max-pooling and ReLU. Convolutions of 3x3 with stride 1 become Winograd's F(2x2, 3x3) where there
//! is AVX-512, channels come in multiples of 32 and there are 384 tiles. The choice depends on the
//! tensors alone, never on the number of threads; the others fall back to libtorch.

use convoy_network::{Call, Computation, Value};
use tch::Tensor;

/// In the place of a call whose work another one does now: places keep their numbers.
pub(super) const NOTHING: &str = "convoy::nothing";
/// Takes what BatchNorm takes, and what is added before the ReLU.
const NORM_RELU: &str = "convoy::norm_relu";
/// Takes what BatchNorm takes.
const NORM_POOL_RELU: &str = "convoy::norm_pool_relu";
const CONVOLVE_3X3: &str = "convoy::convolve_3x3";

/// Which of our kernels a network uses. Another choice for a network changes its bits, and so needs
/// another `NUMERICS_VERSION`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kernels {
    /// Built-in networks.
    All,
    /// Exported networks: none in evaluation, and not the one for pooling.
    Training,
    /// Tests that compare with PyTorch's bits.
    None,
}

/// The same computation with `kernels`; `tensor` finds weights by name.
pub(super) fn fused<'t>(
    computation: &Computation,
    kernels: Kernels,
    tensor: impl Fn(&str) -> Option<&'t Tensor>,
) -> Computation {
    if kernels == Kernels::None {
        return computation.clone();
    }
    let mut fused = computation.clone();
    let uses = uses(computation);
    let made = |place: usize| {
        let index = place.checked_sub(computation.inputs.len())?;
        (uses[place] == 1).then_some((index, &computation.calls[index]))
    };
    let norm = |value: &Value| {
        let &Value::Place(place) = value else {
            return None;
        };
        made(place).filter(|(_, call)| is_training_norm(call))
    };
    for (index, call) in computation.calls.iter().enumerate() {
        if is_plain_3x3(computation, call, &tensor) {
            fused.calls[index] = Call {
                operator: CONVOLVE_3X3.to_owned(),
                values: call.values[..2].to_vec(),
            };
        }
        let [before @ Value::Place(place)] = call.values.as_slice() else {
            continue;
        };
        if !["aten::relu", "aten::relu_"].contains(&call.operator.as_str()) {
            continue;
        }
        let between = made(*place)
            .filter(|(_, call)| is_sum(call) || (kernels == Kernels::All && is_halving_pool(call)));
        let found = match between {
            None => norm(before).map(|norm| (norm, NORM_RELU, Some(Value::None))),
            // Of a sum, the first part that is normalised goes in.
            Some((_, call)) if is_sum(call) => {
                [(0, 1), (1, 0)].into_iter().find_map(|(own, added)| {
                    let added = call.values[added].clone();
                    Some((norm(&call.values[own])?, NORM_RELU, Some(added)))
                })
            }
            Some((_, pool)) => norm(&pool.values[0]).map(|norm| (norm, NORM_POOL_RELU, None)),
        };
        let Some(((norm, Call { values, .. }), operator, added)) = found else {
            continue;
        };
        fused.calls[index] = Call {
            operator: operator.to_owned(),
            values: values.iter().cloned().chain(added).collect(),
        };
        for done in between.map(|(index, _)| index).into_iter().chain([norm]) {
            fused.calls[done] = Call {
                operator: NOTHING.to_owned(),
                values: Vec::new(),
            };
        }
    }
    fused
}

/// How often each place is read.
fn uses(computation: &Computation) -> Vec<usize> {
    let mut uses = vec![0; computation.place(computation.calls.len())];
    for call in &computation.calls {
        call.places(|place| uses[place] += 1);
    }
    uses[computation.output] += 1;
    uses
}

/// With weights, and the batch's own statistics.
fn is_training_norm(call: &Call) -> bool {
    let tensors = call.values.get(..5).unwrap_or_default();
    let has_all =
        tensors.len() == 5 && tensors.iter().all(|value| matches!(value, Value::Place(_)));
    call.operator == "aten::batch_norm" && has_all && call.values[5] == Value::Bool(true)
}

fn is_sum(call: &Call) -> bool {
    let is_add = ["aten::add.Tensor", "aten::add_.Tensor"].contains(&call.operator.as_str());
    is_add
        && matches!(
            call.values.as_slice(),
            [Value::Place(_), Value::Place(_), Value::Integer(1)]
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

/// Without bias, with stride 1 and a pixel of padding.
fn is_plain_3x3<'t>(
    computation: &Computation,
    call: &Call,
    tensor: &impl Fn(&str) -> Option<&'t Tensor>,
) -> bool {
    let plain = [Value::None, pair(1), pair(1), pair(1), Value::Integer(1)];
    let Some((Value::Place(weight), rest)) = call.values.get(1).zip(call.values.get(2..)) else {
        return false;
    };
    let name = computation.inputs.get(*weight).and_then(Option::as_ref);
    let is_3x3 = name
        .and_then(|name| tensor(name))
        .is_some_and(|weight| weight.size().ends_with(&[3, 3]));
    call.operator == "aten::conv2d" && rest == plain && is_3x3
}
