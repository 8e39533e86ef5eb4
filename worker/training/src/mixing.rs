//! Random changes to whole micro-batches, where they are computed with: rectangles that are erased, and images that are mixed with others
//! of their data shard.
//!
//! What happens follows from the job's seed, the step and the shard or position, so that it is the same whoever computes the shard.

use std::ops::Range;

use convoy_common::ids::{ShardIndex, StepIndex};
use convoy_common::order::{SplitMix64, hash_u64, mix};
use convoy_common::spec::AugmentSpec;
use convoy_data::BatchRequest;
use convoy_torch::{DeviceType, upload};
use tch::{Kind, TchError, Tensor};

/// Keep the draws apart from each other and from whatever else is drawn from the job's seed; the values mean nothing.
const MIXING: u64 = 0x452b_81a7_3c0e_96fd;
/// See [`MIXING`].
const ERASING: u64 = 0x9d3f_14c6_e870_b25a;

/// Shares of an image that a rectangle covers, and the ratios of its sides: torchvision's `RandomErasing`.
const AREAS: Range<f64> = 0.02..0.33;
/// See [`AREAS`].
const RATIOS: Range<f64> = 0.3..3.3;
/// A rectangle that does not fit is drawn again, and left out after so many times.
const TRIES: u32 = 10;

/// What a job has done to its training images beside crops and flips.
pub(crate) struct Mixing {
    augment: AugmentSpec,
    seed: u64,
    processor: DeviceType,
}

/// How the labels of a micro-batch count after its images were mixed.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Mixed {
    /// What is left of each image; the rest comes from the image at the same distance from the batch's other end.
    pub(crate) own: f64,
}

/// Rows and columns of an image.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Rectangle {
    rows: Range<i64>,
    columns: Range<i64>,
}

impl Mixing {
    pub(crate) fn new(augment: AugmentSpec, seed: u64, processor: DeviceType) -> Self {
        Self {
            augment,
            seed,
            processor,
        }
    }

    /// Changes the images `[n, channels, height, width]` of a micro-batch in place. None where each keeps its label to itself.
    pub(crate) fn apply(
        &self,
        request: &BatchRequest,
        images: &Tensor,
    ) -> Result<Option<Mixed>, TchError> {
        self.erase(request, images)?;
        let AugmentSpec { mixup, cutmix, .. } = self.augment;
        let mut draws = shard_draws(self.seed, request.step, request.shard);
        // Always drawn, so that one setting never changes what another draws.
        let is_first = fraction(&mut draws) < 0.5;
        let own = match (mixup > 0.0, cutmix > 0.0) {
            (false, false) => return Ok(None),
            (true, false) => mix_up(images, beta(mixup, &mut draws))?,
            (true, true) if is_first => mix_up(images, beta(mixup, &mut draws))?,
            (_, true) => {
                let share = beta(cutmix, &mut draws);
                cut_mix(images, share, &mut draws)?
            }
        };
        Ok(Some(Mixed { own }))
    }

    fn erase(&self, request: &BatchRequest, images: &Tensor) -> Result<(), TchError> {
        if self.augment.erase <= 0.0 {
            return Ok(());
        }
        let (height, width) = sides(images);
        // An empty one erases nothing.
        let corners: Vec<i64> = request
            .positions
            .clone()
            .flat_map(|position| {
                let mut draws = position_draws(self.seed, request.step, position);
                let is_erased = fraction(&mut draws) < self.augment.erase;
                let drawn = is_erased.then(|| rectangle(height, width, &mut draws));
                drawn
                    .flatten()
                    .map_or([0; 4], |Rectangle { rows, columns }| {
                        [rows.start, rows.end, columns.start, columns.end]
                    })
            })
            .collect();
        let corners = upload(self.processor, &corners).f_view([-1, 4, 1, 1])?;
        let corner = |index: i64| corners.select(1, index).unsqueeze(1);
        let within = |length: i64, shape: [i64; 4], first: i64| {
            let places = Tensor::f_arange(length, (Kind::Int64, images.device()))?.f_view(shape)?;
            places
                .f_ge_tensor(&corner(first))?
                .f_logical_and(&places.f_lt_tensor(&corner(first + 1))?)
        };
        let erased =
            within(height, [1, 1, -1, 1], 0)?.f_logical_and(&within(width, [1, 1, 1, -1], 2)?)?;
        // Zero is the mean colour.
        let _ = images.shallow_clone().f_masked_fill_(&erased, 0.0)?;
        Ok(())
    }
}

/// Zhang and others, "mixup: Beyond Empirical Risk Minimization", 2018.
fn mix_up(images: &Tensor, own: f64) -> Result<f64, TchError> {
    let others = images.f_flip([0])?.f_mul_scalar_(1.0 - own)?;
    let mut images = images.shallow_clone();
    let _ = images.f_mul_scalar_(own)?.f_add_(&others)?;
    Ok(own)
}

/// Yun and others, "CutMix: Regularization Strategy to Train Strong Classifiers", 2019: a rectangle of the other image, cut where it leaves
/// this one.
fn cut_mix(images: &Tensor, own: f64, draws: &mut SplitMix64) -> Result<f64, TchError> {
    let (height, width) = sides(images);
    let side = libm::sqrt(1.0 - own);
    let mut part = |length: i64| {
        let (middle, half) = (below(length, draws), (length as f64 * side / 2.0) as i64);
        (middle - half).max(0)..(middle + half).min(length)
    };
    let (rows, columns) = (part(height), part(width));
    let part = |images: &Tensor| {
        images
            .f_narrow(2, rows.start, rows.end - rows.start)?
            .f_narrow(3, columns.start, columns.end - columns.start)
    };
    part(images)?.f_copy_(&part(&images.f_flip([0])?)?)?;
    let cut = (rows.end - rows.start) * (columns.end - columns.start);
    Ok(1.0 - cut as f64 / (height * width) as f64)
}

fn sides(images: &Tensor) -> (i64, i64) {
    let size = images.size();
    (size[2], size[3])
}

fn shard_draws(seed: u64, step: StepIndex, shard: ShardIndex) -> SplitMix64 {
    let keyed = mix(seed.wrapping_add(MIXING));
    SplitMix64::new(mix(keyed ^ hash_u64(step.0)) ^ u64::from(shard.0))
}

fn position_draws(seed: u64, step: StepIndex, position: u64) -> SplitMix64 {
    let keyed = mix(seed.wrapping_add(ERASING));
    SplitMix64::new(hash_u64(
        hash_u64(keyed.wrapping_add(step.0)).wrapping_add(position),
    ))
}

/// Evenly from 0 to below 1, in steps of 2^-53.
fn fraction(draws: &mut SplitMix64) -> f64 {
    const STEPS: f64 = 9_007_199_254_740_992.0;
    (draws.draw() >> 11) as f64 / STEPS
}

fn within(range: &Range<f64>, draws: &mut SplitMix64) -> f64 {
    range.start + fraction(draws) * (range.end - range.start)
}

/// A whole number from 0 to below `bound`.
fn below(bound: i64, draws: &mut SplitMix64) -> i64 {
    (fraction(draws) * bound as f64) as i64
}

/// A share from Beta(a, a) with `a` from above 0 to 1, by Jöhnk's method (Devroye, "Non-Uniform Random Variate Generation", 1986, IX.3.5).
fn beta(a: f64, draws: &mut SplitMix64) -> f64 {
    loop {
        let [x, y] = [0; 2].map(|_| libm::pow(fraction(draws), 1.0 / a));
        if x + y > 0.0 && x + y <= 1.0 {
            return x / (x + y);
        }
    }
}

fn rectangle(height: i64, width: i64, draws: &mut SplitMix64) -> Option<Rectangle> {
    let ratios = libm::log(RATIOS.start)..libm::log(RATIOS.end);
    (0..TRIES).find_map(|_| {
        let area = (height * width) as f64 * within(&AREAS, draws);
        let ratio = libm::exp(within(&ratios, draws));
        let rows = libm::round(libm::sqrt(area * ratio)) as i64;
        let columns = libm::round(libm::sqrt(area / ratio)) as i64;
        (rows < height && columns < width).then(|| {
            let top = below(height - rows + 1, draws);
            let left = below(width - columns + 1, draws);
            Rectangle {
                rows: top..top + rows,
                columns: left..left + columns,
            }
        })
    })
}

#[cfg(test)]
mod tests;
