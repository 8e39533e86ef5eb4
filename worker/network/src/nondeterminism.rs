//! Finds a network's operators that are nondeterministic on GPUs, even in `"bitwise"` mode.
//!
//! The lists follow the documentation of `torch.use_deterministic_algorithms` in PyTorch 2.11. They
//! omit `F.interpolate`, `F.pad` and adaptive average pooling, which
//! `worker/torch/shim/deterministic.cpp` makes deterministic.

use std::collections::BTreeSet;

use convoy_common::task::FieldKind;

use crate::description::{Call, Computation, NetworkDescription, TensorRole, Value};

/// Operators with a nondeterministic forward pass, without `aten::` and overload.
const NONDETERMINISTIC_FORWARD: [&str; 8] = [
    "bincount",
    "histc",
    "max_unpool2d",
    "max_unpool3d",
    "median",
    "nll_loss2d",
    "put",
    "put_",
];

/// Operators that matter only if a gradient flows through them. For `cumsum`, this excludes integer
/// inputs such as token positions, whose sums are exact.
const NONDETERMINISTIC_WITH_GRADIENT: [&str; 18] = [
    "_ctc_loss",
    "avg_pool3d",
    "ctc_loss",
    "cumsum",
    "cumsum_",
    "fractional_max_pool2d",
    "fractional_max_pool3d",
    "grid_sampler",
    "grid_sampler_2d",
    "grid_sampler_3d",
    "max_pool3d",
    "max_pool3d_with_indices",
    "reflection_pad1d",
    "reflection_pad2d",
    "reflection_pad3d",
    "replication_pad1d",
    "replication_pad2d",
    "replication_pad3d",
];

/// The `mode` of `embedding_bag` that takes maxima.
const BAG_MAXIMUM: Value = Value::Integer(2);
/// `at::Reduction::None`.
const NO_REDUCTION: Value = Value::Integer(0);

impl NetworkDescription {
    /// The nondeterministic operators that a training step calls.
    #[must_use]
    pub fn nondeterministic_gpu_operators(&self) -> BTreeSet<&str> {
        let mut targets = self.task.iter().flat_map(|task| &task.targets);
        let has_mask = targets.any(|target| matches!(target.kind, FieldKind::Mask { .. }));
        let mut calls = self.with_gradients(&self.training, None);
        if let Some(loss) = &self.loss {
            // The loss gets its gradient path from its first runtime input, the network's outputs.
            let outputs = loss.runtime_inputs().first().copied();
            calls.extend(self.with_gradients(loss, outputs));
        }
        let nondeterministic_name =
            |(call, has_gradient)| nondeterministic_name(call, has_gradient, has_mask);
        calls
            .into_iter()
            .filter_map(nondeterministic_name)
            .collect()
    }

    /// Pairs each call with whether a gradient flows through it, that is, whether it depends on a
    /// parameter or on the input with the index `outputs`.
    fn with_gradients<'a>(
        &self,
        computation: &'a Computation,
        outputs: Option<usize>,
    ) -> Vec<(&'a Call, bool)> {
        let parameters = self
            .state
            .iter()
            .filter(|tensor| tensor.role == TensorRole::Parameter);
        let parameters = BTreeSet::from_iter(parameters.map(|tensor| &tensor.name));
        let inputs = computation.inputs.iter().enumerate();
        // One flag per value: first the inputs, then the result of each call.
        let mut needs_grad = Vec::from_iter(inputs.map(|(index, name)| match name {
            Some(name) => parameters.contains(name),
            None => Some(index) == outputs,
        }));
        for call in &computation.calls {
            let mut reads_grad = false;
            call.for_each_ref(|index| reads_grad |= needs_grad.get(index) == Some(&true));
            // A tensor's size carries no gradient.
            needs_grad.push(reads_grad && call.operator != "aten::sym_size.int");
        }
        let call_needs_grad = needs_grad.split_off(computation.inputs.len());
        computation.calls.iter().zip(call_needs_grad).collect()
    }
}

/// The operator's name if `call` is nondeterministic. `has_mask` means that the task has a
/// segmentation mask as a target.
fn nondeterministic_name(call: &Call, has_gradient: bool, has_mask: bool) -> Option<&str> {
    let name = call.aten_name()?;
    let is_nondeterministic = match (name, call.values.as_slice()) {
        // Global pooling has no overlapping windows.
        ("adaptive_max_pool1d" | "adaptive_max_pool2d", [_, Value::List(size)]) => {
            has_gradient && size.iter().any(|side| *side != Value::Integer(1))
        }
        // On masks these call `nll_loss2d`, whose reduction is nondeterministic.
        ("cross_entropy_loss" | "nll_loss_nd", [_, _, _, reduction, ..]) => {
            has_mask && *reduction != NO_REDUCTION
        }
        ("embedding_bag" | "_embedding_bag", [_, _, _, _, mode, ..]) => {
            has_gradient && *mode == BAG_MAXIMUM
        }
        ("scatter_reduce" | "scatter_reduce_", [_, _, _, _, Value::Text(reduce), ..]) => {
            reduce == "prod"
        }
        // The shim makes only the overload `vec`, which `F.interpolate` calls, deterministic.
        _ if name.contains("upsample_") => {
            has_gradient && !call.operator.ends_with(".vec") && !name.contains("nearest")
        }
        _ => {
            NONDETERMINISTIC_FORWARD.contains(&name)
                || (has_gradient && NONDETERMINISTIC_WITH_GRADIENT.contains(&name))
        }
    };
    is_nondeterministic.then_some(name)
}
