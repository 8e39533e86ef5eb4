//! `[model]`: the network.

mod task;
#[cfg(test)]
mod tests;

use std::fmt;
use std::path::{Path, PathBuf};

use garde::Validate;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::weights::{WeightsSource, weights_source};
use super::{MAX_IMAGE_SIZE_PX, is_usual};
use crate::document::file_path;
use crate::limits::MAX_CLASSES;

pub use task::{MAX_BOXES, MIN_INPUT_SIDE_PX, TaskName};

/// The network.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields)]
pub struct ModelSpec {
    /// One of the built-in networks. Your own is named in `file` instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "ModelName")]
    #[garde(skip)]
    pub name: Option<ModelName>,
    /// A network of your own, written by `convoy model export`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1))]
    #[garde(inner(custom(file_path)))]
    pub file: Option<PathBuf>,
    /// What a built-in ResNet learns. See [Detection and segmentation](detection-and-segmentation.md).
    #[serde(default, skip_serializing_if = "is_usual")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub task: TaskName,
    /// Number of classes; needed with `task`, and at least 2 for classification and segmentation. Default: as many as the data have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = MAX_CLASSES))]
    pub classes: Option<u32>,
    /// With `task`, channels, height and width of the images that the network gets. Default: `[3, 320, 320]`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(inner(range(min = 1, max = MAX_IMAGE_SIZE_PX)))]
    #[garde(inner(custom(task::input_shape)))]
    pub input_shape: Option<[u32; 3]>,
    /// For detection, the most boxes that an image or a mosaic may have. Default: 100.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = MAX_BOXES))]
    pub max_boxes: Option<u32>,
    /// For segmentation, the value of unlabelled pixels in mask files. Default: 255 with 3 to 255 classes, and otherwise none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(max = 65535))]
    pub ignore_index: Option<u16>,
    /// What a built-in ResNet begins with.
    #[serde(default)]
    #[garde(skip)]
    pub stem: Stem,
    /// Share of the values before the last linear layer of a built-in network that each training step leaves out; what is left is scaled up by as much. 0 is
    /// none, 0.95 the most.
    #[serde(default)]
    #[garde(range(min = 0.0, max = 0.95))]
    pub dropout: f64,
    /// Weights to start from: a job or a folder of checkpoints; a `.safetensors` file of `convoy export`, torchvision or a ResNet of Hugging Face; or a model
    /// of the Hugging Face Hub, such as `hf://timm/resnet18.a1_in1k`, which is downloaded once. Layers at the end that it lacks start from random
    /// weights, and so does a last one for other classes. Without it, all weights are random, drawn from `training.seed`.
    #[serde(default)]
    #[schemars(length(min = 1))]
    #[garde(inner(custom(weights_source)))]
    pub init: Option<WeightsSource>,
    /// What keeps the weights of `init`.
    #[serde(default, skip_serializing_if = "is_usual")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub freeze: Freeze,
    /// After so many epochs everything is trained. Default: `freeze` holds to the end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = 1_000_000))]
    pub freeze_epochs: Option<u32>,
    /// BatchNorm layers normalise with the statistics of `init` in training too, and keep them; their weights are still trained. Suits fine-tuning on few
    /// images or in small shards.
    #[serde(default, skip_serializing_if = "is_usual")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub freeze_batch_norm: bool,
}

impl ModelSpec {
    /// A built-in network with everything else as it is by default.
    #[must_use]
    pub fn new(name: ModelName, classes: u32) -> Self {
        Self {
            name: Some(name),
            file: None,
            task: TaskName::default(),
            classes: Some(classes),
            input_shape: None,
            max_boxes: None,
            ignore_index: None,
            stem: Stem::default(),
            dropout: 0.0,
            init: None,
            freeze: Freeze::default(),
            freeze_epochs: None,
            freeze_batch_norm: false,
        }
    }

    /// A network of the user's own.
    #[must_use]
    pub fn own(file: PathBuf, classes: u32) -> Self {
        Self {
            name: None,
            file: Some(file),
            ..Self::new(ModelName::SmallCnn, classes)
        }
    }

    /// The SHA-256 of its network file, if the spec names that by its content.
    #[must_use]
    pub fn kept_network(&self) -> Option<&str> {
        let name = self.file.as_ref()?.to_str()?.strip_prefix(KEPT)?;
        is_sha256(name).then_some(name)
    }

    /// From now on it names its network file by content.
    pub fn keep_network(&mut self, sha256: &str) {
        self.file = Some(Self::kept_name(sha256));
    }

    /// What stands for the network file with this SHA-256.
    #[must_use]
    pub fn kept_name(sha256: &str) -> PathBuf {
        format!("{KEPT}{sha256}").into()
    }

    /// Where its layers come from.
    #[must_use]
    pub fn network(&self) -> NetworkSource<'_> {
        match &self.file {
            Some(path) => NetworkSource::File(path),
            // A checked spec names one or the other.
            None => NetworkSource::BuiltIn(self.name.unwrap_or(ModelName::SmallCnn)),
        }
    }

    /// Number of classes; 1 until it is known.
    #[must_use]
    pub fn outputs(&self) -> u32 {
        self.classes.unwrap_or(1)
    }

    /// Whether a built-in network can take images of this size, in pixels. What others can take, their file says.
    ///
    /// # Errors
    /// If a side is too short.
    pub fn check_images(&self, height: usize, width: usize) -> Result<(), ImagesTooSmall> {
        let NetworkSource::BuiltIn(model) = self.network() else {
            return Ok(());
        };
        let least = model.least_side();
        if height.min(width) >= least {
            return Ok(());
        }
        Err(ImagesTooSmall {
            model,
            least,
            height,
            width,
        })
    }
}

/// Before the SHA-256 of a network file that came with the job, where its path stands otherwise.
const KEPT: &str = "sha256:";

/// Whether this is a SHA-256 as 64 digits.
#[must_use]
pub fn is_sha256(text: &str) -> bool {
    let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    text.len() == 64 && text.bytes().all(is_digit)
}

/// Where the layers of a network come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NetworkSource<'s> {
    /// They are ours.
    BuiltIn(ModelName),
    /// From a file of `convoy model export`.
    File(&'s Path),
}

/// The images don't fit the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{model} needs images of at least {least}x{least} pixels, the dataset has {height}x{width}; \
     take a dataset with larger images or another model.name"
)]
pub struct ImagesTooSmall {
    /// The network.
    pub model: ModelName,
    /// Smallest side, in pixels.
    pub least: usize,
    /// Height of the dataset's images.
    pub height: usize,
    /// Width of the dataset's images.
    pub width: usize,
}

/// The built-in networks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ModelName {
    /// Two convolutions with BatchNorm, two linear layers.
    SmallCnn,
    /// ResNet of 18 layers, as torchvision's.
    Resnet18,
    /// ResNet of 34 layers.
    Resnet34,
    /// ResNet of 50 layers, with the stride in the 3x3 convolutions (V1.5), as the deeper ones.
    Resnet50,
    /// ResNet of 101 layers.
    Resnet101,
    /// ResNet of 152 layers.
    Resnet152,
}

impl ModelName {
    /// All of them.
    pub const ALL: [Self; 6] = [
        Self::SmallCnn,
        Self::Resnet18,
        Self::Resnet34,
        Self::Resnet50,
        Self::Resnet101,
        Self::Resnet152,
    ];

    /// The name as a spec writes it.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::SmallCnn => "small_cnn",
            Self::Resnet18 => "resnet18",
            Self::Resnet34 => "resnet34",
            Self::Resnet50 => "resnet50",
            Self::Resnet101 => "resnet101",
            Self::Resnet152 => "resnet152",
        }
    }

    /// The shortest side of an image, in pixels, that the network can take.
    #[must_use]
    pub fn least_side(self) -> usize {
        match self {
            // Two poolings halve the image twice.
            Self::SmallCnn => 4,
            // Everything in them rounds up.
            Self::Resnet18
            | Self::Resnet34
            | Self::Resnet50
            | Self::Resnet101
            | Self::Resnet152 => 1,
        }
    }
}

impl fmt::Display for ModelName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// What a ResNet begins with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Stem {
    /// Convolution 7x7 with stride 2, then max-pool 3x3 with stride 2: a quarter of each side, as torchvision has it.
    #[default]
    Imagenet,
    /// Convolution 3x3 with stride 1, no pooling: for images of 32x32 or so.
    Cifar,
}

/// What is not trained.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Freeze {
    /// Everything is trained.
    #[default]
    None,
    /// Only the last linear layer is trained. All before it keeps its weights and BatchNorm statistics, so that a step has no backward pass
    /// to speak of.
    Backbone,
    /// The first convolution and `layer1` of a built-in ResNet keep their weights and BatchNorm statistics, as in torchvision's detectors. That saves
    /// the backward pass over the largest feature maps.
    FirstStage,
}
