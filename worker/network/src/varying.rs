//! Operators whose results differ from run to run on a GPU, even in `"bitwise"`.
//!
//! The lists follow the documentation of `torch.use_deterministic_algorithms` in PyTorch 2.11,
//! without what `worker/torch/shim/deterministic.cpp` makes deterministic: the calls of
//! `F.interpolate`, `F.pad` and adaptive average pooling.

use std::collections::BTreeSet;

use convoy_common::task::FieldKind;

use crate::description::{Call, Computation, Description, Role, Value};

/// Their forward pass varies. Without `aten::` and overload.
const VARYING_FORWARD: [&str; 8] = [
    "bincount",
    "histc",
    "max_unpool2d",
    "max_unpool3d",
    "median",
    "nll_loss2d",
    "put",
    "put_",
];

/// They matter only where a gradient flows through them. For `cumsum` that tells floats from
/// integers, such as the positions of tokens, whose sums are exact.
const VARYING_WITH_GRADIENT: [&str; 18] = [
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

impl Description {
    /// What a training step calls of them.
    #[must_use]
    pub fn varying_on_gpus(&self) -> BTreeSet<&str> {
        let mut targets = self.task.iter().flat_map(|task| &task.targets);
        let has_mask = targets.any(|target| matches!(target.kind, FieldKind::Mask { .. }));
        let mut calls = self.with_gradients(&self.training, None);
        if let Some(loss) = &self.loss {
            let outputs = loss.given().first().copied();
            calls.extend(self.with_gradients(loss, outputs));
        }
        let varying = |(call, has_gradient)| varying(call, has_gradient, has_mask);
        calls.into_iter().filter_map(varying).collect()
    }

    /// Each call, and whether it depends on a parameter or on the input `outputs`.
    fn with_gradients<'a>(
        &self,
        computation: &'a Computation,
        outputs: Option<usize>,
    ) -> Vec<(&'a Call, bool)> {
        let parameters = self.state.iter().filter(|one| one.role == Role::Parameter);
        let parameters = BTreeSet::from_iter(parameters.map(|one| &one.name));
        let inputs = computation.inputs.iter().enumerate();
        let mut depends = Vec::from_iter(inputs.map(|(index, name)| match name {
            Some(name) => parameters.contains(name),
            None => Some(index) == outputs,
        }));
        for call in &computation.calls {
            let mut found = false;
            call.places(|index| found |= depends.get(index) == Some(&true));
            depends.push(found && call.operator != "aten::sym_size.int");
        }
        let of_calls = depends.split_off(computation.inputs.len());
        computation.calls.iter().zip(of_calls).collect()
    }
}

fn varying(call: &Call, has_gradient: bool, has_mask: bool) -> Option<&str> {
    let name = call.aten_name()?;
    let varies = match (name, call.values.as_slice()) {
        // With one value for a whole image no windows overlap.
        ("adaptive_max_pool1d" | "adaptive_max_pool2d", [_, Value::List(size)]) => {
            has_gradient && size.iter().any(|side| *side != Value::Integer(1))
        }
        // Over pixels they call nll_loss2d, which varies where it reduces.
        ("cross_entropy_loss" | "nll_loss_nd", [_, _, _, reduction, ..]) => {
            has_mask && *reduction != Value::Integer(0)
        }
        ("embedding_bag" | "_embedding_bag", [_, _, _, _, mode, ..]) => {
            has_gradient && *mode == BAG_MAXIMUM
        }
        ("scatter_reduce" | "scatter_reduce_", [_, _, _, _, Value::Text(reduce), ..]) => {
            reduce == "prod"
        }
        // `F.interpolate` calls the overload `vec`.
        _ if name.contains("upsample_") => {
            has_gradient && !call.operator.ends_with(".vec") && !name.contains("nearest")
        }
        _ => {
            VARYING_FORWARD.contains(&name)
                || (has_gradient && VARYING_WITH_GRADIENT.contains(&name))
        }
    };
    varies.then_some(name)
}
