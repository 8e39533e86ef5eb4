//! Where an image lies in what the network gets: stretched, letterboxed, scaled at random, or as a
//! quarter of a mosaic (Bochkovskiy et al., "YOLOv4", 2020).

use convoy_jpeg::Region;

use super::{Part, View};
use crate::draws::Draws;

/// The four images of a mosaic meet within these shares of each side.
const MOSAIC_CENTRE: [f64; 2] = [0.25, 0.75];
/// Of the area of a box that is cut at random. Less is rarely enough to recognise the object.
const MIN_VISIBLE: f64 = 0.2;

/// A part of an image, and the window that it is scaled to.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tile {
    pub(super) part: Part,
    pub(super) window: Region,
    /// A box of which a smaller share is in the part is dropped.
    pub(super) min_visible: f64,
}

/// Takes predictions from the network's image back to an image file.
#[derive(Clone, Copy, Debug)]
pub struct Frame {
    /// Width and height of the image in its file.
    pub size: (u32, u32),
    window: Region,
    /// Of the network's image.
    width: u32,
}

impl Tile {
    /// `part` fills an image of this size.
    pub(super) fn filling(part: Part, size: (u32, u32)) -> Self {
        Self {
            part,
            window: Region::whole(size),
            min_visible: 0.0,
        }
    }
}

impl View {
    /// Of one image of this width and height.
    pub(super) fn tile(&self, source: (u32, u32), draws: Option<&mut Draws>) -> Tile {
        let whole = Region::whole(self.size);
        match draws {
            Some(draws) if self.augment.scale_jitter.is_some() => {
                self.jittered(source, whole, draws)
            }
            Some(draws) if self.augment.random_resized_crop.is_some() => {
                Tile::filling(self.part(source, Some(draws)), self.size)
            }
            Some(_) | None => {
                let (width, height) = self.fitted(source, 1.0);
                let (left, top) = ((whole.width - width) / 2, (whole.height - height) / 2);
                Tile {
                    window: Region {
                        left,
                        top,
                        width,
                        height,
                    },
                    ..Tile::filling(self.part(source, None), self.size)
                }
            }
        }
    }

    /// Of four images around a random centre. The first is in any of the corners.
    pub(super) fn mosaic_tiles(&self, sources: [(u32, u32); 4], draws: &mut Draws) -> [Tile; 4] {
        let [columns, rows] = [self.size.0, self.size.1].map(|side| {
            let centre = f64::from(side) * draws.between(MOSAIC_CENTRE[0], MOSAIC_CENTRE[1]);
            let centre = centre as u32;
            // Only an image of one pixel has no two parts.
            [(0, centre.max(1)), (centre, side - centre)]
        });
        let first = draws.below(4) as usize;
        std::array::from_fn(|index| {
            let corner = (first + index) % 4;
            let ((left, width), (top, height)) = (columns[corner % 2], rows[corner / 2]);
            self.jittered(
                sources[index],
                Region {
                    left,
                    top,
                    width,
                    height,
                },
                draws,
            )
        })
    }

    /// Where an evaluation puts an image of this width and height.
    pub(in crate::images) fn frame(&self, size: (u32, u32)) -> Frame {
        Frame {
            size,
            window: self.tile(size, None).window,
            width: self.size.0,
        }
    }

    /// At a random scale and position, and cut where it leaves `area`.
    fn jittered(&self, source: (u32, u32), area: Region, draws: &mut Draws) -> Tile {
        let [min, max] = self.augment.scale_jitter.unwrap_or([1.0; 2]);
        // Evenly among logarithms, so that halving is as frequent as doubling.
        let scaled = self.fitted(
            source,
            libm::exp(draws.between(libm::log(min), libm::log(max))),
        );
        let mut along = |source: u32, scaled: u32, area: u32| {
            let offset = draws.below(u64::from(scaled.abs_diff(area)) + 1) as u32;
            let (cut, padding) = if scaled > area {
                (offset, 0)
            } else {
                (0, offset)
            };
            let in_source = |pixels| f64::from(pixels) * f64::from(source) / f64::from(scaled);
            let length = scaled.min(area);
            let (start, end) = (in_source(cut), in_source(cut + length));
            ((start, end - start), (padding, length))
        };
        let ((left, width), across) = along(source.0, scaled.0, area.width);
        let ((top, height), down) = along(source.1, scaled.1, area.height);
        Tile {
            part: Part {
                left,
                top,
                width,
                height,
            },
            window: Region {
                left: area.left + across.0,
                top: area.top + down.0,
                width: across.1,
                height: down.1,
            },
            min_visible: MIN_VISIBLE,
        }
    }

    /// The size at which a whole image fits the network's, times `factor`.
    fn fitted(&self, source: (u32, u32), factor: f64) -> (u32, u32) {
        let [width, height, across, down] =
            [source.0, source.1, self.size.0, self.size.1].map(f64::from);
        let scale = (across / width).min(down / height);
        let sides = match self.letterbox {
            true => [width * scale, height * scale],
            false => [across, down],
        };
        sides
            .map(|side| ((side * factor).round() as u32).max(1))
            .into()
    }
}

impl Frame {
    /// Left, top, right and bottom of a box, clipped to the image.
    #[must_use]
    pub fn edges(&self, edges: [f64; 4]) -> [f64; 4] {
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

    /// A mask at the image's size, by the nearest pixel.
    #[must_use]
    pub fn mask(&self, values: &[f32]) -> Vec<f32> {
        let Region {
            left,
            top,
            width,
            height,
        } = self.window;
        let columns = Vec::from_iter(nearest(left.into(), width.into(), self.size.0));
        let rows = nearest(top.into(), height.into(), self.size.1);
        let row = |y: usize| {
            columns
                .iter()
                .map(move |x| values[y * self.width as usize + x])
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

/// For each of `count` pixels that cover a span, the pixel under its middle.
pub(super) fn nearest(start: f64, length: f64, count: u32) -> impl Iterator<Item = usize> {
    let middle = move |index| start + (f64::from(index) + 0.5) * length / f64::from(count);
    (0..count).map(move |index| middle(index) as usize)
}
