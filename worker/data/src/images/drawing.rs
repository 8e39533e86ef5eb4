//! Images with what is known of them, or what a model finds in them, drawn over them.

mod mask;
mod text;

use std::io::{self, Cursor};
use std::path::Path;

use image::{ImageFormat, Rgb, RgbImage};

use super::error::ImagesError;
use super::tasks::TaskDataset;

pub use mask::save_mask;

/// Okabe and Ito's colours, which people with any colour vision tell apart; further classes get darker and lighter ones.
const COLOURS: [[u8; 3]; 7] = [
    [230, 159, 0],
    [86, 180, 233],
    [0, 158, 115],
    [240, 228, 66],
    [0, 114, 178],
    [213, 94, 0],
    [204, 121, 167],
];
/// How much of a colour covers the image.
const OPACITY: f32 = 0.55;
/// An image of so many pixels a side gets lines one pixel wider.
const SIDE_PER_LINE_PX: u32 = 300;

/// An image to draw on.
pub struct Drawing(RgbImage);

impl Drawing {
    /// The image of a sample, at its own size.
    ///
    /// # Errors
    /// If it can't be read.
    pub fn of_sample(dataset: &TaskDataset, index: usize) -> Result<Self, ImagesError> {
        dataset.image(index).map(Self)
    }

    /// An image as networks take and make them: plane by plane, normalised.
    #[must_use]
    pub fn of_values(
        values: &[f32],
        [channels, height, width]: [usize; 3],
        mean: &[f32],
        std: &[f32],
    ) -> Self {
        Self(RgbImage::from_fn(width as u32, height as u32, |x, y| {
            Rgb(std::array::from_fn(|colour| {
                let channel = colour % channels;
                let value = values[(channel * height + y as usize) * width + x as usize];
                let of = |numbers: &[f32]| numbers.get(channel).copied().unwrap_or_default();
                (255.0 * (value * of(std) + of(mean))).round() as u8
            }))
        }))
    }

    /// A drawing of this width and height in one colour.
    #[must_use]
    pub fn blank((width, height): (u32, u32), colour: [u8; 3]) -> Self {
        Self(RgbImage::from_pixel(width, height, Rgb(colour)))
    }

    /// At another width and height, without mixing pixels.
    #[must_use]
    pub fn resized(&self, (width, height): (u32, u32)) -> Self {
        let (across, down) = (self.0.width() as usize, self.0.height() as usize);
        Self(RgbImage::from_fn(width, height, |x, y| {
            self.0[(
                nearest(x, width, across) as u32,
                nearest(y, height, down) as u32,
            )]
        }))
    }

    /// Copies another drawing to this top left corner, as far as it fits.
    pub fn paste(&mut self, other: &Self, (left, top): (u32, u32)) {
        for (x, y, pixel) in other.0.enumerate_pixels() {
            if let Some(target) = self.0.get_pixel_mut_checked(left + x, top + y) {
                *target = *pixel;
            }
        }
    }

    /// Writes a name on a patch of colour, which is moved left as far as it takes to fit.
    pub fn tag(&mut self, name: &str, (left, top): (u32, u32), colour: [u8; 3]) {
        let (across, down) = Self::CHARACTER_PX;
        let width = (name.chars().count() as u32 * across + 2).min(self.0.width());
        let left = left.min(self.0.width() - width);
        self.paste(&Self::blank((width, down), colour), (left, top));
        let is_dark = crate::augment::grey(&colour) < 110;
        self.write(name, (left + 1, top), [if is_dark { 255 } else { 0 }; 3]);
    }

    /// The colour of a class, or of an instance.
    #[must_use]
    pub fn colour(number: usize) -> [u8; 3] {
        COLOURS[number % COLOURS.len()].map(|value| match number / COLOURS.len() % 3 {
            0 => value,
            1 => value / 2,
            _ => 128 + value / 2,
        })
    }

    /// Width and height.
    #[must_use]
    pub fn size(&self) -> (u32, u32) {
        self.0.dimensions()
    }

    /// Colours each pixel by its number in a mask with rows of `width`, stretched over the image; 0 stays as it is.
    pub fn mask(&mut self, mask: &[f32], width: usize) {
        self.cover(mask, width, |number| {
            (number >= 1.0).then(|| Self::colour(number as usize))
        });
    }

    /// Colours each pixel by a value from 0 (blue) to 1 (red).
    pub fn heat(&mut self, heat: &[f32], width: usize) {
        self.cover(heat, width, |value| {
            Some([3.0, 2.0, 1.0].map(|peak| (255.0 * (1.5 - (4.0 * value - peak).abs())) as u8))
        });
    }

    /// Outlines left, top, right and bottom in the colour of a class.
    pub fn outline(&mut self, edges: [f64; 4], class: usize) {
        let (width, height) = self.size();
        let line = 1 + width.min(height) / SIDE_PER_LINE_PX;
        let [left, top, right, bottom] = edges.map(|edge| edge.round() as u32);
        let (right, bottom) = (right.min(width), bottom.min(height));
        for y in top..bottom {
            let is_edge = |x: &u32| {
                (x - left)
                    .min(right - 1 - x)
                    .min(y - top)
                    .min(bottom - 1 - y)
                    < line
            };
            (left..right)
                .filter(is_edge)
                .for_each(|x| self.0.put_pixel(x, y, Rgb(Self::colour(class))));
        }
    }

    /// Writes a name above the top left corner of a box, in the colour of its class.
    pub fn label_box(&mut self, name: &str, [left, top, ..]: [f64; 4], class: usize) {
        let top = (top as u32).saturating_sub(Self::CHARACTER_PX.1);
        self.tag(name, (left as u32, top), Self::colour(class));
    }

    /// Writes it as a PNG file.
    ///
    /// # Errors
    /// If the disk does not take it.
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

    /// Tints each pixel by its value in rows of `width`, stretched over the image.
    pub fn cover(&mut self, values: &[f32], width: usize, colour: impl Fn(f32) -> Option<[u8; 3]>) {
        let ((across, down), height) = (self.size(), values.len() / width);
        for (x, y, pixel) in self.0.enumerate_pixels_mut() {
            if let Some(colour) =
                colour(values[nearest(y, down, height) * width + nearest(x, across, width)])
            {
                pixel.0 = std::array::from_fn(|channel| {
                    (OPACITY * f32::from(colour[channel])
                        + (1.0 - OPACITY) * f32::from(pixel.0[channel])) as u8
                });
            }
        }
    }
}

/// The index among `to` pixels that lies under the middle of one of `from` pixels.
fn nearest(index: u32, from: u32, to: usize) -> usize {
    (2 * index as usize + 1) * to / (2 * from as usize)
}
