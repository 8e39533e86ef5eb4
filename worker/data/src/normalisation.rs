//! `data.mean` and `data.std`: which float each byte becomes.

use crate::dataset::ImageShape;
use crate::error::DataError;

/// Mean and standard deviation of ImageNet's channels, with which most weights for colour images were trained.
const IMAGENET: ([f32; 3], [f32; 3]) = ([0.485, 0.456, 0.406], [0.229, 0.224, 0.225]);
/// The same of images whose values nobody knows.
const UNKNOWN: (f32, f32) = (0.5, 0.25);

/// What was said, or what is usual for such images.
#[must_use]
pub fn mean_and_std(shape: ImageShape, mean: &[f32], std: &[f32]) -> (Vec<f32>, Vec<f32>) {
    let (usual_mean, usual_std) = match shape.channels {
        3 => (IMAGENET.0.to_vec(), IMAGENET.1.to_vec()),
        channels => (vec![UNKNOWN.0; channels], vec![UNKNOWN.1; channels]),
    };
    let said_or = |said: &[f32], usual| {
        if said.is_empty() {
            usual
        } else {
            said.to_vec()
        }
    };
    (said_or(mean, usual_mean), said_or(std, usual_std))
}

/// For each channel the float that each byte becomes.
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

/// Computed in f64 with basic operations only and rounded once: the same bits on every machine.
fn table(mean: f32, std: f32) -> [f32; 256] {
    std::array::from_fn(|byte| ((byte as f64 / 255.0 - f64::from(mean)) / f64::from(std)) as f32)
}

/// Whether both fit the channels of the images and can be computed with.
fn check(shape: ImageShape, mean: &[f32], std: &[f32]) -> Result<(), DataError> {
    for (key, values, least) in [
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
        let unusable = |value: f32| !value.is_finite() || value <= least;
        if let Some(channel) = values.iter().position(|value| unusable(*value)) {
            return Err(DataError::BadNormalisation {
                key,
                channel,
                value: values[channel],
            });
        }
    }
    Ok(())
}
