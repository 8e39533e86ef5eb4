//! Represents a neural network as *graphs*: lists of calls to PyTorch's ATen operators, which a
//! worker runs without Python. A [`NetworkDescription`] has one graph for training and one for
//! evaluation, and may have others for its loss, metrics and predictions.
//!
//! Descriptions come from two sources:
//!
//! - [`BuiltInNetwork`] builds those of the networks that a job spec can name.
//! - [`NetworkFile`] opens a file that `convoy model export` has written from a PyTorch module.
//!
//! `description` documents the format of a graph. [`WeightMapping`] matches pretrained weights to
//! either kind of network.
//!
//! **Invariant:** file contents are untrusted until validated, and the network that
//! [`NetworkFile::open`] returns has no dangling references.

mod aliasing;
mod annotations;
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
pub use exporter::write_exporter;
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
    // The file defines all built-in networks and builds `SmallCnn`; make it build this one instead.
    include_str!("built_in.py")
        .replace("return SmallCnn(classes)", &format!("return {model}"))
        .replace("small_cnn as", &format!("{name} as"))
}
