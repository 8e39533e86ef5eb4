//! The job spec's `[model]` table: the network, its starting weights and which layers are frozen.

mod task;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use garde::Validate;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::weights::{WeightsSource, weights_source};
use super::{MAX_IMAGE_SIZE_PX, is_default};
use crate::diagnostic::{Code, Diagnostic};
use crate::document::file_path;
use crate::limits::MAX_CLASSES;

pub use task::{MAX_BOXES, MIN_INPUT_SIDE_PX, TaskName};

/// The network.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields)]
pub struct ModelSpec {
    /// A built-in network. For a custom network, set `file` instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "ModelName")]
    #[garde(skip)]
    pub name: Option<ModelName>,
    /// A network of your own, written by `convoy model export`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1))]
    #[garde(inner(custom(file_path)))]
    pub file: Option<PathBuf>,
    /// The task of a built-in ResNet, or of a script's `[data]`. See [Detection and
    /// segmentation](../how-to/detect-and-segment.md).
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub task: TaskName,
    /// Number of classes; required unless `task` is classification, and at least 2 for
    /// classification and segmentation. Default: the number in the dataset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = MAX_CLASSES))]
    pub classes: Option<u32>,
    /// Except for classification: channels, height and width of the network's input. Default:
    /// `[3, 320, 320]`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(inner(range(min = 1, max = MAX_IMAGE_SIZE_PX)))]
    #[garde(inner(custom(task::input_shape)))]
    pub input_shape: Option<[u32; 3]>,
    /// For detection, the maximum number of boxes per image or mosaic. Default: 100.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = MAX_BOXES))]
    pub max_boxes: Option<u32>,
    /// For segmentation, the value of unlabelled pixels in mask files. Default: 255 with 3 to 255
    /// classes, and otherwise none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(max = 65535))]
    pub ignore_index: Option<u16>,
    /// The first layers of a built-in ResNet.
    #[serde(default)]
    #[garde(skip)]
    pub stem: Stem,
    /// Dropout probability before the last linear layer of a built-in network, from 0 (off) to
    /// 0.95. The remaining values are rescaled.
    #[serde(default)]
    #[garde(range(min = 0.0, max = 0.95))]
    pub dropout: f64,
    /// Starting weights: a job or checkpoint folder; a `.safetensors` file from `convoy export`,
    /// torchvision or a Hugging Face ResNet; or a Hugging Face Hub model such as
    /// `hf://timm/resnet18.a1_in1k`, which is downloaded once. Missing final layers start from
    /// random weights, as does a last layer for another number of classes. If unset, the weights
    /// are those in `file`, or else random, seeded by `training.seed`.
    #[serde(default)]
    #[schemars(length(min = 1))]
    #[garde(inner(custom(weights_source)))]
    pub init: Option<WeightsSource>,
    /// Which layers keep their starting weights.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub freeze: Freeze,
    /// With `freeze = "backbone"`, unfreeze all layers after this many epochs. Default: `freeze`
    /// applies to the whole job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[garde(range(min = 1, max = 1_000_000))]
    pub freeze_epochs: Option<u32>,
    /// BatchNorm layers use their starting statistics during training and don't update them; their
    /// weights are still trained. Useful for fine-tuning on few images or with small shards.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub freeze_batch_norm: bool,
}

impl ModelSpec {
    /// A built-in network with default settings.
    #[must_use]
    pub fn new(name: ModelName, classes: u32) -> Self {
        Self {
            name: Some(name),
            classes: Some(classes),
            ..Self::default()
        }
    }

    /// A custom network with default settings.
    #[must_use]
    pub fn from_file(file: PathBuf, classes: u32) -> Self {
        Self {
            file: Some(file),
            classes: Some(classes),
            ..Self::default()
        }
    }

    /// The network file's SHA-256, if `file` is a content address rather than a path.
    #[must_use]
    pub fn network_sha256(&self) -> Option<&str> {
        let name = self.file.as_ref()?.to_str()?.strip_prefix(SHA256_PREFIX)?;
        is_sha256(name).then_some(name)
    }

    /// Replaces `file` with a content address.
    pub fn set_network_sha256(&mut self, sha256: &str) {
        self.file = Some(Self::content_address(sha256));
    }

    /// The value of `file` that refers to a network by its SHA-256.
    #[must_use]
    pub fn content_address(sha256: &str) -> PathBuf {
        format!("{SHA256_PREFIX}{sha256}").into()
    }

    #[must_use]
    pub fn network(&self) -> NetworkSource<'_> {
        match &self.file {
            Some(path) => NetworkSource::File(path),
            // A validated spec has either `name` or `file`.
            None => NetworkSource::BuiltIn(self.name.unwrap_or(ModelName::SmallCnn)),
        }
    }

    /// Number of classes; 1 until it is known.
    #[must_use]
    pub fn outputs(&self) -> u32 {
        self.classes.unwrap_or(1)
    }

    /// Checks that a built-in network accepts images of this size, in pixels. Custom networks
    /// declare their input in their file.
    ///
    /// # Errors
    /// If a side is too short.
    pub fn check_images(&self, height: usize, width: usize) -> Result<(), ImagesTooSmall> {
        let NetworkSource::BuiltIn(model) = self.network() else {
            return Ok(());
        };
        let min_side = model.min_side();
        if height.min(width) >= min_side {
            return Ok(());
        }
        Err(ImagesTooSmall {
            model,
            min_side,
            height,
            width,
        })
    }
}

/// Marks `model.file` as the hash of a network uploaded with the job, rather than a path.
const SHA256_PREFIX: &str = "sha256:";

/// Whether `text` is 64 lowercase hexadecimal digits.
#[must_use]
pub fn is_sha256(text: &str) -> bool {
    let is_hex = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    text.len() == 64 && text.bytes().all(is_hex)
}

/// Where the layers of a network come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NetworkSource<'s> {
    BuiltIn(ModelName),
    /// A file written by `convoy model export`.
    File(&'s Path),
}

/// The dataset's images are too small for the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.diagnostic())]
pub struct ImagesTooSmall {
    pub model: ModelName,
    /// Smallest side, in pixels.
    pub min_side: usize,
    /// Height of the dataset's images.
    pub height: usize,
    /// Width of the dataset's images.
    pub width: usize,
}

impl ImagesTooSmall {
    #[must_use]
    pub fn diagnostic(&self) -> Diagnostic {
        let Self {
            model,
            min_side,
            height,
            width,
        } = self;
        let headline = format!(
            "{model} needs images of at least {min_side}x{min_side} pixels, but the dataset has \
             {height}x{width}"
        );
        Diagnostic::error(Code::INVALID_MODEL, headline)
            .hint("use a dataset with larger images or another model.name")
    }
}

/// The built-in networks.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    JsonSchema,
    strum::Display,
    strum::IntoStaticStr,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum ModelName {
    /// Two convolutions with BatchNorm, two linear layers.
    SmallCnn,
    /// ResNet of 18 layers, as torchvision's.
    Resnet18,
    /// ResNet of 34 layers.
    Resnet34,
    /// ResNet of 50 layers. Like the deeper ones, it has the stride in the 3x3 convolutions (V1.5).
    Resnet50,
    /// ResNet of 101 layers.
    Resnet101,
    /// ResNet of 152 layers.
    Resnet152,
}

impl ModelName {
    pub const ALL: [Self; 6] = [
        Self::SmallCnn,
        Self::Resnet18,
        Self::Resnet34,
        Self::Resnet50,
        Self::Resnet101,
        Self::Resnet152,
    ];

    /// The name used in a spec.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// The shortest side of an image, in pixels, that the network can take.
    #[must_use]
    pub fn min_side(self) -> usize {
        match self {
            // Two pooling layers each halve the image.
            Self::SmallCnn => 4,
            // All downsampling in a ResNet rounds up.
            Self::Resnet18
            | Self::Resnet34
            | Self::Resnet50
            | Self::Resnet101
            | Self::Resnet152 => 1,
        }
    }
}

/// The first layers of a ResNet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Stem {
    /// Convolution 7x7 with stride 2, then max-pool 3x3 with stride 2, as in torchvision. Reduces
    /// each side to a quarter.
    #[default]
    Imagenet,
    /// Convolution 3x3 with stride 1, no pooling: for images of 32x32 or so.
    Cifar,
}

/// Which layers are frozen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Freeze {
    /// Everything is trained.
    #[default]
    None,
    /// Only the last linear layer is trained. All earlier layers keep their weights and BatchNorm
    /// statistics, so the backward pass is almost free.
    Backbone,
    /// The first convolution and `layer1` of a built-in ResNet keep their weights and BatchNorm
    /// statistics, as in torchvision's detectors. That saves the backward pass over the largest
    /// feature maps.
    FirstStage,
}
