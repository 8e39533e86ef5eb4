//! Augmentations applied to whole micro-batches on the training device: random erasing, and mixup
//! and CutMix within a data shard (one fixed part of the step's batch).
//!
//! The random choices depend only on the job's seed, the step, and the shard or sample position, so
//! every worker would make the same ones.

use std::ops::Range;

use convoy_common::ids::{ShardIndex, StepIndex};
use convoy_common::order::{SplitMix64, hash_u64, mix};
use convoy_common::spec::AugmentSpec;
use convoy_data::BatchRequest;
use convoy_torch::{DeviceType, upload};
use tch::{Kind, TchError, Tensor};

/// Arbitrary salts that separate these random streams from each other and from other uses of the
/// job's seed.
const MIXING_SALT: u64 = 0x452b_81a7_3c0e_96fd;
const ERASING_SALT: u64 = 0x9d3f_14c6_e870_b25a;

/// The fraction of an image that an erased rectangle covers, as in torchvision's `RandomErasing`.
const ERASE_AREAS: Range<f64> = 0.02..0.33;
/// Also as in `RandomErasing`.
const ERASE_ASPECT_RATIOS: Range<f64> = 0.3..3.3;
/// A rectangle that does not fit is drawn again; after this many attempts nothing is erased.
const MAX_ERASE_ATTEMPTS: u32 = 10;

/// Applies a job's erasing, mixup and CutMix settings.
pub(crate) struct Mixing {
    augment: AugmentSpec,
    seed: u64,
    device_type: DeviceType,
}

/// How to weight the two labels of each mixed image.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct MixRatio {
    /// The share of the original image. The rest comes from its partner in the reversed batch.
    pub(crate) lambda: f64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Rectangle {
    rows: Range<i64>,
    columns: Range<i64>,
}

impl Mixing {
    pub(crate) fn new(augment: AugmentSpec, seed: u64, device_type: DeviceType) -> Self {
        Self {
            augment,
            seed,
            device_type,
        }
    }

    /// Augments the images `[n, channels, height, width]` in place. Returns `None` if they were not
    /// mixed.
    pub(crate) fn apply(
        &self,
        request: &BatchRequest,
        images: &Tensor,
    ) -> Result<Option<MixRatio>, TchError> {
        self.erase(request, images)?;
        let AugmentSpec { mixup, cutmix, .. } = self.augment;
        let mut rng = shard_rng(self.seed, request.step, request.shard);
        // Draw this even if it is unused, so that one setting never changes another's random
        // numbers.
        let prefers_mixup = random_fraction(&mut rng) < 0.5;
        let lambda = match (mixup > 0.0, cutmix > 0.0) {
            (false, false) => return Ok(None),
            (true, false) => mix_up(images, beta(mixup, &mut rng))?,
            (true, true) if prefers_mixup => mix_up(images, beta(mixup, &mut rng))?,
            (_, true) => {
                let lambda = beta(cutmix, &mut rng);
                cut_mix(images, lambda, &mut rng)?
            }
        };
        Ok(Some(MixRatio { lambda }))
    }

    fn erase(&self, request: &BatchRequest, images: &Tensor) -> Result<(), TchError> {
        if self.augment.erase <= 0.0 {
            return Ok(());
        }
        let (height, width) = image_size(images);
        // Top, bottom, left and right for each image. An empty rectangle erases nothing.
        let bounds: Vec<i64> = request
            .positions
            .clone()
            .flat_map(|position| {
                let mut rng = position_rng(self.seed, request.step, position);
                let is_erased = random_fraction(&mut rng) < self.augment.erase;
                let region = is_erased.then(|| random_rectangle(height, width, &mut rng));
                region
                    .flatten()
                    .map_or([0; 4], |Rectangle { rows, columns }| {
                        [rows.start, rows.end, columns.start, columns.end]
                    })
            })
            .collect();
        // `bound(i)` is the i-th of these four values for all images, as `[n, 1, 1, 1]`.
        let bounds = upload(self.device_type, &bounds).f_view([-1, 4, 1, 1])?;
        let bound = |index: i64| bounds.select(1, index).unsqueeze(1);
        // Whether each row or column lies between the bounds at `first` and `first + 1`.
        let axis_mask = |length: i64, shape: [i64; 4], first: i64| {
            let coordinates =
                Tensor::f_arange(length, (Kind::Int64, images.device()))?.f_view(shape)?;
            coordinates
                .f_ge_tensor(&bound(first))?
                .f_logical_and(&coordinates.f_lt_tensor(&bound(first + 1))?)
        };
        let erased_rows = axis_mask(height, [1, 1, -1, 1], 0)?;
        let erased_columns = axis_mask(width, [1, 1, 1, -1], 2)?;
        let erased = erased_rows.f_logical_and(&erased_columns)?;
        // The images are normalised, so zero is the mean colour.
        let _ = images.shallow_clone().f_masked_fill_(&erased, 0.0)?;
        Ok(())
    }
}

/// Zhang et al., "mixup: Beyond Empirical Risk Minimization", 2018.
fn mix_up(images: &Tensor, lambda: f64) -> Result<f64, TchError> {
    let partners = images.f_flip([0])?.f_mul_scalar_(1.0 - lambda)?;
    let mut images = images.shallow_clone();
    let _ = images.f_mul_scalar_(lambda)?.f_add_(&partners)?;
    Ok(lambda)
}

/// Pastes a rectangle of the partner image, clipped at the borders, and returns the actual `lambda`
/// (Yun et al., "CutMix: Regularization Strategy to Train Strong Classifiers", 2019).
fn cut_mix(images: &Tensor, lambda: f64, rng: &mut SplitMix64) -> Result<f64, TchError> {
    let (height, width) = image_size(images);
    let side_fraction = libm::sqrt(1.0 - lambda);
    let mut random_span = |length: i64| {
        let (middle, half) = (
            random_below(length, rng),
            (length as f64 * side_fraction / 2.0) as i64,
        );
        (middle - half).max(0)..(middle + half).min(length)
    };
    let (rows, columns) = (random_span(height), random_span(width));
    let rectangle = |images: &Tensor| {
        images
            .f_narrow(2, rows.start, rows.end - rows.start)?
            .f_narrow(3, columns.start, columns.end - columns.start)
    };
    rectangle(images)?.f_copy_(&rectangle(&images.f_flip([0])?)?)?;
    let cut = (rows.end - rows.start) * (columns.end - columns.start);
    Ok(1.0 - cut as f64 / (height * width) as f64)
}

fn image_size(images: &Tensor) -> (i64, i64) {
    let size = images.size();
    (size[2], size[3])
}

fn shard_rng(seed: u64, step: StepIndex, shard: ShardIndex) -> SplitMix64 {
    let keyed = mix(seed.wrapping_add(MIXING_SALT));
    SplitMix64::new(mix(keyed ^ hash_u64(step.0)) ^ u64::from(shard.0))
}

fn position_rng(seed: u64, step: StepIndex, position: u64) -> SplitMix64 {
    let keyed = mix(seed.wrapping_add(ERASING_SALT));
    SplitMix64::new(hash_u64(
        hash_u64(keyed.wrapping_add(step.0)).wrapping_add(position),
    ))
}

/// Uniform in `[0, 1)`, in steps of 2^-53.
fn random_fraction(rng: &mut SplitMix64) -> f64 {
    const STEPS: f64 = 9_007_199_254_740_992.0;
    (rng.draw() >> 11) as f64 / STEPS
}

fn random_in(range: &Range<f64>, rng: &mut SplitMix64) -> f64 {
    range.start + random_fraction(rng) * (range.end - range.start)
}

/// An integer in `0..bound`.
fn random_below(bound: i64, rng: &mut SplitMix64) -> i64 {
    (random_fraction(rng) * bound as f64) as i64
}

/// Samples Beta(a, a) for `0 < a <= 1` by Jöhnk's method (Devroye, "Non-Uniform Random Variate
/// Generation", 1986, IX.3.5).
fn beta(a: f64, rng: &mut SplitMix64) -> f64 {
    loop {
        let [x, y] = [0; 2].map(|_| libm::pow(random_fraction(rng), 1.0 / a));
        if x + y > 0.0 && x + y <= 1.0 {
            return x / (x + y);
        }
    }
}

fn random_rectangle(height: i64, width: i64, rng: &mut SplitMix64) -> Option<Rectangle> {
    let ratios = libm::log(ERASE_ASPECT_RATIOS.start)..libm::log(ERASE_ASPECT_RATIOS.end);
    (0..MAX_ERASE_ATTEMPTS).find_map(|_| {
        let area = (height * width) as f64 * random_in(&ERASE_AREAS, rng);
        let ratio = libm::exp(random_in(&ratios, rng));
        let rows = libm::round(libm::sqrt(area * ratio)) as i64;
        let columns = libm::round(libm::sqrt(area / ratio)) as i64;
        (rows < height && columns < width).then(|| {
            let top = random_below(height - rows + 1, rng);
            let left = random_below(width - columns + 1, rng);
            Rectangle {
                rows: top..top + rows,
                columns: left..left + columns,
            }
        })
    })
}

#[cfg(test)]
mod tests;
