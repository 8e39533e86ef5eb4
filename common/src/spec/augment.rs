//! The job spec's `[data.augment]` table: random augmentation of training images.

use garde::Validate;
use schemars::JsonSchema;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};

use super::is_default;

/// Random augmentation of training images, seeded by job seed, step and position.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields, default)]
pub struct AugmentSpec {
    // Expanded during parsing, so workers see only the individual keys.
    /// A standard set of augmentations. The other keys override it.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub preset: AugmentPreset,
    /// Pad each side with this many black pixels, then take a random crop of the original size.
    #[garde(range(max = 64))]
    pub crop_padding: u32,
    /// Mirror half of the images left to right.
    #[garde(skip)]
    pub flip: bool,
    /// Take a random crop and scale it to the input size, like torchvision's `RandomResizedCrop`.
    /// The values are the minimum and maximum fraction of the area, such as `[0.08, 1.0]`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(inner(range(min = 0.01, max = 1.0)))]
    #[garde(inner(custom(validate_crop_area)))]
    pub random_resized_crop: Option<[f64; 2]>,
    /// For boxes and masks: scale each image by a random factor in this range, such as
    /// `[0.7, 1.4]`, then crop or pad it at a random position.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(inner(range(min = MIN_SCALE, max = MAX_SCALE)))]
    #[garde(inner(custom(validate_scale_jitter)))]
    pub scale_jitter: Option<[f64; 2]>,
    /// For boxes and masks: probability of building a mosaic from parts of the image and of three
    /// random others.
    #[serde(skip_serializing_if = "is_zero")]
    #[garde(range(min = 0.0, max = 1.0))]
    pub mosaic: f64,
    /// Mirror half of the images top to bottom.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub vertical_flip: bool,
    /// Maximum change of brightness, contrast, saturation and hue, like torchvision's
    /// `ColorJitter`: `[0.4, 0.4, 0.4, 0.1]`. 0 disables a component.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(inner(range(min = 0.0, max = 1.0)))]
    #[garde(inner(custom(validate_color_jitter)))]
    pub color_jitter: Option<[f64; 4]>,
    /// Probability of converting an image to grey.
    #[serde(skip_serializing_if = "is_zero")]
    #[garde(range(min = 0.0, max = 1.0))]
    pub grayscale: f64,
    /// Rotate by up to this many degrees in either direction, like torchvision's `RandomRotation`.
    /// Corners become black.
    #[serde(skip_serializing_if = "is_zero")]
    #[garde(range(min = 0.0, max = 180.0))]
    pub rotation: f64,
    /// Probability of blurring an image, like torchvision's `GaussianBlur` with a kernel of a tenth
    /// of the image's side.
    #[serde(skip_serializing_if = "is_zero")]
    #[garde(range(min = 0.0, max = 1.0))]
    pub gaussian_blur: f64,
    /// Probability of stretching an image's colours to the full range, like torchvision's
    /// `RandomAutocontrast`.
    #[serde(skip_serializing_if = "is_zero")]
    #[garde(range(min = 0.0, max = 1.0))]
    pub autocontrast: f64,
    /// Probability of equalizing an image's histogram, like torchvision's `RandomEqualize`.
    #[serde(skip_serializing_if = "is_zero")]
    #[garde(range(min = 0.0, max = 1.0))]
    pub equalize: f64,
    /// torchvision's `RandAugment`: operations per image, and their magnitude from 0 to 30.
    /// torchvision's default is `[2, 9]`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(inner(range(min = 0, max = 30)))]
    #[garde(inner(custom(validate_rand_augment)))]
    pub rand_augment: Option<[u32; 2]>,
    /// torchvision's `TrivialAugmentWide`: one operation of random magnitude per image.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(!skip_serializing_if)]
    #[garde(skip)]
    pub trivial_augment_wide: bool,
    /// Probability of replacing a random rectangle with the mean colour, like torchvision's
    /// `RandomErasing`. Not for scripts.
    #[serde(skip_serializing_if = "is_zero")]
    #[garde(range(min = 0.0, max = 1.0))]
    pub erase: f64,
    /// Blend each image and its label with another from its data shard, with a weight drawn from
    /// Beta(mixup, mixup). 0 disables it. Only for classifiers, and not for scripts.
    #[serde(skip_serializing_if = "is_zero")]
    #[garde(custom(validate_mix_alpha))]
    pub mixup: f64,
    /// Like `mixup`, but paste a rectangle from another image of the data shard into each image,
    /// and mix the labels by its area, drawn from Beta(cutmix, cutmix). If `mixup` is also set,
    /// each micro-batch uses one of the two at random.
    #[serde(skip_serializing_if = "is_zero")]
    #[garde(custom(validate_mix_alpha))]
    pub cutmix: f64,
}

impl AugmentSpec {
    /// Whether `scale_jitter` or `mosaic` places whole images at random positions. Only models with
    /// targets such as boxes or masks support that.
    #[must_use]
    pub fn has_random_placement(&self) -> bool {
        self.scale_jitter.is_some() || self.mosaic > 0.0
    }

    /// Whether any per-image augmentation other than `crop_padding` and `flip` is enabled. Those
    /// two are fused into normalisation; erasing and mixing run on whole micro-batches.
    #[must_use]
    pub fn needs_pipeline(&self) -> bool {
        // Compare with a spec in which only the augmentations outside the pipeline are set.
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

/// A standard set of augmentations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AugmentPreset {
    /// Only the other keys apply.
    #[default]
    None,
    /// For training from scratch on many images, as in torchvision's recipe:
    /// `random_resized_crop = [0.08, 1.0]`, `flip`, `trivial_augment_wide`, `erase = 0.1`.
    Scratch,
    /// For fine-tuning `model.init` on few images: `random_resized_crop = [0.5, 1.0]`, `flip`,
    /// `color_jitter = [0.1, 0.1, 0.1, 0.0]`.
    FineTuning,
    /// Like `fine_tuning`, for varying lighting and cameras:
    /// `color_jitter = [0.4, 0.4, 0.4, 0.05]`, `autocontrast = 0.2`, `grayscale = 0.1`,
    /// `gaussian_blur = 0.1`.
    ChangingLight,
}

impl AugmentPreset {
    fn to_spec(self) -> AugmentSpec {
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

/// Deserializes the table by expanding its preset and applying the explicit keys on top.
pub(super) fn with_preset<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<AugmentSpec, D::Error> {
    // Merge as JSON maps, because only there can an absent key be told from a default value.
    let mut overrides = Map::deserialize(deserializer)?;
    let preset = overrides.remove("preset").unwrap_or_default();
    let preset: Option<AugmentPreset> = serde_json::from_value(preset).map_err(D::Error::custom)?;
    let preset_keys = serde_json::to_value(preset.unwrap_or_default().to_spec());
    let mut keys = preset_keys.map_err(D::Error::custom)?;
    if let Value::Object(keys) = &mut keys {
        if overrides.contains_key("rand_augment") {
            // An explicit `rand_augment` replaces the preset's policy.
            keys.remove("trivial_augment_wide");
        }
        keys.extend(overrides);
    }
    serde_json::from_value(keys).map_err(D::Error::custom)
}

fn is_zero(value: &f64) -> bool {
    *value == 0.0
}

fn validate_crop_area([min, max]: &[f64; 2], (): &()) -> garde::Result {
    if 0.01 <= *min && min <= max && *max <= 1.0 {
        return Ok(());
    }
    let reason = format!("must be [min, max] with 0.01 <= min <= max <= 1 (got [{min}, {max}])");
    Err(garde::Error::new(reason))
}

/// These bounds cover large-scale jitter (Ghiasi et al., 2021).
const MIN_SCALE: f64 = 0.1;
const MAX_SCALE: f64 = 4.0;

fn validate_scale_jitter([min, max]: &[f64; 2], (): &()) -> garde::Result {
    if MIN_SCALE <= *min && min <= max && *max <= MAX_SCALE {
        return Ok(());
    }
    Err(garde::Error::new(format!(
        "must be [min, max] with {MIN_SCALE} <= min <= max <= {MAX_SCALE} (got [{min}, {max}])"
    )))
}

/// More `RandAugment` operations than this destroy the image.
const MAX_OPERATIONS: u32 = 10;
/// torchvision's highest magnitude bin.
const MAX_MAGNITUDE: u32 = 30;

fn validate_rand_augment([count, magnitude]: &[u32; 2], (): &()) -> garde::Result {
    if (1..=MAX_OPERATIONS).contains(count) && *magnitude <= MAX_MAGNITUDE {
        return Ok(());
    }
    let reason = format!(
        "must be [operations, magnitude], with 1 to {MAX_OPERATIONS} operations and a magnitude \
         from 0 to {MAX_MAGNITUDE} (got [{count}, {magnitude}])"
    );
    Err(garde::Error::new(reason))
}

fn validate_color_jitter(values: &[f64; 4], (): &()) -> garde::Result {
    let [.., hue] = values;
    if values.iter().all(|value| (0.0..=1.0).contains(value)) && *hue <= 0.5 {
        return Ok(());
    }
    let reason = "must be four numbers from 0 to 1, and the last (hue) must be at most 0.5";
    Err(garde::Error::new(reason))
}

/// With a smaller alpha, the mixing weights are almost always 0 or 1.
const MIN_MIX_ALPHA: f64 = 0.05;

fn validate_mix_alpha(value: &f64, (): &()) -> garde::Result {
    if *value == 0.0 || (MIN_MIX_ALPHA..=1.0).contains(value) {
        return Ok(());
    }
    let reason = format!("must be 0 or from {MIN_MIX_ALPHA} to 1 (got {value})");
    Err(garde::Error::new(reason))
}
