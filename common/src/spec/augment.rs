//! `[data.augment]`: random changes to training images.

use garde::Validate;
use schemars::JsonSchema;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};

use super::is_usual;

/// Random changes to training images, seeded by job seed, step and position.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields, default)]
pub struct AugmentSpec {
    // Workers get the keys that it stands for.
    /// A usual set of changes; the other keys here change what it says.
    #[serde(skip_serializing_if = "is_usual")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub preset: AugmentPreset,
    /// Pad by so many black pixels on each side, then crop the old size at a random place.
    #[garde(range(max = 64))]
    pub crop_padding: u32,
    /// Mirror half of the images left to right.
    #[garde(skip)]
    pub flip: bool,
    // Left out where nothing is said, so that agents and workers of older builds take the spec.
    /// Take a random part of each image, scaled to the input size, as torchvision's `RandomResizedCrop`: the least and the largest share of its area,
    /// such as `[0.08, 1.0]`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(inner(range(min = 0.01, max = 1.0)))]
    #[garde(inner(custom(area_shares)))]
    pub random_resized_crop: Option<[f64; 2]>,
    /// For boxes and masks: scale each image by a random factor in this range, such as `[0.7, 1.4]`, then crop or pad it at a random position.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(inner(range(min = MIN_SCALE, max = MAX_SCALE)))]
    #[garde(inner(custom(scales)))]
    pub scale_jitter: Option<[f64; 2]>,
    /// For boxes and masks: make this share of the images mosaics, of a part of the image and parts of three random others.
    #[serde(skip_serializing_if = "is_zero")]
    #[garde(range(min = 0.0, max = 1.0))]
    pub mosaic: f64,
    /// Mirror half of the images top to bottom.
    #[serde(skip_serializing_if = "is_usual")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub vertical_flip: bool,
    /// Change brightness, contrast, saturation and hue by up to so much, as torchvision's `ColorJitter`: `[0.4, 0.4, 0.4, 0.1]`, each 0 for none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(inner(range(min = 0.0, max = 1.0)))]
    #[garde(inner(custom(jitter)))]
    pub color_jitter: Option<[f64; 4]>,
    /// Turn this share of the images grey.
    #[serde(skip_serializing_if = "is_zero")]
    #[garde(range(min = 0.0, max = 1.0))]
    pub grayscale: f64,
    /// Turn each image by up to so many degrees to either side, as torchvision's `RandomRotation`. Corners become black.
    #[serde(skip_serializing_if = "is_zero")]
    #[garde(range(min = 0.0, max = 180.0))]
    pub rotation: f64,
    /// Blur this share of the images, as torchvision's `GaussianBlur` with a kernel of a tenth of their side.
    #[serde(skip_serializing_if = "is_zero")]
    #[garde(range(min = 0.0, max = 1.0))]
    pub gaussian_blur: f64,
    /// Stretch the colours of this share of the images to the whole range, as torchvision's `RandomAutocontrast`.
    #[serde(skip_serializing_if = "is_zero")]
    #[garde(range(min = 0.0, max = 1.0))]
    pub autocontrast: f64,
    /// Spread the colours of this share of the images evenly, as torchvision's `RandomEqualize`.
    #[serde(skip_serializing_if = "is_zero")]
    #[garde(range(min = 0.0, max = 1.0))]
    pub equalize: f64,
    /// torchvision's `RandAugment`: how many changes to each image, and how strong, from 0 to 30. Its default is `[2, 9]`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(inner(range(min = 0, max = 30)))]
    #[garde(inner(custom(changes)))]
    pub rand_augment: Option<[u32; 2]>,
    /// torchvision's `TrivialAugmentWide`: one change to each image, of any strength.
    #[serde(skip_serializing_if = "is_usual")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub trivial_augment_wide: bool,
    /// In this share of the images, replace a rectangle of random size by the mean colour, as torchvision's `RandomErasing`.
    #[serde(skip_serializing_if = "is_zero")]
    #[garde(range(min = 0.0, max = 1.0))]
    pub erase: f64,
    /// Mix each image and its label with another of its data shard, by a share from Beta(mixup, mixup); 0 mixes none.
    #[serde(skip_serializing_if = "is_zero")]
    #[garde(custom(mixing))]
    pub mixup: f64,
    /// Put a rectangle of another image of its data shard into each, and mix the labels by its share, which follows from Beta(cutmix, cutmix). With
    /// `mixup` too, one of them is drawn for each micro-batch.
    #[serde(skip_serializing_if = "is_zero")]
    #[garde(custom(mixing))]
    pub cutmix: f64,
}

impl AugmentSpec {
    /// Whether whole images are placed at random, which only networks with targets support.
    #[must_use]
    pub fn places_images(&self) -> bool {
        self.scale_jitter.is_some() || self.mosaic > 0.0
    }

    /// Whether any key asks for work on single images beyond `crop_padding` and `flip`. Those two
    /// are folded into normalisation; erasing and mixing work on whole micro-batches.
    #[must_use]
    pub fn needs_pipeline(&self) -> bool {
        *self
            != Self {
                crop_padding: self.crop_padding,
                flip: self.flip,
                erase: self.erase,
                mixup: self.mixup,
                cutmix: self.cutmix,
                ..Self::default()
            }
    }
}

/// A set of changes to training images.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AugmentPreset {
    /// What the other keys say.
    #[default]
    None,
    /// For random weights and many images: `random_resized_crop = [0.08, 1.0]`, `flip`, `trivial_augment_wide`, `erase = 0.1`, as torchvision trains.
    Scratch,
    /// For weights of `model.init` and few images: `random_resized_crop = [0.5, 1.0]`, `flip`, `color_jitter = [0.1, 0.1, 0.1, 0.0]`.
    FineTuning,
    /// The same for images that are taken in any light, by any camera: `color_jitter = [0.4, 0.4, 0.4, 0.05]`, `autocontrast = 0.2`,
    /// `grayscale = 0.1`, `gaussian_blur = 0.1`.
    ChangingLight,
}

impl AugmentPreset {
    fn changes(self) -> AugmentSpec {
        let fine_tuning = AugmentSpec {
            random_resized_crop: Some([0.5, 1.0]),
            flip: true,
            color_jitter: Some([0.1, 0.1, 0.1, 0.0]),
            ..AugmentSpec::default()
        };
        match self {
            Self::None => AugmentSpec::default(),
            Self::Scratch => AugmentSpec {
                random_resized_crop: Some([0.08, 1.0]),
                flip: true,
                trivial_augment_wide: true,
                erase: 0.1,
                ..AugmentSpec::default()
            },
            Self::FineTuning => fine_tuning,
            Self::ChangingLight => AugmentSpec {
                color_jitter: Some([0.4, 0.4, 0.4, 0.05]),
                autocontrast: 0.2,
                grayscale: 0.1,
                gaussian_blur: 0.1,
                ..fine_tuning
            },
        }
    }
}

/// Reads the keys that a preset stands for, and what is written on top of them.
pub(super) fn with_preset<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<AugmentSpec, D::Error> {
    let mut written = Map::deserialize(deserializer)?;
    let preset = written.remove("preset").unwrap_or_default();
    let preset: Option<AugmentPreset> = serde_json::from_value(preset).map_err(D::Error::custom)?;
    let usual = serde_json::to_value(preset.unwrap_or_default().changes());
    let mut keys = usual.map_err(D::Error::custom)?;
    if let Value::Object(keys) = &mut keys {
        if written.contains_key("rand_augment") {
            // One policy is enough.
            keys.remove("trivial_augment_wide");
        }
        keys.extend(written);
    }
    serde_json::from_value(keys).map_err(D::Error::custom)
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "the signature is serde's"
)]
fn is_zero(value: &f64) -> bool {
    *value == 0.0
}

fn area_shares([least, most]: &[f64; 2], (): &()) -> garde::Result {
    if 0.01 <= *least && least <= most && *most <= 1.0 {
        return Ok(());
    }
    let reason = format!("must be two ascending shares from 0.01 to 1, is [{least}, {most}]");
    Err(garde::Error::new(reason))
}

/// The range of large-scale jitter (Ghiasi et al., 2021) lies within these.
const MIN_SCALE: f64 = 0.1;
const MAX_SCALE: f64 = 4.0;

fn scales([min, max]: &[f64; 2], (): &()) -> garde::Result {
    if MIN_SCALE <= *min && min <= max && *max <= MAX_SCALE {
        return Ok(());
    }
    Err(garde::Error::new(format!(
        "must be two ascending factors from {MIN_SCALE} to {MAX_SCALE}, is [{min}, {max}]"
    )))
}

/// So many in a row leave nothing of an image.
const MOST_CHANGES: u32 = 10;
/// torchvision's number of magnitudes, less one.
const MOST_MAGNITUDE: u32 = 30;

fn changes([count, magnitude]: &[u32; 2], (): &()) -> garde::Result {
    if (1..=MOST_CHANGES).contains(count) && *magnitude <= MOST_MAGNITUDE {
        return Ok(());
    }
    let reason = format!(
        "must be from 1 to {MOST_CHANGES} changes and a magnitude from 0 to {MOST_MAGNITUDE}, is [{count}, {magnitude}]"
    );
    Err(garde::Error::new(reason))
}

fn jitter(values: &[f64; 4], (): &()) -> garde::Result {
    let [.., hue] = values;
    if values.iter().all(|value| (0.0..=1.0).contains(value)) && *hue <= 0.5 {
        return Ok(());
    }
    let reason = "must be four numbers from 0 to 1, of which the last, hue, is at most 0.5";
    Err(garde::Error::new(reason))
}

/// Shares from a smaller parameter are all or nothing.
const LEAST_MIXING: f64 = 0.05;

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "the signature is garde's"
)]
fn mixing(value: &f64, (): &()) -> garde::Result {
    if *value == 0.0 || (LEAST_MIXING..=1.0).contains(value) {
        return Ok(());
    }
    let reason = format!("must be 0 or from {LEAST_MIXING} to 1, is {value}");
    Err(garde::Error::new(reason))
}
