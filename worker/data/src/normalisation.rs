//! Builds the lookup tables that map pixel bytes to floats normalised by `data.mean` and
//! `data.std`.

use crate::dataset::ImageShape;
use crate::error::DataError;

/// Mean and standard deviation of ImageNet's channels, with which most weights for colour images
/// were trained.
const IMAGENET: ([f32; 3], [f32; 3]) = ([0.485, 0.456, 0.406], [0.229, 0.224, 0.225]);
/// Default mean and standard deviation for images that do not have three channels.
const GENERIC: (f32, f32) = (0.5, 0.25);

/// Returns `mean` and `std`, replacing an empty one with the default for this number of channels.
#[must_use]
pub fn mean_and_std(shape: ImageShape, mean: &[f32], std: &[f32]) -> (Vec<f32>, Vec<f32>) {
    let (default_mean, default_std) = match shape.channels {
        3 => (IMAGENET.0.to_vec(), IMAGENET.1.to_vec()),
        channels => (vec![GENERIC.0; channels], vec![GENERIC.1; channels]),
    };
    let or_default = |values: &[f32], default| {
        if values.is_empty() {
            default
        } else {
            values.to_vec()
        }
    };
    (or_default(mean, default_mean), or_default(std, default_std))
}

/// One byte-to-float table per channel.
pub(crate) fn tables(
    shape: ImageShape,
    mean: &[f32],
    std: &[f32],
) -> Result<Vec<[f32; 256]>, DataError> {
    let (mean, std) = mean_and_std(shape, mean, std);
    check(shape, &mean, &std)?;
    let channels = mean.iter().zip(&std);
    Ok(channels.map(|(mean, std)| table(*mean, *std)).collect())
}

/// Uses only basic f64 operations and rounds once, so the result is bit-identical on every machine.
fn table(mean: f32, std: f32) -> [f32; 256] {
    std::array::from_fn(|byte| ((byte as f64 / 255.0 - f64::from(mean)) / f64::from(std)) as f32)
}

/// Checks that there is one finite value per channel, and that `std` is positive.
fn check(shape: ImageShape, mean: &[f32], std: &[f32]) -> Result<(), DataError> {
    for (key, values, lower_bound) in [
        ("data.mean", mean, f32::NEG_INFINITY),
        ("data.std", std, 0.0),
    ] {
        if values.len() != shape.channels {
            return Err(DataError::ChannelsDiffer {
                key,
                values: values.len(),
                channels: shape.channels,
            });
        }
        let is_invalid = |value: f32| !value.is_finite() || value <= lower_bound;
        if let Some(channel) = values.iter().position(|value| is_invalid(*value)) {
            return Err(DataError::BadNormalisation {
                key,
                channel,
                value: values[channel],
            });
        }
    }
    Ok(())
}
