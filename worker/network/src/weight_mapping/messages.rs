//! Describes to the user which pretrained weights were loaded, or how to fix a file that does not
//! fit the network.

use std::fmt;

use convoy_checkpoint::WeightsFile;
use convoy_common::spec::{ModelName, ModelSpec, Stem};

use super::{NewLayers, WeightMapping, map_built_in, module_of};
use crate::built_in::HEAD;

/// Maximum differences or names in a message. Another network's file differs everywhere, and a few
/// are enough to identify it.
const MAX_LISTED: usize = 5;

/// Suggests a fix, naming the built-in network that the file matches if there is one.
pub(super) fn mismatch_hint(spec: &ModelSpec, images: [usize; 3], file: &WeightsFile) -> String {
    let candidates = [Stem::Imagenet, Stem::Cifar].into_iter().flat_map(|stem| {
        let candidate = ModelSpec {
            stem,
            ..spec.clone()
        };
        ModelName::ALL.map(|name| (name, candidate.clone()))
    });
    let fits = |(name, candidate): &(ModelName, ModelSpec)| {
        let Ok(mapping) = map_built_in(*name, candidate, images, file) else {
            return false;
        };
        // A file fits only if it has the whole backbone; it may lack the head.
        let Some(NewLayers::MissingFrom(first_missing)) = &mapping.new_layers else {
            return true;
        };
        module_of(first_missing) == HEAD
    };
    let mut matching = candidates.filter(fits);
    match matching.next() {
        Some((name, candidate)) => {
            let stem = match candidate.stem {
                Stem::Imagenet => "leave model.stem unset",
                Stem::Cifar => "model.stem = \"cifar\"",
            };
            format!("these are {name} weights, so set model.name = \"{name}\" and {stem}")
        }
        None => "set model.name and model.stem to the file's architecture, use images with the same number of channels, or remove model.init"
            .to_owned(),
    }
}

/// Displays the first few items, then "and N more" with the given noun.
pub(super) struct TruncatedList<'a>(pub(super) &'a [String], pub(super) &'static str);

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
            f.write_str("; the RGB input kernels are summed, as the images are greyscale")?;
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
                "; the last layer {singular}, as the file has different classes"
            )?,
            Some(NewLayers::LastMissing) => write!(
                f,
                "; the last layer {singular}, as the file has no weights for it"
            )?,
            Some(NewLayers::MissingFrom(layer)) => {
                write!(
                    f,
                    "; all layers from {layer} onwards {plural}, as the file lacks them"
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
