//! An open network file.

use std::path::{Path, PathBuf};

use convoy_checkpoint::{CheckpointError, NETWORK_KEY, OwnedTensor, WeightsFile};
use convoy_common::spec::{ModelSpec, NetworkSource};
use convoy_common::task::Task;
use serde::Deserialize;

use crate::built_in::BuiltIn;
use crate::check::check;
use crate::description::{Description, Role, StateEntry, StateTensor};
use crate::fit::Misfit;

/// The version of the format that is read.
pub const VERSION: u32 = 1;

/// Why a network can't be used.
#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    /// The file can't be read, or is no safetensors file.
    #[error(transparent)]
    File(#[from] Box<CheckpointError>),
    /// The weights of `model.init` are of another network.
    #[error(transparent)]
    Misfit(Box<Misfit>),
    /// It holds no network, or not one that fits.
    #[error("{} {reason}", path.display())]
    Unusable {
        /// The file.
        path: PathBuf,
        /// The rest of the sentence, with what to do.
        reason: String,
    },
}

/// A network file that was checked.
#[derive(Debug)]
pub struct NetworkFile {
    /// The network.
    pub network: Description,
    /// The same as it stands in the file.
    pub json: String,
    weights: WeightsFile,
}

#[derive(Deserialize)]
struct Versioned {
    version: u32,
}

impl NetworkFile {
    /// Opens a file and checks all but what operators make of their values.
    ///
    /// # Errors
    /// If it can't be read or holds no network of this version.
    pub fn open(path: &Path) -> Result<Self, NetworkError> {
        if path.extension().is_some_and(|extension| extension == "py") {
            return Err(NetworkError::Unusable {
                path: path.to_path_buf(),
                reason: format!(
                    "is Python, which workers don't run: write a network file with `convoy model export {} -o net.graph`, and name that",
                    path.display()
                ),
            });
        }
        let weights = WeightsFile::open(path).map_err(Box::new)?;
        let unusable = |reason: String| NetworkError::Unusable {
            path: path.to_path_buf(),
            reason,
        };
        let invalid = |reason: String| {
            unusable(format!(
                "is no network that can be trained: {reason}; write it again with `convoy model export`"
            ))
        };
        let malformed = |error: serde_json::Error| invalid(error.to_string());
        let only_weights = "holds weights and no network: write one with `convoy model export`, or name the weights in model.init";
        let json = weights
            .metadata(NETWORK_KEY)
            .ok_or_else(|| unusable(only_weights.to_owned()))?
            .to_owned();
        let Versioned { version } = serde_json::from_str(&json).map_err(malformed)?;
        if version != VERSION {
            return Err(unusable(format!(
                "has format version {version}, this Convoy reads version {VERSION}: write it again with `convoy model export` of this version"
            )));
        }
        let mut network: Description = serde_json::from_str(&json).map_err(malformed)?;
        if let Some(task) = &mut network.task {
            (task.images, task.classes) = (network.images, network.classes);
        }
        check(&network, weights.tensors()).map_err(invalid)?;
        Ok(Self {
            network,
            json,
            weights,
        })
    }

    /// Whether it can train on such images, of so many classes.
    ///
    /// # Errors
    /// If it was made for others.
    pub fn check_data(&self, images: [usize; 3], classes: u32) -> Result<(), NetworkError> {
        let (network, path) = (&self.network, self.weights.path());
        let [channels, height, width] = images;
        let again = format!(
            "write it again with `convoy model export {} -o {} --force --classes {classes} --size {height}x{width} --channels {channels}`",
            network.source,
            path.display()
        );
        let reason = if network.images != images {
            let (own, found) = (shown(network.images), shown(images));
            let size = match network.images {
                [same, side, other] if same == channels && side == other => {
                    format!("set data.image_size = {side}, or ")
                }
                _ => String::new(),
            };
            format!("takes images of {own}, the data have {found}: {size}{again}")
        } else if network.classes != classes {
            let own = network.classes;
            format!("has {own} classes, the data have {classes}: {again}")
        } else {
            return Ok(());
        };
        Err(NetworkError::Unusable {
            path: path.to_path_buf(),
            reason,
        })
    }

    /// Whether only one of network and job spec says what is minimised.
    ///
    /// # Errors
    /// If both do.
    pub fn check_loss(&self, spec_says: bool) -> Result<(), NetworkError> {
        match spec_says && self.network.loss.is_some() {
            true => Err(two_losses(self.weights.path())),
            false => Ok(()),
        }
    }

    /// What it is, in a few words.
    #[must_use]
    pub fn summary(&self) -> String {
        let network = &self.network;
        let weights: usize = self
            .state()
            .iter()
            .flat_map(|entry| &entry.shape)
            .map(|shape| shape.iter().product::<usize>())
            .sum();
        let mut text = format!(
            "{}, {} operations",
            network.source,
            network.training.calls.len()
        );
        if network.classes > 1 {
            text += &format!(", {} classes", network.classes);
        }
        text += &format!(", {weights} weights");
        if network.task.as_ref().is_none_or(|task| !task.without_image) {
            text += &format!(", images of {}", shown(network.images));
        }
        let fields = network
            .task
            .iter()
            .flat_map(Task::fields)
            .map(|field| field.name.clone());
        for (what, names) in [
            ("reads", fields.collect()),
            ("metrics", network.metric_names()),
        ] {
            if !names.is_empty() {
                text += &format!("; {what} {}", names.join(", "));
            }
        }
        text
    }

    /// What a file of other weights for it should have; the rest is no matter of learning.
    #[must_use]
    pub fn state(&self) -> Vec<StateEntry> {
        let entry = |tensor: &StateTensor| {
            let learns = matches!(tensor.role, Role::Parameter | Role::Buffer);
            let found = self.weights.tensor(&tensor.name).filter(|_| learns);
            StateEntry {
                name: tensor.name.clone(),
                shape: found.map(|found| found.shape.to_vec()),
            }
        };
        self.network.state.iter().map(entry).collect()
    }

    /// One of its tensors.
    ///
    /// # Errors
    /// If the file can't be read.
    pub fn read(&mut self, name: &str) -> Result<OwnedTensor, NetworkError> {
        Ok(self.weights.read(name).map_err(Box::new)?)
    }
}

/// The named inputs and targets of a job's network, if it declares any.
///
/// # Errors
/// If its file can't be used.
pub fn task_of(model: &ModelSpec) -> Result<Option<Task>, NetworkError> {
    match model.network() {
        NetworkSource::BuiltIn(_) => Ok(BuiltIn::task(model)),
        NetworkSource::File(path) => Ok(NetworkFile::open(path)?.network.task),
    }
}

/// What is wrong where both a network and the job spec say what is minimised.
#[must_use]
pub fn two_losses(network: &Path) -> NetworkError {
    let reason = "has a loss of its own: remove training.loss, label_smoothing, class_weights and balance_classes = \"weights\", or loss() from the module";
    NetworkError::Unusable {
        path: network.to_path_buf(),
        reason: reason.to_owned(),
    }
}

fn shown([channels, height, width]: [usize; 3]) -> String {
    format!("{channels}x{height}x{width}")
}
