//! The job spec's `model.task` (classification, detection or segmentation) and the defaults of
//! task-specific keys.

use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ModelSpec;
use crate::spec::{MAX_CHANNELS, MAX_IMAGE_SIZE_PX};

/// The limit on boxes per image. It exists because the loss compares every box with every
/// prediction.
pub const MAX_BOXES: u32 = 10_000;
/// The smallest input side. At this size, a ResNet's coarsest feature map is one pixel.
pub const MIN_INPUT_SIDE_PX: u32 = 32;
const DEFAULT_INPUT_SHAPE: [u32; 3] = [3, 320, 320];
const DEFAULT_MAX_BOXES: u32 = 100;
/// The mask value for white. It marks unlabelled pixels in Pascal VOC and Cityscapes, but the
/// foreground in black and white masks.
const WHITE: u16 = 255;

/// What a built-in network learns.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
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
pub enum TaskName {
    /// One class for each image.
    #[default]
    Classification,
    /// Any number of classes for each image, with binary cross-entropy.
    MultiLabel,
    /// Boxes, with an anchor-free detector on a feature pyramid.
    Detection,
    /// A class for each pixel, with a U-Net.
    Segmentation,
}

impl TaskName {
    const ALL: [Self; 4] = [
        Self::Classification,
        Self::MultiLabel,
        Self::Detection,
        Self::Segmentation,
    ];

    /// The name used in a spec.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Whether the task predicts at every image position, from several feature maps.
    #[must_use]
    pub fn is_dense(self) -> bool {
        match self {
            Self::Classification | Self::MultiLabel => false,
            Self::Detection | Self::Segmentation => true,
        }
    }
}

impl FromStr for TaskName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let name = text.replace('-', "_");
        let matched = Self::ALL.into_iter().find(|task| task.as_str() == name);
        matched.ok_or_else(|| format!("expected one of {}", Self::ALL.map(Self::as_str).join(", ")))
    }
}

impl ModelSpec {
    /// Channels, height and width of the images, for all tasks but classification.
    #[must_use]
    pub fn input_shape(&self) -> [usize; 3] {
        let shape = self.input_shape.unwrap_or(DEFAULT_INPUT_SHAPE);
        shape.map(|side| side as usize)
    }

    /// The maximum number of boxes per image.
    #[must_use]
    pub fn max_boxes(&self) -> usize {
        self.max_boxes.unwrap_or(DEFAULT_MAX_BOXES) as usize
    }

    /// The value of unlabelled pixels in mask files. Defaults to white, unless white may be a
    /// class: the foreground with two classes, or an ordinary index with more than 255.
    #[must_use]
    pub fn ignore_index(&self) -> Option<u16> {
        let may_white_be_class = self.outputs() == 2 || self.outputs() > u32::from(WHITE);
        self.ignore_index.or((!may_white_be_class).then_some(WHITE))
    }
}

/// garde validator for `model.input_shape`.
pub(super) fn input_shape(shape: &[u32; 3], (): &()) -> garde::Result {
    let [channels, sides @ ..] = shape;
    let is_in_range = |side| (MIN_INPUT_SIDE_PX..=MAX_IMAGE_SIZE_PX).contains(side);
    if (1..=MAX_CHANNELS).contains(&(*channels as usize)) && sides.iter().all(is_in_range) {
        return Ok(());
    }
    Err(garde::Error::new(format!(
        "must be [channels, height, width], with 1 to {MAX_CHANNELS} channels and a height and \
         width from {MIN_INPUT_SIDE_PX} to {MAX_IMAGE_SIZE_PX} (got {shape:?})"
    )))
}
