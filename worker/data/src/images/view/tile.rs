//! Positions an image within the network's input: stretched, letterboxed, randomly scaled, or as
//! one quadrant of a mosaic (Bochkovskiy et al., "YOLOv4", 2020).

use convoy_jpeg::Region;

use super::{CropRect, View};
use crate::sample_rng::SampleRng;

/// The range of a mosaic's centre, as a fraction of each side.
const MOSAIC_CENTRE: [f64; 2] = [0.25, 0.75];
/// The fraction of a box's area that must survive a random crop. Less is rarely enough to recognise
/// the object.
const MIN_VISIBLE: f64 = 0.2;

/// A crop of an image, and the window of the network's input that it is scaled to.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tile {
    pub(super) crop: CropRect,
    pub(super) window: Region,
    /// A box is dropped if less than this fraction of it is inside the crop.
    pub(super) min_visible: f64,
}

/// Maps predictions from the network's input coordinates back to the original image.
#[derive(Clone, Copy, Debug)]
pub struct InverseTransform {
    /// Width and height of the original image.
    pub size: (u32, u32),
    window: Region,
    input_width: u32,
}

impl Tile {
    /// A tile whose `crop` fills an entire input of this `size`.
    pub(super) fn filling(crop: CropRect, size: (u32, u32)) -> Self {
        Self {
            crop,
            window: Region::whole(size),
            min_visible: 0.0,
        }
    }
}

impl View {
    /// The tile for a single image of size `source`.
    pub(super) fn tile(&self, source: (u32, u32), rng: Option<&mut SampleRng>) -> Tile {
        let whole = Region::whole(self.size);
        match rng {
            Some(rng) if self.augment.scale_jitter.is_some() => {
                self.jittered_tile(source, whole, rng)
            }
            Some(rng) if self.augment.random_resized_crop.is_some() => {
                Tile::filling(self.choose_crop(source, Some(rng)), self.size)
            }
            Some(_) | None => {
                // Centre the window. It is smaller than the input only with letterboxing.
                let (width, height) = self.fitted_size(source, 1.0);
                let (left, top) = ((whole.width - width) / 2, (whole.height - height) / 2);
                Tile {
                    window: Region {
                        left,
                        top,
                        width,
                        height,
                    },
                    ..Tile::filling(self.choose_crop(source, None), self.size)
                }
            }
        }
    }

    /// The tiles for four images around a random centre. The first image gets a random quadrant.
    pub(super) fn mosaic_tiles(&self, sources: [(u32, u32); 4], rng: &mut SampleRng) -> [Tile; 4] {
        // For each axis, the `(start, length)` of the spans before and after the centre.
        let [columns, rows] = [self.size.0, self.size.1].map(|side| {
            let centre = f64::from(side) * rng.between(MOSAIC_CENTRE[0], MOSAIC_CENTRE[1]);
            let centre = centre as u32;
            // Keep the first span non-empty even for a tiny side.
            [(0, centre.max(1)), (centre, side - centre)]
        });
        let first = rng.below(4) as usize;
        std::array::from_fn(|index| {
            let corner = (first + index) % 4;
            let ((left, width), (top, height)) = (columns[corner % 2], rows[corner / 2]);
            self.jittered_tile(
                sources[index],
                Region {
                    left,
                    top,
                    width,
                    height,
                },
                rng,
            )
        })
    }

    /// Inverts the placement that evaluation gives an image of this `size`.
    pub(in crate::images) fn inverse_transform(&self, size: (u32, u32)) -> InverseTransform {
        InverseTransform {
            size,
            window: self.tile(size, None).window,
            input_width: self.size.0,
        }
    }

    /// A tile with a random scale and position, cropped to `area`.
    fn jittered_tile(&self, source: (u32, u32), area: Region, rng: &mut SampleRng) -> Tile {
        let [min, max] = self.augment.scale_jitter.unwrap_or([1.0; 2]);
        // Log-uniform, so that halving and doubling are equally likely.
        let scaled = self.fitted_size(
            source,
            libm::exp(rng.between(libm::log(min), libm::log(max))),
        );
        // Returns `(start, length)` of the crop and of the window. The random offset cuts into an
        // image that is larger than the area, and shifts one that is smaller.
        let mut per_axis = |source: u32, scaled: u32, area: u32| {
            let offset = rng.below(u64::from(scaled.abs_diff(area)) + 1) as u32;
            let (cropped, padding) = if scaled > area {
                (offset, 0)
            } else {
                (0, offset)
            };
            let in_source = |pixels| f64::from(pixels) * f64::from(source) / f64::from(scaled);
            let length = scaled.min(area);
            let (start, end) = (in_source(cropped), in_source(cropped + length));
            ((start, end - start), (padding, length))
        };
        let ((left, width), x_span) = per_axis(source.0, scaled.0, area.width);
        let ((top, height), y_span) = per_axis(source.1, scaled.1, area.height);
        Tile {
            crop: CropRect {
                left,
                top,
                width,
                height,
            },
            window: Region {
                left: area.left + x_span.0,
                top: area.top + y_span.0,
                width: x_span.1,
                height: y_span.1,
            },
            min_visible: MIN_VISIBLE,
        }
    }

    /// The size at which the whole image fits the network's input, times `factor`.
    fn fitted_size(&self, source: (u32, u32), factor: f64) -> (u32, u32) {
        let [width, height, out_width, out_height] =
            [source.0, source.1, self.size.0, self.size.1].map(f64::from);
        let scale = (out_width / width).min(out_height / height);
        let sides = match self.letterbox {
            true => [width * scale, height * scale],
            false => [out_width, out_height],
        };
        sides
            .map(|side| ((side * factor).round() as u32).max(1))
            .into()
    }
}

impl InverseTransform {
    /// Maps a box (left, top, right, bottom) to the original image, and clips it.
    #[must_use]
    pub fn map_box(&self, edges: [f64; 4]) -> [f64; 4] {
        let Region {
            left,
            top,
            width,
            height,
        } = self.window;
        let axes = [[left, width, self.size.0], [top, height, self.size.1]];
        std::array::from_fn(|edge| {
            let [start, length, side] = axes[edge % 2].map(f64::from);
            ((edges[edge] - start) * (side / length)).clamp(0.0, side)
        })
    }

    /// Resizes a mask to the original image by nearest-neighbour sampling.
    #[must_use]
    pub fn map_mask(&self, values: &[f32]) -> Vec<f32> {
        let Region {
            left,
            top,
            width,
            height,
        } = self.window;
        let columns = Vec::from_iter(nearest_indexes(left.into(), width.into(), self.size.0));
        let rows = nearest_indexes(top.into(), height.into(), self.size.1);
        let row = |y: usize| {
            columns
                .iter()
                .map(move |x| values[y * self.input_width as usize + x])
        };
        rows.flat_map(row).collect()
    }
}

/// Copies `rows` into `window` of an image with rows of `width`.
pub(super) fn paste<T: Copy>(rows: &[T], window: Region, image: &mut [T], width: usize) {
    let targets = image.chunks_exact_mut(width).skip(window.top as usize);
    for (target, row) in targets.zip(rows.chunks_exact(window.width as usize)) {
        target[window.left as usize..][..row.len()].copy_from_slice(row);
    }
}

/// For each of `count` output pixels that cover a span, the index of the source pixel under its
/// centre.
pub(super) fn nearest_indexes(start: f64, length: f64, count: u32) -> impl Iterator<Item = usize> {
    let centre = move |index| start + (f64::from(index) + 0.5) * length / f64::from(count);
    (0..count).map(move |index| centre(index) as usize)
}
