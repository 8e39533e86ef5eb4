//! Crop rectangles, chosen like torchvision's `CenterCrop` and `RandomResizedCrop`.

use std::f64::consts::LN_2;

use convoy_jpeg::{Reduction, Region};

use crate::sample_rng::SampleRng;

/// `RandomResizedCrop`'s default range of aspect ratios, here relative to the output's aspect
/// ratio.
const ASPECT_RATIOS: [f64; 2] = [3.0 / 4.0, 4.0 / 3.0];
/// The radius of the widest resampling filter. The unit is a source pixel or an output pixel,
/// whichever is larger.
const FILTER_RADIUS: f64 = 2.0;
/// Random crops to try before falling back to a centre crop.
const MAX_ATTEMPTS: u32 = 10;

/// A rectangle in an image's pixel coordinates.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct CropRect {
    pub(super) left: f64,
    pub(super) top: f64,
    pub(super) width: f64,
    pub(super) height: f64,
}

impl CropRect {
    pub(super) fn whole((width, height): (u32, u32)) -> Self {
        Self {
            left: 0.0,
            top: 0.0,
            width: width.into(),
            height: height.into(),
        }
    }

    /// The source rectangle of `Resize(resize)` followed by `CenterCrop(size)`. As in torchvision,
    /// the resized dimensions and the crop offset are whole pixels.
    pub(super) fn centre(width: f64, height: f64, size: f64, resize: f64) -> Self {
        let shorter = width.min(height);
        // The crop's start and length along one axis, converted back to source pixels.
        let crop_axis = |side: f64| {
            let scaled = (resize * side / shorter).floor().max(1.0);
            let margin = ((scaled - size) / 2.0).round_ties_even();
            (margin * side / scaled, size * side / scaled)
        };
        let ((left, width), (top, height)) = (crop_axis(width), crop_axis(height));
        Self {
            left,
            top,
            width,
            height,
        }
    }

    /// This crop after the image is padded on the left and top, and then reduced.
    pub(super) fn reduced(self, padding: (u32, u32), reduction: Reduction) -> Self {
        let factor = f64::from(reduction as u32);
        Self {
            left: (self.left + f64::from(padding.0)) / factor,
            top: (self.top + f64::from(padding.1)) / factor,
            width: self.width / factor,
            height: self.height / factor,
        }
    }

    /// Returns the region of an image of size `source` that the filter reads to scale this crop to
    /// `size`, and the crop relative to that region. Rounding never moves the crop outside the
    /// region.
    pub(super) fn source_region(self, source: (u32, u32), size: (u32, u32)) -> (Region, Self) {
        // Returns the region's `(first pixel, count)` and the crop's `(start, length)` within it.
        // `side` is the image's length along this axis, and `scaled` the output's.
        let per_axis = |start: f64, length: f64, side: u32, scaled: u32| {
            let radius = FILTER_RADIUS * (length / f64::from(scaled)).max(1.0) + 1.0;
            // Casts saturate.
            let first = ((start - radius) as u32).min(side.saturating_sub(1));
            let count = ((start + length + radius).ceil() as u32).min(side) - first;
            let start = start - f64::from(first);
            (
                (first, count),
                (start, length.min(f64::from(count) - start)),
            )
        };
        let (columns, (left, width)) = per_axis(self.left, self.width, source.0, size.0);
        let (rows, (top, height)) = per_axis(self.top, self.height, source.1, size.1);
        let region = Region {
            left: columns.0,
            top: rows.0,
            width: columns.1,
            height: rows.1,
        };
        (
            region,
            Self {
                left,
                top,
                width,
                height,
            },
        )
    }

    /// The largest magnification when a [`CropRect::random`] crop of at least `min_scale` of the
    /// area is scaled to `size`.
    pub(super) fn max_zoom(source: (u32, u32), size: (u32, u32), min_scale: f64) -> f64 {
        let area = |(width, height): (u32, u32)| f64::from(width) * f64::from(height);
        (ASPECT_RATIOS[1] * area(size) / (min_scale * area(source))).sqrt()
    }

    /// Samples a crop as `RandomResizedCrop` does.
    pub(super) fn random(
        width: f64,
        height: f64,
        aspect: f64,
        [min_scale, max_scale]: [f64; 2],
        rng: &mut SampleRng,
    ) -> Self {
        let [narrow, wide] = ASPECT_RATIOS.map(|ratio| ratio * aspect);
        for _ in 0..MAX_ATTEMPTS {
            let area = width * height * rng.between(min_scale, max_scale);
            // Log-uniform, so that portrait and landscape crops are equally likely.
            let ratio = libm::exp2(rng.between(libm::log(narrow), libm::log(wide)) / LN_2);
            let crop_width = (area * ratio).sqrt().round();
            let crop_height = (area / ratio).sqrt().round();
            let is_inside = 1.0 <= crop_width
                && crop_width <= width
                && 1.0 <= crop_height
                && crop_height <= height;
            if is_inside {
                // At most tens of thousands, so the casts are exact.
                let mut offset = |slack: f64| rng.below(slack as u64 + 1) as f64;
                return Self {
                    left: offset(width - crop_width),
                    top: offset(height - crop_height),
                    width: crop_width,
                    height: crop_height,
                };
            }
        }
        // No attempt fitted: take the largest centre crop with an allowed aspect ratio.
        let ratio = (width / height).clamp(narrow, wide);
        let crop_width = width.min((height * ratio).round());
        let crop_height = height.min((width / ratio).round());
        Self {
            left: ((width - crop_width) / 2.0).floor(),
            top: ((height - crop_height) / 2.0).floor(),
            width: crop_width,
            height: crop_height,
        }
    }
}
