//! Which tensors of a file a network starts from.
//!
//! People save more and less than a network: a backbone without its last layer, the epoch, the loss, names with a prefix. So the file
//! need not have the network's tensors exactly. **Invariant:** a layer starts from all that the file should have of it, or anew; and the
//! layers that start from random weights are the last ones. Whatever else differs means another network.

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
use crate::{BuiltIn, NetworkError, NetworkFile, StateEntry};
use classes::ClassMatch;
use names::Names;

/// Of differences and of names: a file of another network differs everywhere, and these are enough to tell which it is.
const SHOWN: usize = 5;

/// What a network takes from a file. Shown, it is a sentence's end after the name of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fit {
    /// By the network's name of a tensor, where it comes from.
    pub sources: BTreeMap<String, Source>,
    /// The layers that start from random weights, if there are any.
    pub anew: Option<Anew>,
    /// What else the file has, by its own names.
    pub left_out: Vec<String>,
    /// Whether layers that don't come from the file keep weights from elsewhere, instead of random ones.
    pub keeps_others: bool,
    head: Option<String>,
    classes: Option<ClassMatch>,
}

/// A tensor of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    /// Its name there.
    pub name: String,
    /// Whether its kernels for red, green and blue are to be added up: the network gets grey pictures.
    pub is_summed: bool,
    /// Where classes are matched by name: for each output its row in the file, if it has one.
    pub rows: Option<Vec<Option<i64>>>,
}

/// Layers that don't come from the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Anew {
    /// The last one, which is for other classes there.
    Classes {
        /// Classes in the file.
        found: usize,
        /// Classes of the network.
        classes: usize,
    },
    /// The last one, which is for as many classes of other names there.
    OtherNames,
    /// The last one, which the file lacks.
    Last,
    /// This one and all after it, which the file lacks.
    From(String),
}

/// A file of another network.
#[derive(Debug, thiserror::Error)]
#[error("{} does not fit {network}: {}; {advice}", file.display(), Shown(differences, "difference"))]
pub struct Misfit {
    file: PathBuf,
    /// As its spec says it.
    network: String,
    /// In the order of the network.
    differences: Vec<String>,
    /// What to do.
    advice: String,
}

impl Fit {
    /// Compares names, types and shapes of `file` with the network of `spec`; `images` is channels,
    /// height, width.
    ///
    /// # Errors
    /// If the file is of another network, or `model.file` can't be read.
    pub fn new(
        spec: &ModelSpec,
        images: [usize; 3],
        file: &WeightsFile,
    ) -> Result<Self, NetworkError> {
        let misfit = |differences, network, advice| {
            NetworkError::Misfit(Box::new(Misfit {
                file: file.path().to_owned(),
                network,
                differences,
                advice,
            }))
        };
        match spec.network() {
            NetworkSource::BuiltIn(name) => built_in(name, spec, images, file).map_err(|found| {
                let network = format!("model.name {name} with {} classes", spec.outputs());
                misfit(found, network, advice(spec, images, file))
            }),
            NetworkSource::File(path) => {
                let own = NetworkFile::open(path)?;
                let fit = compare(&own.state(), own.network.head.as_deref(), file);
                let advice = "name weights of this network, or leave model.init out".to_owned();
                let network = format!("model.file {}", path.display());
                Ok(Self {
                    keeps_others: true,
                    ..fit.map_err(|found| misfit(found, network, advice))?
                })
            }
        }
    }
}

fn built_in(
    name: ModelName,
    spec: &ModelSpec,
    images: [usize; 3],
    file: &WeightsFile,
) -> Result<Fit, Vec<String>> {
    let built_in = BuiltIn::new(name, spec, images);
    compare(&built_in.state(), built_in.network.head.as_deref(), file)
}

/// What fits, or all that differs.
fn compare(
    state: &[StateEntry],
    head: Option<&str>,
    file: &WeightsFile,
) -> Result<Fit, Vec<String>> {
    let known: BTreeSet<&str> = state.iter().map(|entry| entry.name.as_str()).collect();
    let names = Names::of(file, &known)?;
    let layers = state.chunk_by(|one, next| layer_of(&one.name) == layer_of(&next.name));
    let layers: Vec<Layer<'_>> = layers.map(|entries| Layer::of(entries, &names)).collect();
    // A file that has nothing of the network lacks everything.
    let last = layers.iter().rposition(|layer| !layer.is_absent);
    let there = last.map_or(layers.len(), |last| last + 1);
    let mut fit = Fit {
        sources: BTreeMap::new(),
        anew: None,
        left_out: Vec::new(),
        keeps_others: false,
        head: head.map(str::to_owned),
        classes: None,
    };
    let mut differences = Vec::new();
    for layer in &layers[..there] {
        match (&layer.classes, &layer.sources) {
            (Some(anew), _)
                if [layer.name, module_of(layer.name)]
                    .map(Some)
                    .contains(&head) =>
            {
                fit.anew = Some(anew.clone())
            }
            (_, Ok(sources)) => fit.sources.extend(sources.iter().cloned()),
            (_, Err(found)) => differences.extend(found.iter().cloned()),
        }
    }
    if let Some(missing) = layers.get(there) {
        let is_last = there + 1 == layers.len();
        let from = || Anew::From(missing.name.to_owned());
        fit.anew = Some(if is_last { Anew::Last } else { from() });
    }
    let modules: BTreeSet<&str> = layers.iter().map(|layer| module_of(layer.name)).collect();
    let is_more = |bare: &str| modules.contains(module_of(bare)) && Some(module_of(bare)) != head;
    let is_wrong = !differences.is_empty() || fit.sources.is_empty();
    for (bare, extra) in names.others(&known) {
        if is_wrong || bare.is_some_and(is_more) {
            let (name, dtype) = (extra.name.escape_debug(), extra.dtype.name());
            differences.push(format!(
                "{name}, {dtype} {:?}, is only in the file",
                extra.shape
            ));
        } else {
            fit.left_out.push(extra.name.to_owned());
        }
    }
    if differences.is_empty() && !is_wrong {
        Ok(fit)
    } else {
        Err(differences)
    }
}

/// `layer1.0.bn1` of `layer1.0.bn1.weight`.
fn layer_of(name: &str) -> &str {
    name.rsplit_once('.').map_or(name, |(layer, _)| layer)
}

/// `layer1` of the same.
fn module_of(name: &str) -> &str {
    name.split_once('.').map_or(name, |(module, _)| module)
}

/// A layer of the network, compared with the file.
struct Layer<'a> {
    name: &'a str,
    /// Whether the file has nothing of it.
    is_absent: bool,
    /// By the network's names, or what differs.
    sources: Result<Vec<(String, Source)>, Vec<String>>,
    /// Set if it is a linear layer or a convolution with other outputs in the file, and the same otherwise.
    classes: Option<Anew>,
}

impl<'a> Layer<'a> {
    /// Counters of training steps are the network's own.
    fn of(entries: &'a [StateEntry], names: &Names<'_>) -> Self {
        let (mut sources, mut differences) = (Vec::new(), Vec::new());
        let mut found = Vec::new();
        for StateEntry { name, shape } in entries {
            let Some(needed) = shape else { continue };
            let tensor = names.find(name);
            found.extend(tensor.map(|tensor| (tensor.shape, needed.as_slice())));
            match source(name, needed, tensor) {
                Ok(source) => sources.push((name.clone(), source)),
                Err(difference) => differences.push(difference),
            }
        }
        Self {
            name: layer_of(&entries[0].name),
            is_absent: found.is_empty(),
            classes: other_classes(&found),
            sources: if differences.is_empty() {
                Ok(sources)
            } else {
                Err(differences)
            },
        }
    }
}

fn source(
    name: &str,
    needed: &[usize],
    found: Option<TensorDescription<'_>>,
) -> Result<Source, String> {
    let Some(found) = found else {
        return Err(format!("{name}, F32 {needed:?}, is missing in the file"));
    };
    let is_summed = match (found.shape, needed) {
        ([outputs, 3, sides @ ..], [wanted, 1, others @ ..]) => {
            outputs == wanted && sides == others
        }
        _ => false,
    };
    if found.dtype.is_float() && (is_summed || found.shape == needed) {
        return Ok(Source {
            name: found.name.to_owned(),
            is_summed,
            rows: None,
        });
    }
    let there = match found.name == name {
        true => String::new(),
        false => format!(" ({})", found.name.escape_debug()),
    };
    Err(format!(
        "{name}{there} is {} {:?} in the file and F32 {needed:?} in the model",
        found.dtype.name(),
        found.shape
    ))
}

/// Of weights and a bias, each as it is in the file and in the network.
fn other_classes(found: &[(&[usize], &[usize])]) -> Option<Anew> {
    let [
        ([outputs, inputs @ ..], [classes, same @ ..]),
        ([biases], _),
    ] = found
    else {
        return None;
    };
    let is_other = outputs != classes && !inputs.is_empty() && inputs == same && biases == outputs;
    is_other.then_some(Anew::Classes {
        found: *outputs,
        classes: *classes,
    })
}

/// Names the network that the file is of, if it is one of ours.
fn advice(spec: &ModelSpec, images: [usize; 3], file: &WeightsFile) -> String {
    let others = [Stem::Imagenet, Stem::Cifar].into_iter().flat_map(|stem| {
        let other = ModelSpec {
            stem,
            ..spec.clone()
        };
        ModelName::ALL.map(|name| (name, other.clone()))
    });
    let fits = |(name, other): &(ModelName, ModelSpec)| {
        let fit = built_in(*name, other, images, file);
        let lacks_backbone =
            |anew: &Anew| matches!(anew, Anew::From(layer) if module_of(layer) != HEAD);
        fit.is_ok_and(|fit| !fit.anew.as_ref().is_some_and(lacks_backbone))
    };
    let mut fitting = others.filter(fits);
    match fitting.next() {
        Some((name, other)) => {
            let stem = match other.stem {
                Stem::Imagenet => "without model.stem",
                Stem::Cifar => "with model.stem = \"cifar\"",
            };
            format!("it fits model.name = \"{name}\" {stem}")
        }
        None => "name the network that the file is of in model.name and model.stem, use images of as many channels, or leave \
                 model.init out"
            .to_owned(),
    }
}

/// The first of several things, and how many more there are.
struct Shown<'a>(&'a [String], &'static str);

impl fmt::Display for Shown<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(all, noun) = self;
        f.write_str(&all[..all.len().min(SHOWN)].join("; "))?;
        match all.len().saturating_sub(SHOWN) {
            0 => Ok(()),
            1 => write!(f, "; and 1 more {noun}"),
            more => write!(f, "; and {more} more {noun}s"),
        }
    }
}

impl fmt::Display for Fit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.sources.len() {
            1 => f.write_str("1 tensor")?,
            tensors => write!(f, "{tensors} tensors")?,
        }
        if self.sources.values().any(|source| source.is_summed) {
            f.write_str("; kernels for red, green and blue are added up, as the images are grey")?;
        }
        let (one, several) = match self.keeps_others {
            true => (
                "keeps the weights of model.file",
                "keep the weights of model.file",
            ),
            false => ("is newly initialised", "start from random weights"),
        };
        match &self.anew {
            None => {}
            Some(Anew::Classes { found, classes }) => write!(
                f,
                "; the last layer {one}, as the file has {found} classes and model.classes is {classes}"
            )?,
            Some(Anew::OtherNames) => {
                write!(f, "; the last layer {one}, as the file has other classes")?
            }
            Some(Anew::Last) => write!(f, "; the last layer {one}, as the file has none")?,
            Some(Anew::From(layer)) => {
                write!(
                    f,
                    "; all layers from {layer} on {several}, as the file lacks them"
                )?;
            }
        }
        if let Some(classes) = &self.classes {
            write!(f, "; {classes}")?;
        }
        if self.left_out.is_empty() {
            return Ok(());
        }
        let names = self.left_out.iter();
        let names: Vec<String> = names.map(|name| name.escape_debug().to_string()).collect();
        write!(f, "; left out: {}", Shown(&names, "tensor"))
    }
}
