//! Translates the tensor names in a weights file to the network's names, by stripping a common
//! prefix and converting Hugging Face names.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use convoy_checkpoint::{TensorDescription, WeightsFile};

/// A file's tensors, indexed by the names that the network uses.
pub(super) struct TensorIndex<'a> {
    /// Keyed by name without the common prefix, such as DataParallel's `module.` or Lightning's
    /// `model.`.
    by_name: BTreeMap<String, TensorDescription<'a>>,
    /// Tensors whose names lack that prefix.
    outside_prefix: Vec<TensorDescription<'a>>,
}

impl<'a> TensorIndex<'a> {
    /// # Errors
    /// If the file contains the network under several prefixes.
    pub(super) fn new(
        file: &'a WeightsFile,
        network_names: &BTreeSet<&str>,
    ) -> Result<Self, Vec<String>> {
        let translate = |name: &'a str| match is_known(name, network_names) {
            true => Cow::Borrowed(name),
            false => torchvision_name(name),
        };
        let named = file
            .tensors()
            .map(|tensor| (translate(tensor.name), tensor));
        let named: Vec<(Cow<'a, str>, TensorDescription<'a>)> = named.collect();
        let prefix =
            common_prefix(named.iter().map(|(name, _)| &**name), network_names)?.to_owned();
        let mut tensor_index = Self {
            by_name: BTreeMap::new(),
            outside_prefix: Vec::new(),
        };
        for (name, tensor) in named {
            match name.strip_prefix(&prefix) {
                Some(unprefixed) => {
                    tensor_index.by_name.insert(unprefixed.to_owned(), tensor);
                }
                None => tensor_index.outside_prefix.push(tensor),
            }
        }
        Ok(tensor_index)
    }

    /// Looks up a tensor by its name in the network.
    pub(super) fn find(&self, name: &str) -> Option<TensorDescription<'a>> {
        self.by_name.get(name).copied()
    }

    /// The tensors that the network lacks, each with its unprefixed name if it had the prefix.
    pub(super) fn extra_tensors(
        &self,
        network_names: &BTreeSet<&str>,
    ) -> impl Iterator<Item = (Option<&str>, TensorDescription<'a>)> {
        let extra = self.by_name.iter();
        let extra =
            extra.filter(move |(unprefixed, _)| !network_names.contains(unprefixed.as_str()));
        let extra = extra.map(|(unprefixed, tensor)| (Some(unprefixed.as_str()), *tensor));
        extra.chain(self.outside_prefix.iter().map(|tensor| (None, *tensor)))
    }
}

/// Whether `name`, possibly after removing a prefix, is one of the network's tensors.
fn is_known(name: &str, network_names: &BTreeSet<&str>) -> bool {
    let mut suffixes = name.match_indices('.').map(|(dot, _)| &name[dot + 1..]);
    network_names.contains(name) || suffixes.any(|suffix| network_names.contains(suffix))
}

/// Finds the prefix under which the file has the most of the network's tensors. Visits each dot of
/// each name once, to bound the time on any file.
fn common_prefix<'n>(
    names: impl Iterator<Item = &'n str>,
    network_names: &BTreeSet<&str>,
) -> Result<&'n str, Vec<String>> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for name in names {
        let after_dots = name.match_indices('.').map(|(dot, _)| dot + 1);
        for start in after_dots.chain([0]) {
            if network_names.contains(&name[start..]) {
                *counts.entry(&name[..start]).or_default() += 1;
            }
        }
    }
    let max_count = counts.values().copied().max().unwrap_or_default();
    let mut best = counts.iter().filter(|(_, count)| **count == max_count);
    match (best.next(), best.next()) {
        // A tie is an error unless it includes the empty prefix, which sorts first.
        (Some((first, _)), Some((second, _))) if !first.is_empty() => Err(vec![format!(
            "the file contains several matching models, under the prefixes {first:?} and {second:?}: save only the one that you want"
        )]),
        (best, _) => Ok(best.map_or("", |(prefix, _)| *prefix)),
    }
}

/// Converts the part of a tensor's name that follows the module prefix.
type Rename = fn(&str) -> Option<String>;

/// Converts a tensor name from Hugging Face's `modeling_resnet.py` to torchvision's. The two
/// networks differ only in names.
fn torchvision_name(name: &str) -> Cow<'_, str> {
    let modules: [(&str, Rename); 3] = [
        ("embedder.embedder.", rename_stem),
        ("encoder.stages.", rename_stage),
        ("classifier.1.", |rest| Some(format!("fc.{rest}"))),
    ];
    let renamed = modules.into_iter().find_map(|(module, rename)| {
        let (before, rest) = name.split_once(module)?;
        let before = before.strip_suffix("resnet.").unwrap_or(before);
        Some(format!("{before}{}", rename(rest)?))
    });
    renamed.map_or(Cow::Borrowed(name), Cow::Owned)
}

fn rename_stem(rest: &str) -> Option<String> {
    rename_conv_or_norm(rest, "conv1", "bn1")
}

/// Converts names like `0.layers.1.layer.2.convolution.weight` or
/// `0.layers.0.shortcut.convolution.weight`.
fn rename_stage(rest: &str) -> Option<String> {
    let (stage, rest) = rest.split_once(".layers.")?;
    let (block, rest) = rest.split_once('.')?;
    // Hugging Face counts stages and layers from 0, torchvision from 1.
    let one_based = |number: &str| Some(u64::from(number.parse::<u32>().ok()?) + 1);
    let layer = match rest.strip_prefix("shortcut.") {
        Some(rest) => rename_conv_or_norm(rest, "downsample.0", "downsample.1")?,
        None => {
            let (index, rest) = rest.strip_prefix("layer.")?.split_once('.')?;
            let number = one_based(index)?;
            rename_conv_or_norm(rest, &format!("conv{number}"), &format!("bn{number}"))?
        }
    };
    Some(format!("layer{}.{block}.{layer}", one_based(stage)?))
}

fn rename_conv_or_norm(rest: &str, conv: &str, norm: &str) -> Option<String> {
    let (kind, tensor) = rest.split_once('.')?;
    match kind {
        "convolution" => Some(format!("{conv}.{tensor}")),
        "normalization" => Some(format!("{norm}.{tensor}")),
        _ => None,
    }
}
