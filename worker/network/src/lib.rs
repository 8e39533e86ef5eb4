//! Networks as graphs: the built-in ones ([`BuiltInNetwork`]), and files that `convoy model export`
//! writes (`exporter/convoy_export`).
//!
//! A network file is a safetensors file. It stores the weights under their `state_dict()` names,
//! and a JSON [`NetworkDescription`] under the metadata key `convoy_network`. It contains no code:
//! the training and evaluation graphs are each a list of ATen calls.
//!
//! ```json
//! {"inputs": [null, "fc.weight", "fc.bias"], "calls": [["aten::relu", {"at": 0}], ["aten::linear", {"at": 3}, {"at": 1}, {"at": 2}]], "output": 4}
//! ```
//!
//! A custom loss and custom metrics are graphs too, with scores and labels as inputs.
//!
//! A network with a [`Task`](convoy_common::task::Task) takes its named inputs after the images,
//! and targets instead of labels. Multiple outputs are packed into one tensor with a row per
//! sample, which the loss, metrics and prediction graphs unpack.
//!
//! Values are indexed in order: first the inputs (`null` for the images), then the result of each
//! call. A call is `operator.overload` followed by all arguments. `{"at": 3}` refers to value 3,
//! `{"float": "1e-05"}` is a float, and `{"device": true}` is the device of the images.
//!
//! Operators besides libtorch's (builds that don't know the last two reject the file):
//!
//! - `number::…`: Python's arithmetic on sizes.
//! - `grad::enable`: `torch.set_grad_enabled`.
//! - `autocast::enable`: `false` computes in the arguments' types, `true` in the job's precision.
//! - `outputs::auxiliary`: in training, each row has the scores, then other inputs of the loss.
//!
//! **Invariant:** file contents are untrusted until validated, and the network that
//! [`NetworkFile::open`] returns has no dangling references.

mod aliasing;
mod built_in;
mod check;
mod deployment;
mod description;
pub mod example;
mod exporter;
mod file;
mod nondeterminism;
mod operators;
mod split;
#[cfg(test)]
mod tests;
mod weight_mapping;

use convoy_common::spec::ModelName;

pub use built_in::{BuiltInNetwork, Init, TensorSpec};
pub use convoy_common::task::MAX_FIELDS;
pub use description::{
    AUXILIARY, Call, Computation, Metric, Metrics, NetworkDescription, Preprocessing, StateEntry,
    StateTensor, TensorRole, Value, standard_metric_names,
};
pub use exporter::{EXPORTER, write_exporter};
pub use file::{NetworkError, NetworkFile, VERSION, conflicting_loss_error, model_task};
pub use operators::{OperatorNotAllowed, check_member_network};
pub use split::{BackboneSplit, pooling_splits};
pub use weight_mapping::{NewLayers, TensorSource, WeightMapping, WeightsMismatch};

/// The PyTorch source of a built-in network, for users who want to modify it.
#[must_use]
pub fn python_source(name: ModelName) -> String {
    let resnet = |depths: [u32; 4], bottleneck| {
        let bottleneck = if bottleneck { "True" } else { "False" };
        format!("ResNet(classes, {depths:?}, bottleneck={bottleneck})")
    };
    let model = match name {
        ModelName::SmallCnn => "SmallCnn(classes)".to_owned(),
        ModelName::Resnet18 => resnet([2, 2, 2, 2], false),
        ModelName::Resnet34 => resnet([3, 4, 6, 3], false),
        ModelName::Resnet50 => resnet([3, 4, 6, 3], true),
        ModelName::Resnet101 => resnet([3, 4, 23, 3], true),
        ModelName::Resnet152 => resnet([3, 8, 36, 3], true),
    };
    include_str!("built_in.py")
        .replace("return SmallCnn(classes)", &format!("return {model}"))
        .replace("small_cnn as", &format!("{name} as"))
}
