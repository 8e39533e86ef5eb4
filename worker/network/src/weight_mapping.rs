//! Maps the tensors of a pretrained weights file (`model.init`) onto a network.
//!
//! The file need not match exactly. It may lack the last layer, have extra tensors such as the
//! epoch number, or prefix its names.
//!
//! **Invariant:** each layer is either loaded completely or newly initialised, and only trailing
//! layers are newly initialised. Any other difference means that the file is for another network.

mod classes;
mod layers;
mod messages;
mod names;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use convoy_checkpoint::WeightsFile;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::spec::{ModelName, ModelSpec, NetworkSource};

use crate::{BuiltInNetwork, NetworkError, NetworkFile};
use classes::ClassMatch;
use layers::compare;
use messages::{TruncatedList, mismatch_hint};

/// Which tensors a network loads from a file. `Display` gives a summary to print after the file's
/// name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WeightMapping {
    /// Keyed by the tensor's name in the network.
    pub sources: BTreeMap<String, TensorSource>,
    /// The layers that start from random weights, if there are any.
    pub new_layers: Option<NewLayers>,
    /// Names of the file's tensors that are not loaded.
    pub unused: Vec<String>,
    /// Whether layers that are not loaded keep the weights of `model.file` instead of random ones.
    pub keeps_existing_weights: bool,
    /// The name of the layer or module that produces the network's outputs.
    head: Option<String>,
    /// Set by [`Self::match_classes`].
    classes: Option<ClassMatch>,
}

/// How to load one of the network's tensors from the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TensorSource {
    /// The tensor's name in the file.
    pub name: String,
    /// Whether to sum the RGB kernels, because the network takes greyscale images.
    pub sums_channels: bool,
    /// If classes are matched by name: each output's row in the file, or `None` for a new class.
    pub rows: Option<Vec<Option<i64>>>,
}

/// Which layers are not loaded from the file, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NewLayers {
    /// The file's last layer has a different number of classes.
    ClassCountDiffers {
        /// Classes in the file.
        found: usize,
        /// Classes of the network.
        classes: usize,
    },
    /// The file's last layer has the same number of classes, but with other names.
    ClassNamesDiffer,
    /// The file lacks the last layer.
    LastMissing,
    /// The file lacks the named layer and all after it.
    MissingFrom(String),
}

/// The weights file belongs to a different network.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct WeightsMismatch(#[source] Diagnostic);

impl WeightMapping {
    /// Compares names, types and shapes of `file` with the network of `spec`; `images` is channels,
    /// height, width.
    ///
    /// # Errors
    /// If the file belongs to a different network, or `model.file` can't be read.
    pub fn new(
        spec: &ModelSpec,
        images: [usize; 3],
        file: &WeightsFile,
    ) -> Result<Self, NetworkError> {
        let mismatch = |differences: Vec<String>, network: String, hint: String| {
            let headline = format!("{} does not fit {network}", file.path().display());
            let diagnostic = Diagnostic::error(Code::INVALID_MODEL, headline)
                .cause(TruncatedList(&differences, "difference"))
                .hint(hint);
            NetworkError::WeightsMismatch(Box::new(WeightsMismatch(diagnostic)))
        };
        match spec.network() {
            NetworkSource::BuiltIn(name) => {
                map_built_in(name, spec, images, file).map_err(|diffs| {
                    let network = format!("model.name {name} with {} classes", spec.outputs());
                    mismatch(diffs, network, mismatch_hint(spec, images, file))
                })
            }
            NetworkSource::File(path) => {
                let network_file = NetworkFile::open(path)?;
                let mapping = compare(
                    &network_file.state(),
                    network_file.network.head.as_deref(),
                    file,
                );
                let hint =
                    "use weights saved from this architecture, or remove model.init".to_owned();
                let network = format!("model.file {}", path.display());
                Ok(Self {
                    keeps_existing_weights: true,
                    ..mapping.map_err(|diffs| mismatch(diffs, network, hint))?
                })
            }
        }
    }
}

fn map_built_in(
    name: ModelName,
    spec: &ModelSpec,
    images: [usize; 3],
    file: &WeightsFile,
) -> Result<WeightMapping, Vec<String>> {
    let built_in = BuiltInNetwork::new(name, spec, images);
    compare(&built_in.state(), built_in.network.head.as_deref(), file)
}

/// Returns `layer1.0.bn1` for `layer1.0.bn1.weight`.
fn layer_of(name: &str) -> &str {
    name.rsplit_once('.').map_or(name, |(layer, _)| layer)
}

/// Returns `layer1` for `layer1.0.bn1.weight`.
fn module_of(name: &str) -> &str {
    name.split_once('.').map_or(name, |(module, _)| module)
}
