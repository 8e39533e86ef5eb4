//! Draws labels or predictions (boxes, masks, heatmaps, text) over images.

mod mask;
mod text;

use std::io::{self, Cursor};
use std::path::Path;

use convoy_common::task::BOX_VALUES;
use image::{ImageFormat, Rgb, RgbImage};

use super::error::ImagesError;
use super::tasks::TaskDataset;

pub use mask::save_mask;

/// The colour-blind-safe Okabe-Ito palette. Further classes get darker and lighter variants.
const COLOURS: [[u8; 3]; 7] = [
    [230, 159, 0],
    [86, 180, 233],
    [0, 158, 115],
    [240, 228, 66],
    [0, 114, 178],
    [213, 94, 0],
    [204, 121, 167],
];
/// Opacity of overlays.
const OPACITY: f32 = 0.55;
/// Lines get one pixel wider for each multiple of this in the image's shorter side.
const SIDE_PER_LINE_PX: u32 = 300;

/// An image to draw on.
pub struct Drawing(RgbImage);

impl Drawing {
    /// Loads a sample's image at its original size.
    ///
    /// # Errors
    /// If it can't be read.
    pub fn from_sample(dataset: &TaskDataset, index: usize) -> Result<Self, ImagesError> {
        dataset.image(index).map(Self)
    }

    /// Converts a network's normalised, planar (CHW) input or output back to an image.
    #[must_use]
    pub fn from_normalised(
        values: &[f32],
        [channels, height, width]: [usize; 3],
        mean: &[f32],
        std: &[f32],
    ) -> Self {
        Self(RgbImage::from_fn(width as u32, height as u32, |x, y| {
            Rgb(std::array::from_fn(|colour| {
                // A grey image has one channel, which then serves for all three colours.
                let channel = colour % channels;
                let value = values[(channel * height + y as usize) * width + x as usize];
                let channel_value =
                    |numbers: &[f32]| numbers.get(channel).copied().unwrap_or_default();
                (255.0 * (value * channel_value(std) + channel_value(mean))).round() as u8
            }))
        }))
    }

    /// A drawing of this width and height in one colour.
    #[must_use]
    pub fn blank((width, height): (u32, u32), colour: [u8; 3]) -> Self {
        Self(RgbImage::from_pixel(width, height, Rgb(colour)))
    }

    /// Resizes with nearest-neighbour sampling.
    #[must_use]
    pub fn resized(&self, (width, height): (u32, u32)) -> Self {
        let (image_width, image_height) = (self.0.width() as usize, self.0.height() as usize);
        Self(RgbImage::from_fn(width, height, |x, y| {
            self.0[(
                nearest(x, width, image_width) as u32,
                nearest(y, height, image_height) as u32,
            )]
        }))
    }

    /// Copies another drawing to the given top left corner, clipping it to fit.
    pub fn paste(&mut self, other: &Self, (left, top): (u32, u32)) {
        for (x, y, pixel) in other.0.enumerate_pixels() {
            if let Some(target) = self.0.get_pixel_mut_checked(left + x, top + y) {
                *target = *pixel;
            }
        }
    }

    /// Writes a name on a coloured background, shifted left if needed to fit.
    pub fn draw_tag(&mut self, name: &str, (left, top): (u32, u32), colour: [u8; 3]) {
        let (char_width, char_height) = Self::CHARACTER_PX;
        let width = (name.chars().count() as u32 * char_width + 2).min(self.0.width());
        let left = left.min(self.0.width() - width);
        self.paste(&Self::blank((width, char_height), colour), (left, top));
        let is_dark = crate::augment::grey(&colour) < 110;
        self.write(name, (left + 1, top), [if is_dark { 255 } else { 0 }; 3]);
    }

    /// The colour of a class, or of an instance.
    #[must_use]
    pub fn colour(index: usize) -> [u8; 3] {
        COLOURS[index % COLOURS.len()].map(|value| match index / COLOURS.len() % 3 {
            0 => value,
            1 => value / 2,
            _ => 128 + value / 2,
        })
    }

    /// The colour of a mask's class or instance. Index 0 and unlabelled pixels have none.
    #[must_use]
    pub fn mask_colour(index: f32) -> Option<[u8; 3]> {
        (index >= 1.0).then(|| Self::colour(index as usize))
    }

    /// The edges and the class of each box in `values`, a flat list of box rows. Skips the rows
    /// that pad the list to a fixed length.
    pub fn labelled_boxes(values: &[f32]) -> impl Iterator<Item = ([f64; 4], usize)> {
        let (rows, _) = values.as_chunks::<BOX_VALUES>();
        // `row[4]` is the class, which is negative in padding rows.
        let rows = rows.iter().filter(|row| row[4] >= 0.0);
        rows.map(|&[edges @ .., class, _]| (edges.map(f64::from), class as usize))
    }

    /// Width and height.
    #[must_use]
    pub fn size(&self) -> (u32, u32) {
        self.0.dimensions()
    }

    /// Overlays a mask of class indexes, `width` wide and stretched over the image. Index 0 is
    /// transparent.
    pub fn draw_mask(&mut self, mask: &[f32], width: usize) {
        self.overlay(mask, width, Self::mask_colour);
    }

    /// Colours each pixel by a value from 0 (blue) to 1 (red).
    pub fn draw_heatmap(&mut self, heat: &[f32], width: usize) {
        self.overlay(heat, width, |value| {
            // The "jet" colour map: red peaks at 3/4, green at 1/2 and blue at 1/4.
            Some([3.0, 2.0, 1.0].map(|peak| (255.0 * (1.5 - (4.0 * value - peak).abs())) as u8))
        });
    }

    /// Outlines a box (left, top, right, bottom) in its class's colour.
    pub fn draw_box(&mut self, edges: [f64; 4], class: usize) {
        let (width, height) = self.size();
        let line_width = 1 + width.min(height) / SIDE_PER_LINE_PX;
        let [left, top, right, bottom] = edges.map(|edge| edge.round() as u32);
        let (right, bottom) = (right.min(width), bottom.min(height));
        for y in top..bottom {
            let is_edge = |x: &u32| {
                (x - left)
                    .min(right - 1 - x)
                    .min(y - top)
                    .min(bottom - 1 - y)
                    < line_width
            };
            (left..right)
                .filter(is_edge)
                .for_each(|x| self.0.put_pixel(x, y, Rgb(Self::colour(class))));
        }
    }

    /// Writes a name above the top left corner of a box, in the colour of its class.
    pub fn label_box(&mut self, name: &str, [left, top, ..]: [f64; 4], class: usize) {
        let top = (top as u32).saturating_sub(Self::CHARACTER_PX.1);
        self.draw_tag(name, (left as u32, top), Self::colour(class));
    }

    /// Saves the drawing as a PNG file.
    ///
    /// # Errors
    /// If the write fails.
    pub fn save(&self, path: &Path) -> Result<(), ImagesError> {
        convoy_files::replace(path, |writer| {
            let mut bytes = Cursor::new(Vec::new());
            self.0
                .write_to(&mut bytes, ImageFormat::Png)
                .map_err(io::Error::other)?;
            writer.write_all(bytes.get_ref())
        })?;
        Ok(())
    }

    /// Tints each pixel with `colour(value)`. `values` is a grid `width` wide, stretched over the
    /// image.
    pub fn overlay(
        &mut self,
        values: &[f32],
        width: usize,
        colour: impl Fn(f32) -> Option<[u8; 3]>,
    ) {
        let ((image_width, image_height), height) = (self.size(), values.len() / width);
        for (x, y, pixel) in self.0.enumerate_pixels_mut() {
            if let Some(colour) = colour(
                values[nearest(y, image_height, height) * width + nearest(x, image_width, width)],
            ) {
                pixel.0 = std::array::from_fn(|channel| {
                    (OPACITY * f32::from(colour[channel])
                        + (1.0 - OPACITY) * f32::from(pixel.0[channel])) as u8
                });
            }
        }
    }
}

/// Maps a pixel index on an axis of `from` pixels to the nearest one on an axis of `to` pixels.
fn nearest(index: u32, from: u32, to: usize) -> usize {
    (2 * index as usize + 1) * to / (2 * from as usize)
}
