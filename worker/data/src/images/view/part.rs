//! The part of an image that is seen, as torchvision chooses it.

use std::f64::consts::LN_2;

use convoy_jpeg::{Reduction, Region};

use crate::draws::Draws;

/// Width by height of the parts that `RandomResizedCrop` takes, by default; here relative to that of the result.
const RATIOS: [f64; 2] = [3.0 / 4.0, 4.0 / 3.0];
/// Pixels of the larger scale on either side that the widest filter takes into account.
const FILTER_REACH: f64 = 2.0;
/// Parts that are tried before the middle is taken.
const TRIES: u32 = 10;

/// A part of an image, in its pixels.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Part {
    pub(super) left: f64,
    pub(super) top: f64,
    pub(super) width: f64,
    pub(super) height: f64,
}

impl Part {
    pub(super) fn whole((width, height): (u32, u32)) -> Self {
        Self {
            left: 0.0,
            top: 0.0,
            width: width.into(),
            height: height.into(),
        }
    }

    /// What `CenterCrop` of `size` leaves after `Resize` to `resize`, in pixels of the image before both. As there, the scaled image has whole
    /// pixels, and the crop begins at one.
    pub(super) fn middle(width: f64, height: f64, size: f64, resize: f64) -> Self {
        let shorter = width.min(height);
        let cut = |side: f64| {
            let scaled = (resize * side / shorter).floor().max(1.0);
            let before = ((scaled - size) / 2.0).round_ties_even();
            (before * side / scaled, size * side / scaled)
        };
        let ((left, width), (top, height)) = (cut(width), cut(height));
        Self {
            left,
            top,
            width,
            height,
        }
    }

    /// In the image that is padded on the left and top, and then reduced.
    pub(super) fn reduced(self, padding: (u32, u32), reduction: Reduction) -> Self {
        let factor = f64::from(reduction as u32);
        Self {
            left: (self.left + f64::from(padding.0)) / factor,
            top: (self.top + f64::from(padding.1)) / factor,
            width: self.width / factor,
            height: self.height / factor,
        }
    }

    /// The pixels of an image of size `source` that go into it when it is scaled to `size`, and where
    /// it lies among them. Rounding never takes it past their edge.
    pub(super) fn within(self, source: (u32, u32), size: (u32, u32)) -> (Region, Self) {
        let along = |start: f64, length: f64, side: u32, scaled: u32| {
            let reach = FILTER_REACH * (length / f64::from(scaled)).max(1.0) + 1.0;
            // Casts saturate.
            let first = ((start - reach) as u32).min(side.saturating_sub(1));
            let count = ((start + length + reach).ceil() as u32).min(side) - first;
            let start = start - f64::from(first);
            (
                (first, count),
                (start, length.min(f64::from(count) - start)),
            )
        };
        let (columns, (left, width)) = along(self.left, self.width, source.0, size.0);
        let (rows, (top, height)) = along(self.top, self.height, source.1, size.1);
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

    /// By how much a part of [`Part::random`] with at least this share of the area is enlarged to `size`, at most.
    pub(super) fn strongest_zoom(source: (u32, u32), size: (u32, u32), share: f64) -> f64 {
        let area = |(width, height): (u32, u32)| f64::from(width) * f64::from(height);
        (RATIOS[1] * area(size) / (share * area(source))).sqrt()
    }

    /// As `RandomResizedCrop` draws it.
    pub(super) fn random(
        width: f64,
        height: f64,
        aspect: f64,
        [least, most]: [f64; 2],
        draws: &mut Draws,
    ) -> Self {
        let [narrow, wide] = RATIOS.map(|ratio| ratio * aspect);
        for _ in 0..TRIES {
            let area = width * height * draws.between(least, most);
            // Evenly among logarithms, so that upright parts are as frequent as flat ones.
            let ratio = libm::exp2(draws.between(libm::log(narrow), libm::log(wide)) / LN_2);
            let part_width = (area * ratio).sqrt().round();
            let part_height = (area / ratio).sqrt().round();
            let is_inside = 1.0 <= part_width
                && part_width <= width
                && 1.0 <= part_height
                && part_height <= height;
            if is_inside {
                // Both at most some ten thousand.
                let mut offset = |room: f64| draws.below(room as u64 + 1) as f64;
                return Self {
                    left: offset(width - part_width),
                    top: offset(height - part_height),
                    width: part_width,
                    height: part_height,
                };
            }
        }
        let ratio = (width / height).clamp(narrow, wide);
        let part_width = width.min((height * ratio).round());
        let part_height = height.min((width / ratio).round());
        Self {
            left: ((width - part_width) / 2.0).floor(),
            top: ((height - part_height) / 2.0).floor(),
            width: part_width,
            height: part_height,
        }
    }
}
