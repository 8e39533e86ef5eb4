//! Operators that have no deterministic kernel on a GPU.

use std::collections::BTreeSet;

use convoy_common::task::Kind;

use crate::description::{Call, Description, Value};

/// Without `aten::` and overload, as the documentation of `torch.use_deterministic_algorithms` has them in PyTorch 2.11.
const VARYING: [&str; 32] = [
    "_ctc_loss",
    "_embedding_bag",
    "_upsample_bicubic2d_aa",
    "_upsample_bilinear2d_aa",
    "adaptive_avg_pool3d",
    "adaptive_max_pool2d",
    "avg_pool3d",
    "bincount",
    "ctc_loss",
    "cumsum",
    "embedding_bag",
    "fractional_max_pool2d",
    "fractional_max_pool3d",
    "grid_sampler",
    "grid_sampler_2d",
    "grid_sampler_3d",
    "histc",
    "max_pool3d",
    "max_pool3d_with_indices",
    "max_unpool2d",
    "max_unpool3d",
    "median",
    "nll_loss2d",
    "put_",
    "reflection_pad1d",
    "reflection_pad2d",
    "reflection_pad3d",
    "scatter_reduce",
    "upsample_bicubic2d",
    "upsample_bilinear2d",
    "upsample_linear1d",
    "upsample_trilinear3d",
];

impl Description {
    /// What a training step calls of them.
    #[must_use]
    pub fn varying_on_gpus(&self) -> BTreeSet<&str> {
        let calls = self.training.calls.iter();
        let calls = calls.chain(self.loss.iter().flat_map(|loss| &loss.calls));
        let mut targets = self.task.iter().flat_map(|task| &task.targets);
        let has_mask = targets.any(|target| matches!(target.kind, Kind::Mask { .. }));
        calls.filter_map(|call| varying(call, has_mask)).collect()
    }
}

fn varying(call: &Call, has_mask: bool) -> Option<&str> {
    let name = call.operator.strip_prefix("aten::")?;
    let name = name.split_once('.').map_or(name, |(name, _)| name);
    let varies = match (name, call.values.as_slice()) {
        // One value for a whole image is a mean.
        ("adaptive_avg_pool2d", [_, Value::List(size)]) => {
            size.iter().any(|side| *side != Value::Integer(1))
        }
        // Over pixels they call nll_loss2d, which varies where it reduces.
        ("cross_entropy_loss" | "nll_loss_nd", [_, _, _, reduction, ..]) => {
            has_mask && *reduction != Value::Integer(0)
        }
        ("pad", [_, _, Value::Text(mode), ..]) => mode == "reflect",
        (name, _) => VARYING.contains(&name),
    };
    varies.then_some(name)
}
