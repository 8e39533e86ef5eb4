//! Maps the tensors of a pretrained weights file (`model.init`) onto a network.
//!
//! The file need not match exactly: it may lack the last layer, have extras such as the epoch or
//! the loss, or prefix its names.
//!
//! **Invariant:** each layer is either loaded completely or newly initialised, and only trailing
//! layers are newly initialised. Any other difference means that the file is for another network.

mod classes;
mod names;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::PathBuf;

use convoy_checkpoint::{TensorDescription, WeightsFile};
use convoy_common::spec::{ModelName, ModelSpec, NetworkSource, Stem};

use crate::built_in::HEAD;
use crate::{BuiltInNetwork, NetworkError, NetworkFile, StateEntry};
use classes::ClassMatch;
use names::TensorIndex;

/// Maximum differences or names in a message. Another network's file differs everywhere, and a few
/// are enough to identify it.
const MAX_LISTED: usize = 5;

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
    head: Option<String>,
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
#[error("{} does not fit {network}: {}; {hint}", file.display(), TruncatedList(differences, "difference"))]
pub struct WeightsMismatch {
    file: PathBuf,
    /// The network as the job spec names it.
    network: String,
    /// In the order of the network's tensors.
    differences: Vec<String>,
    hint: String,
}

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
        let mismatch = |differences, network, hint| {
            NetworkError::WeightsMismatch(Box::new(WeightsMismatch {
                file: file.path().to_owned(),
                network,
                differences,
                hint,
            }))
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
                let hint = "use weights of this network, or leave model.init out".to_owned();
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

/// Returns the mapping, or all differences if the file does not match.
fn compare(
    state: &[StateEntry],
    head: Option<&str>,
    file: &WeightsFile,
) -> Result<WeightMapping, Vec<String>> {
    let network_names: BTreeSet<&str> = state.iter().map(|entry| entry.name.as_str()).collect();
    let tensor_index = TensorIndex::new(file, &network_names)?;
    let layers = state.chunk_by(|previous, next| layer_of(&previous.name) == layer_of(&next.name));
    let layers: Vec<Layer<'_>> = layers
        .map(|entries| Layer::new(entries, &tensor_index))
        .collect();
    // If the file has none of the layers, report them all as missing.
    let last = layers.iter().rposition(|layer| !layer.is_absent);
    let present_len = last.map_or(layers.len(), |last| last + 1);
    let mut mapping = WeightMapping {
        sources: BTreeMap::new(),
        new_layers: None,
        unused: Vec::new(),
        keeps_existing_weights: false,
        head: head.map(str::to_owned),
        classes: None,
    };
    let mut differences = Vec::new();
    for layer in &layers[..present_len] {
        match (&layer.class_change, &layer.sources) {
            (Some(new_layers), _)
                if [layer.name, module_of(layer.name)]
                    .map(Some)
                    .contains(&head) =>
            {
                mapping.new_layers = Some(new_layers.clone())
            }
            (_, Ok(sources)) => mapping.sources.extend(sources.iter().cloned()),
            (_, Err(layer_differences)) => differences.extend(layer_differences.iter().cloned()),
        }
    }
    if let Some(missing) = layers.get(present_len) {
        let is_last = present_len + 1 == layers.len();
        let from = || NewLayers::MissingFrom(missing.name.to_owned());
        mapping.new_layers = Some(if is_last {
            NewLayers::LastMissing
        } else {
            from()
        });
    }
    let modules: BTreeSet<&str> = layers.iter().map(|layer| module_of(layer.name)).collect();
    let is_extra_layer = |unprefixed: &str| {
        modules.contains(module_of(unprefixed)) && Some(module_of(unprefixed)) != head
    };
    let is_mismatch = !differences.is_empty() || mapping.sources.is_empty();
    for (unprefixed, extra) in tensor_index.extra_tensors(&network_names) {
        if is_mismatch || unprefixed.is_some_and(is_extra_layer) {
            let (name, dtype) = (extra.name.escape_debug(), extra.dtype.name());
            differences.push(format!(
                "{name}, {dtype} {:?}, is only in the file",
                extra.shape
            ));
        } else {
            mapping.unused.push(extra.name.to_owned());
        }
    }
    if differences.is_empty() && !is_mismatch {
        Ok(mapping)
    } else {
        Err(differences)
    }
}

/// Returns `layer1.0.bn1` for `layer1.0.bn1.weight`.
fn layer_of(name: &str) -> &str {
    name.rsplit_once('.').map_or(name, |(layer, _)| layer)
}

/// Returns `layer1` for `layer1.0.bn1.weight`.
fn module_of(name: &str) -> &str {
    name.split_once('.').map_or(name, |(module, _)| module)
}

/// A layer of the network, compared with the file.
struct Layer<'a> {
    name: &'a str,
    /// Whether the file has none of the layer's tensors.
    is_absent: bool,
    /// The source for each of the network's tensor names, or the differences.
    sources: Result<Vec<(String, TensorSource)>, Vec<String>>,
    /// Set for a linear or convolutional layer that differs from the file only in its number of
    /// outputs.
    class_change: Option<NewLayers>,
}

impl<'a> Layer<'a> {
    /// Skips entries without a shape, such as step counters, which are never loaded.
    fn new(entries: &'a [StateEntry], tensor_index: &TensorIndex<'_>) -> Self {
        let (mut sources, mut differences) = (Vec::new(), Vec::new());
        let mut shapes = Vec::new();
        for StateEntry { name, shape } in entries {
            let Some(expected) = shape else { continue };
            let tensor = tensor_index.find(name);
            shapes.extend(tensor.map(|tensor| (tensor.shape, expected.as_slice())));
            match match_tensor(name, expected, tensor) {
                Ok(source) => sources.push((name.clone(), source)),
                Err(difference) => differences.push(difference),
            }
        }
        Self {
            name: layer_of(&entries[0].name),
            is_absent: shapes.is_empty(),
            class_change: class_count_change(&shapes),
            sources: if differences.is_empty() {
                Ok(sources)
            } else {
                Err(differences)
            },
        }
    }
}

fn match_tensor(
    name: &str,
    expected: &[usize],
    found: Option<TensorDescription<'_>>,
) -> Result<TensorSource, String> {
    let Some(found) = found else {
        return Err(format!("{name}, F32 {expected:?}, is missing in the file"));
    };
    let sums_channels = match (found.shape, expected) {
        ([outputs, 3, kernel @ ..], [expected_outputs, 1, expected_kernel @ ..]) => {
            outputs == expected_outputs && kernel == expected_kernel
        }
        _ => false,
    };
    if found.dtype.is_float() && (sums_channels || found.shape == expected) {
        return Ok(TensorSource {
            name: found.name.to_owned(),
            sums_channels,
            rows: None,
        });
    }
    let name_in_file = match found.name == name {
        true => String::new(),
        false => format!(" ({})", found.name.escape_debug()),
    };
    Err(format!(
        "{name}{name_in_file} is {} {:?} in the file and F32 {expected:?} in the model",
        found.dtype.name(),
        found.shape
    ))
}

/// Detects a layer that differs only in its number of outputs. `shapes` holds `(file, network)`
/// pairs for the weight and the bias.
fn class_count_change(shapes: &[(&[usize], &[usize])]) -> Option<NewLayers> {
    let [
        ([outputs, inputs @ ..], [classes, expected_inputs @ ..]),
        ([biases], _),
    ] = shapes
    else {
        return None;
    };
    let only_outputs_differ =
        outputs != classes && !inputs.is_empty() && inputs == expected_inputs && biases == outputs;
    only_outputs_differ.then_some(NewLayers::ClassCountDiffers {
        found: *outputs,
        classes: *classes,
    })
}

/// Suggests a fix, naming the built-in network that the file matches if there is one.
fn mismatch_hint(spec: &ModelSpec, images: [usize; 3], file: &WeightsFile) -> String {
    let candidates = [Stem::Imagenet, Stem::Cifar].into_iter().flat_map(|stem| {
        let candidate = ModelSpec {
            stem,
            ..spec.clone()
        };
        ModelName::ALL.map(|name| (name, candidate.clone()))
    });
    let fits = |(name, candidate): &(ModelName, ModelSpec)| {
        let mapping = map_built_in(*name, candidate, images, file);
        let lacks_backbone = |new_layers: &NewLayers| matches!(new_layers, NewLayers::MissingFrom(layer) if module_of(layer) != HEAD);
        mapping.is_ok_and(|mapping| !mapping.new_layers.as_ref().is_some_and(lacks_backbone))
    };
    let mut matching = candidates.filter(fits);
    match matching.next() {
        Some((name, candidate)) => {
            let stem = match candidate.stem {
                Stem::Imagenet => "without model.stem",
                Stem::Cifar => "with model.stem = \"cifar\"",
            };
            format!("it fits model.name = \"{name}\" {stem}")
        }
        None => "set model.name and model.stem to the file's architecture, use images with the same number of channels, or leave \
                 model.init out"
            .to_owned(),
    }
}

/// Displays the first few items, then "and N more" with the given noun.
struct TruncatedList<'a>(&'a [String], &'static str);

impl fmt::Display for TruncatedList<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(items, noun) = self;
        f.write_str(&items[..items.len().min(MAX_LISTED)].join("; "))?;
        match items.len().saturating_sub(MAX_LISTED) {
            0 => Ok(()),
            1 => write!(f, "; and 1 more {noun}"),
            more => write!(f, "; and {more} more {noun}s"),
        }
    }
}

impl fmt::Display for WeightMapping {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.sources.len() {
            1 => f.write_str("1 tensor")?,
            tensors => write!(f, "{tensors} tensors")?,
        }
        if self.sources.values().any(|source| source.sums_channels) {
            f.write_str("; kernels for red, green and blue are added up, as the images are grey")?;
        }
        let (singular, plural) = match self.keeps_existing_weights {
            true => (
                "keeps the weights of model.file",
                "keep the weights of model.file",
            ),
            false => ("is newly initialised", "start from random weights"),
        };
        match &self.new_layers {
            None => {}
            Some(NewLayers::ClassCountDiffers { found, classes }) => write!(
                f,
                "; the last layer {singular}, as the file has {found} classes and model.classes is {classes}"
            )?,
            Some(NewLayers::ClassNamesDiffer) => write!(
                f,
                "; the last layer {singular}, as the file has other classes"
            )?,
            Some(NewLayers::LastMissing) => {
                write!(f, "; the last layer {singular}, as the file has none")?
            }
            Some(NewLayers::MissingFrom(layer)) => {
                write!(
                    f,
                    "; all layers from {layer} on {plural}, as the file lacks them"
                )?;
            }
        }
        if let Some(classes) = &self.classes {
            write!(f, "; {classes}")?;
        }
        if self.unused.is_empty() {
            return Ok(());
        }
        let names = self.unused.iter();
        let names: Vec<String> = names.map(|name| name.escape_debug().to_string()).collect();
        write!(f, "; left out: {}", TruncatedList(&names, "tensor"))
    }
}
