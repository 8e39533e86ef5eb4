//! By which names a file has the tensors of a network.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use convoy_checkpoint::{TensorDescription, WeightsFile};

/// The tensors of a file.
pub(super) struct Names<'a> {
    /// By their names without the prefix that all of the network's have: DataParallel's `module.`, Lightning's `model.`, one's own.
    bare: BTreeMap<String, TensorDescription<'a>>,
    /// Those without the prefix.
    beside: Vec<TensorDescription<'a>>,
}

impl<'a> Names<'a> {
    /// `known` are the names of the network.
    ///
    /// # Errors
    /// If the file has several such networks.
    pub(super) fn of(file: &'a WeightsFile, known: &BTreeSet<&str>) -> Result<Self, Vec<String>> {
        let name = |name: &'a str| match is_known(name, known) {
            true => Cow::Borrowed(name),
            false => usual(name),
        };
        let named = file.tensors().map(|tensor| (name(tensor.name), tensor));
        let named: Vec<(Cow<'a, str>, TensorDescription<'a>)> = named.collect();
        let prefix = prefix(named.iter().map(|(name, _)| &**name), known)?.to_owned();
        let mut names = Self {
            bare: BTreeMap::new(),
            beside: Vec::new(),
        };
        for (name, tensor) in named {
            match name.strip_prefix(&prefix) {
                Some(bare) => {
                    names.bare.insert(bare.to_owned(), tensor);
                }
                None => names.beside.push(tensor),
            }
        }
        Ok(names)
    }

    /// The tensor that the network calls so.
    pub(super) fn find(&self, name: &str) -> Option<TensorDescription<'a>> {
        self.bare.get(name).copied()
    }

    /// All that the network does not have; with the name that it could have there, if any.
    pub(super) fn others(
        &self,
        known: &BTreeSet<&str>,
    ) -> impl Iterator<Item = (Option<&str>, TensorDescription<'a>)> {
        let more = self.bare.iter();
        let more = more.filter(move |(bare, _)| !known.contains(bare.as_str()));
        let more = more.map(|(bare, tensor)| (Some(bare.as_str()), *tensor));
        more.chain(self.beside.iter().map(|tensor| (None, *tensor)))
    }
}

/// Whether the network has a tensor of this name, with a prefix or without.
fn is_known(name: &str, known: &BTreeSet<&str>) -> bool {
    let mut ends = name.match_indices('.').map(|(dot, _)| &name[dot + 1..]);
    known.contains(name) || ends.any(|end| known.contains(end))
}

/// What stands before most of the network's names. Each dot of each name is looked at once, so that no file takes long.
fn prefix<'n>(
    names: impl Iterator<Item = &'n str>,
    known: &BTreeSet<&str>,
) -> Result<&'n str, Vec<String>> {
    let mut found: BTreeMap<&str, usize> = BTreeMap::new();
    for name in names {
        let after_dots = name.match_indices('.').map(|(dot, _)| dot + 1);
        for start in after_dots.chain([0]) {
            if known.contains(&name[start..]) {
                *found.entry(&name[..start]).or_default() += 1;
            }
        }
    }
    let most = found.values().copied().max().unwrap_or_default();
    let mut best = found.iter().filter(|(_, count)| **count == most);
    match (best.next(), best.next()) {
        // The first in order is the empty one, if it is among them.
        (Some((one, _)), Some((other, _))) if !one.is_empty() => Err(vec![format!(
            "it has several such networks, whose names begin with {one:?} and {other:?}: save the one that is meant"
        )]),
        (best, _) => Ok(best.map_or("", |(prefix, _)| *prefix)),
    }
}

/// From what stands behind the name of a module.
type Rename = fn(&str) -> Option<String>;

/// torchvision's name of a tensor that Hugging Face's transformers call otherwise (`modeling_resnet.py`); nothing else differs.
fn usual(name: &str) -> Cow<'_, str> {
    let modules: [(&str, Rename); 3] = [
        ("embedder.embedder.", stem),
        ("encoder.stages.", stage),
        ("classifier.1.", |rest| Some(format!("fc.{rest}"))),
    ];
    let renamed = modules.into_iter().find_map(|(module, rename)| {
        let (before, rest) = name.split_once(module)?;
        let before = before.strip_suffix("resnet.").unwrap_or(before);
        Some(format!("{before}{}", rename(rest)?))
    });
    renamed.map_or(Cow::Borrowed(name), Cow::Owned)
}

fn stem(rest: &str) -> Option<String> {
    convolution(rest, "conv1", "bn1")
}

/// Of `0.layers.1.layer.2.convolution.weight` or `0.layers.0.shortcut.convolution.weight`.
fn stage(rest: &str) -> Option<String> {
    let (stage, rest) = rest.split_once(".layers.")?;
    let (block, rest) = rest.split_once('.')?;
    let next = |number: &str| Some(u64::from(number.parse::<u32>().ok()?) + 1);
    let layer = match rest.strip_prefix("shortcut.") {
        Some(rest) => convolution(rest, "downsample.0", "downsample.1")?,
        None => {
            let (index, rest) = rest.strip_prefix("layer.")?.split_once('.')?;
            let number = next(index)?;
            convolution(rest, &format!("conv{number}"), &format!("bn{number}"))?
        }
    };
    Some(format!("layer{}.{block}.{layer}", next(stage)?))
}

fn convolution(rest: &str, name: &str, norm: &str) -> Option<String> {
    let (what, of) = rest.split_once('.')?;
    match what {
        "convolution" => Some(format!("{name}.{of}")),
        "normalization" => Some(format!("{norm}.{of}")),
        _ => None,
    }
}
