//! Compares a network with a pretrained weights file, layer by layer. The *head* is the part of the
//! network that produces its outputs, usually the last layer.

use std::collections::{BTreeMap, BTreeSet};

use convoy_checkpoint::{TensorDescription, WeightsFile};

use super::names::TensorIndex;
use super::{NewLayers, TensorSource, WeightMapping, layer_of, module_of};
use crate::StateEntry;

/// Returns the mapping, or all differences if the file does not match.
pub(super) fn compare(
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
    // The file may lack trailing layers, but not all layers: in that case none counts as `missing`,
    // so that the loop below reports each as a difference.
    let last_present = layers.iter().rposition(|layer| !layer.is_absent);
    let first_missing = last_present.map_or(layers.len(), |index| index + 1);
    let (present, missing) = layers.split_at(first_missing);
    let mut mapping = WeightMapping {
        sources: BTreeMap::new(),
        new_layers: None,
        unused: Vec::new(),
        keeps_existing_weights: false,
        head: head.map(str::to_owned),
        classes: None,
    };
    let mut differences = Vec::new();
    for layer in present {
        // Only the head may have a different number of outputs. It is then newly initialised.
        if layer.class_change.is_some() && layer.is_in(head) {
            mapping.new_layers.clone_from(&layer.class_change);
            continue;
        }
        match &layer.sources {
            Ok(sources) => mapping.sources.extend(sources.iter().cloned()),
            Err(layer_differences) => differences.extend_from_slice(layer_differences),
        }
    }
    match missing {
        [] => {}
        [_] => mapping.new_layers = Some(NewLayers::LastMissing),
        [first, ..] => mapping.new_layers = Some(NewLayers::MissingFrom(first.name.to_owned())),
    }

    // Tensors that only the file has are ignored, unless they are inside one of the network's
    // modules, which means that the file is for a deeper network. On a mismatch, all are listed.
    let modules: BTreeSet<&str> = layers.iter().map(|layer| module_of(layer.name)).collect();
    let is_extra_layer = |unprefixed: &str| {
        modules.contains(module_of(unprefixed)) && Some(module_of(unprefixed)) != head
    };
    let is_mismatch = !differences.is_empty() || mapping.sources.is_empty();
    for (unprefixed, extra) in tensor_index.extra_tensors(&network_names) {
        if is_mismatch || unprefixed.is_some_and(is_extra_layer) {
            let (name, dtype) = (extra.name.escape_debug(), extra.dtype.name());
            differences.push(format!(
                "{name} ({dtype} {:?}) is only in the file",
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
    /// Whether this layer is `module` itself, or inside that top-level module.
    fn is_in(&self, module: Option<&str>) -> bool {
        module == Some(self.name) || module == Some(module_of(self.name))
    }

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
        return Err(format!(
            "{name} (F32 {expected:?}) is missing from the file"
        ));
    };
    // A network for greyscale images can use RGB kernels by summing their three channels.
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
    let [(file_weight, network_weight), (file_bias, _)] = shapes else {
        return None;
    };
    let (&found, file_inputs) = file_weight.split_first()?;
    let (&classes, network_inputs) = network_weight.split_first()?;
    let has_same_inputs = !file_inputs.is_empty() && file_inputs == network_inputs;
    let only_outputs_differ = found != classes && has_same_inputs && **file_bias == [found];
    only_outputs_differ.then_some(NewLayers::ClassCountDiffers { found, classes })
}
