//! Opens and validates network files: safetensors files from `convoy model export`, with the
//! weights under their `state_dict()` names and a JSON [`NetworkDescription`] under the metadata
//! key `convoy_network`. They contain no code.

use std::error::Error;
use std::fmt::Display;
use std::path::{Path, PathBuf};

use convoy_checkpoint::{CheckpointError, NETWORK_KEY, OwnedTensor, WeightsFile};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::spec::{ModelSpec, NetworkSource};
use convoy_common::task::Task;
use serde::Deserialize;

use crate::annotations::{SOURCE_LINES_KEY, annotate};
use crate::built_in::BuiltInNetwork;
use crate::check::check;
use crate::description::{NetworkDescription, StateEntry, StateTensor, TensorRole};
use crate::weight_mapping::WeightsMismatch;

/// The supported version of the network file format.
pub const VERSION: u32 = 1;

const EXPORT_AGAIN: &str = "export it again with `convoy model export`";

/// Why a network can't be used.
#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    /// The file is unreadable or not a safetensors file.
    #[error(transparent)]
    File(#[from] Box<CheckpointError>),
    /// The weights in `model.init` belong to a different network.
    #[error(transparent)]
    WeightsMismatch(Box<WeightsMismatch>),
    /// The file has no valid network, or the network does not match the job.
    #[error("{} {reason}", path.display())]
    Unusable {
        path: PathBuf,
        /// A [`Diagnostic`] whose headline follows the path.
        #[source]
        reason: Box<dyn Error + Send + Sync>,
    },
}

impl NetworkError {
    fn unusable(path: &Path, reason: impl Display, hints: &[&str]) -> Self {
        let reason = Diagnostic::error(Code::INVALID_MODEL, reason).hints(hints);
        Self::Unusable {
            path: path.to_path_buf(),
            reason: reason.into(),
        }
    }
}

/// An open, validated network file.
#[derive(Debug)]
pub struct NetworkFile {
    pub network: NetworkDescription,
    /// The original JSON of `network`.
    pub json: String,
    weights: WeightsFile,
}

#[derive(Deserialize)]
struct VersionHeader {
    version: u32,
}

impl NetworkFile {
    /// Opens a file and validates everything except whether operators accept their arguments.
    ///
    /// # Errors
    /// If the file is unreadable or has no valid network of this version.
    pub fn open(path: &Path) -> Result<Self, NetworkError> {
        if path.extension().is_some_and(|extension| extension == "py") {
            let hint = format!(
                "export it with `convoy model export {} -o net.graph`, and use net.graph instead",
                path.display()
            );
            let reason = "is Python source, not an exported model";
            return Err(NetworkError::unusable(path, reason, &[&hint]));
        }
        let weights = WeightsFile::open(path).map_err(Box::new)?;
        let invalid = |reason: String| {
            let reason = format!("is not a trainable network: {reason}");
            NetworkError::unusable(path, reason, &[EXPORT_AGAIN])
        };
        let malformed = |error: serde_json::Error| invalid(error.to_string());
        let only_weights = || {
            let hint = "create the graph with `convoy model export`, or pass this file as \
                        model.init to load its weights";
            NetworkError::unusable(path, "contains only weights, not a model graph", &[hint])
        };
        let json = weights
            .metadata(NETWORK_KEY)
            .ok_or_else(only_weights)?
            .to_owned();
        // Read the version alone first, since another version's description may not parse.
        let VersionHeader { version } = serde_json::from_str(&json).map_err(malformed)?;
        if version != VERSION {
            let reason = format!(
                "has format version {version}, but this version of Convoy requires {VERSION}"
            );
            return Err(NetworkError::unusable(path, reason, &[EXPORT_AGAIN]));
        }
        let mut network: NetworkDescription = serde_json::from_str(&json).map_err(malformed)?;
        if let Some(task) = &mut network.task {
            // The file stores these two only once, outside the task.
            (task.images, task.classes) = (network.images, network.classes);
        }
        check(&network, weights.tensors()).map_err(invalid)?;
        annotate(&mut network, weights.metadata(SOURCE_LINES_KEY));
        Ok(Self {
            network,
            json,
            weights,
        })
    }

    /// Checks the dataset's image shape and number of classes against the network.
    ///
    /// # Errors
    /// If the network was exported for different ones.
    pub fn check_data(&self, images: [usize; 3], classes: u32) -> Result<(), NetworkError> {
        let (network, path) = (&self.network, self.weights.path());
        let [channels, height, width] = images;
        let hint = format!(
            "export it again with `convoy model export {} -o {} --force --classes {classes} --size {height}x{width} --channels {channels}`",
            network.source,
            path.display()
        );
        let (reason, hint) = if network.images != images {
            let (expected, actual) = (format_shape(network.images), format_shape(images));
            let size = match network.images {
                [net_channels, side, other_side]
                    if net_channels == channels && side == other_side =>
                {
                    format!("set data.image_size = {side}, or ")
                }
                _ => String::new(),
            };
            let reason = format!("takes images of {expected}, but the dataset has {actual}");
            (reason, size + &hint)
        } else if network.classes != classes {
            let expected = network.classes;
            let reason = format!("has {expected} classes, but the dataset has {classes}");
            (reason, hint)
        } else {
            return Ok(());
        };
        Err(NetworkError::unusable(path, reason, &[&hint]))
    }

    /// Checks that the network and the job spec do not both define the loss.
    ///
    /// # Errors
    /// If both do.
    pub fn check_loss(&self, spec_sets_loss: bool) -> Result<(), NetworkError> {
        match spec_sets_loss && self.network.loss.is_some() {
            true => Err(conflicting_loss_error(self.weights.path())),
            false => Ok(()),
        }
    }

    /// A one-line description of the network.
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
            text += &format!(", images of {}", format_shape(network.images));
        }
        let fields = network
            .task
            .iter()
            .flat_map(Task::fields)
            .map(|field| field.name.clone());
        for (label, names) in [
            ("reads", fields.collect()),
            ("metrics", network.metric_names()),
        ] {
            if !names.is_empty() {
                text += &format!("; {label} {}", names.join(", "));
            }
        }
        text
    }

    /// The tensors that a weights file for this network should contain. Only parameters and buffers
    /// have a shape.
    #[must_use]
    pub fn state(&self) -> Vec<StateEntry> {
        let entry = |tensor: &StateTensor| {
            let is_loadable = matches!(tensor.role, TensorRole::Parameter | TensorRole::Buffer);
            let stored = self.weights.tensor(&tensor.name).filter(|_| is_loadable);
            StateEntry {
                name: tensor.name.clone(),
                shape: stored.map(|stored| stored.shape.to_vec()),
            }
        };
        self.network.state.iter().map(entry).collect()
    }

    /// Reads one tensor.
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
pub fn model_task(model: &ModelSpec) -> Result<Option<Task>, NetworkError> {
    match model.network() {
        NetworkSource::BuiltIn(_) => Ok(BuiltInNetwork::task(model)),
        NetworkSource::File(path) => Ok(NetworkFile::open(path)?.network.task),
    }
}

/// The error for a job whose network and spec both define the loss.
#[must_use]
pub fn conflicting_loss_error(network: &Path) -> NetworkError {
    let reason = "has a loss of its own, but the job spec also configures one";
    let hint = "remove loss() from the model, or remove training.loss, label_smoothing, \
                class_weights and balance_classes = \"weights\" from the spec";
    NetworkError::unusable(network, reason, &[hint])
}

fn format_shape([channels, height, width]: [usize; 3]) -> String {
    format!("{channels}x{height}x{width}")
}
