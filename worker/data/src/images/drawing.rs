//! What a model finds in an image, drawn over it.

use std::io::{self, Cursor};
use std::path::Path;

use image::{ImageFormat, Rgb, RgbImage};

use super::error::ImagesError;
use super::tasks::TaskDataset;

/// Okabe and Ito's colours, which people with any colour vision tell apart; further classes get darker ones.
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

    /// Width and height.
    #[must_use]
    pub fn size(&self) -> (u32, u32) {
        self.0.dimensions()
    }

    /// Colours each pixel by its number in a mask with rows of `width`, stretched over the image; 0 stays as it is.
    pub fn mask(&mut self, mask: &[f32], width: usize) {
        self.cover(mask, width, |number| {
            (number >= 1.0).then(|| colour(number as usize))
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
                .for_each(|x| self.0.put_pixel(x, y, Rgb(colour(class))));
        }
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

    fn cover(&mut self, values: &[f32], width: usize, colour: impl Fn(f32) -> Option<[u8; 3]>) {
        let ((across, down), height) = (self.size(), values.len() / width);
        for (x, y, pixel) in self.0.enumerate_pixels_mut() {
            let nearest = |place: u32, from: u32, to: usize| {
                (2 * place as usize + 1) * to / (2 * from as usize)
            };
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

fn colour(number: usize) -> [u8; 3] {
    let darker = (number / COLOURS.len() % 3) as u8;
    COLOURS[number % COLOURS.len()].map(|value| value / (1 + darker))
}
