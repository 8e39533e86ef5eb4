//! Networks as graphs: the built-in ones ([`BuiltIn`]), and files that `convoy model export` writes
//! (`exporter/convoy_export`).
//!
//! A network file is a safetensors file: the weights under their names in the module's `state_dict()`, and in the metadata, as `convoy_network`, the
//! computation as JSON ([`Description`]). It holds no code: a computation is a list of ATen calls, once for training and once for evaluation.
//!
//! ```json
//! {"inputs": [null, "fc.weight", "fc.bias"], "calls": [["aten::relu", {"at": 0}], ["aten::linear", {"at": 3}, {"at": 1}, {"at": 2}]], "output": 4}
//! ```
//!
//! A loss of its own, and its own metrics, are such lists too, from scores and labels.
//!
//! A network with a [`Task`](convoy_common::task::Task) takes its named inputs after the images, and its targets in the place of labels. Several
//! outputs travel as one tensor, a row for each sample, which the calls of loss, metrics and predictions take apart again.
//!
//! Places are numbered: first the inputs, `null` for the images, then what each call makes. A call is the name of its operator, with the overload
//! behind a dot, and a value for everything that it takes: `{"at": 3}` is what place 3 holds, `{"float": "1e-05"}` a number that is not whole,
//! `{"device": true}` where the images are. Operators beside those of libtorch: `number::…` is Python's arithmetic on sizes, `grad::enable` is
//! `torch.set_grad_enabled`. After `["autocast::enable", false]` calls compute in the types of their arguments, until
//! `["autocast::enable", true]` returns to the job's precision; builds that don't know it refuse the file. So they do with
//! `["outputs::auxiliary"]`: in training, each row of that classifier has its scores and then all else that its loss takes.
//!
//! **Invariant:** nothing in a file is believed before it is checked, and what [`NetworkFile::open`] returns refers to nothing that is not there.

mod aliasing;
mod built_in;
mod check;
mod deployment;
mod description;
pub mod example;
mod exporter;
mod file;
mod fit;
mod operators;
mod split;
#[cfg(test)]
mod tests;
mod varying;

use convoy_common::spec::ModelName;

pub use built_in::{BuiltIn, Init, NewTensor};
pub use convoy_common::task::MAX_FIELDS;
pub use description::{
    AUXILIARY, Call, Computation, Description, Metric, Metrics, Preparation, Role, StateEntry,
    StateTensor, Value, standard_metric_names,
};
pub use exporter::{EXPORTER, write_exporter};
pub use file::{NetworkError, NetworkFile, VERSION, task_of, two_losses};
pub use fit::{Anew, Fit, Misfit, Source};
pub use operators::{OperatorNotAllowed, check_member_network};
pub use split::{Split, poolings};

/// The Python of a built-in network, for people who want to change it.
#[must_use]
pub fn python_of(name: ModelName) -> String {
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
