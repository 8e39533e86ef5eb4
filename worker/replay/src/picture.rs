//! Thumbnails of a network's input images, for HTML reports. Boxes and masks are stored separately
//! from the pixels, so that a page can label or hide them.

use std::collections::BTreeSet;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::{Deserialize, Serialize};

/// The longest side of a thumbnail, in pixels. Keeps a page with hundreds of them to a few MB.
const MAX_SIDE: usize = 160;
/// Marks NaN or infinite pixels. Magenta is rare in photographs.
const NOT_FINITE_COLOUR: [u8; 3] = [255, 0, 255];
const TRANSPARENT: [u8; 4] = [0; 4];

/// An image with its boxes and masks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Picture {
    image: Png,
    /// The width of the image before it was shrunk.
    width: usize,
    /// The height of the image before it was shrunk.
    height: usize,
    boxes: Vec<LabelledBox>,
    /// Transparent layers that cover the image.
    masks: Vec<Png>,
    mask_classes: BTreeSet<usize>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LabelledBox {
    /// Left, top, right and bottom, as fractions of the image's width and height.
    pub edges: [f64; 4],
    pub class: usize,
}

/// A PNG file in base64. The text may come from another process, so [`Png::data_url`] checks that
/// it really is base64.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Png(String);

impl Picture {
    /// Draws `values`, given channel by channel, scaled so that the lowest is black and the highest
    /// is white. With fewer than three channels, the first is shown in grey.
    pub fn from_planes(values: &[f32], [channels, height, width]: [usize; 3]) -> Option<Self> {
        let area = height * width;
        if values.is_empty() || values.len() != channels * area {
            return None;
        }
        let finite = || values.iter().copied().filter(|value| value.is_finite());
        let low = finite().fold(f32::MAX, f32::min);
        let range = (finite().fold(f32::MIN, f32::max) - low).max(f32::MIN_POSITIVE);
        // Shrink by a whole factor. `target` maps each input pixel to its thumbnail pixel, which is
        // the mean of all pixels that map to it.
        let factor = height.max(width).div_ceil(MAX_SIDE);
        let (rows, columns) = (height.div_ceil(factor), width.div_ceil(factor));
        let target = |pixel: usize| pixel / width / factor * columns + pixel % width / factor;

        // For each thumbnail pixel: the sums of red, green and blue, and the number of input
        // pixels.
        let mut sums = vec![([0.0_f32; 3], 0.0_f32); rows * columns];
        for pixel in 0..area {
            let (sum, count) = &mut sums[target(pixel)];
            for (colour, sum) in sum.iter_mut().enumerate() {
                let channel = if channels >= 3 { colour } else { 0 };
                *sum += (values[channel * area + pixel] - low) / range;
            }
            *count += 1.0;
        }
        let mean = |(sum, count): ([f32; 3], f32)| sum.map(|sum| (255.0 * sum / count) as u8);
        let mut pixels = Vec::from_iter(sums.into_iter().map(mean));
        for index in (0..values.len()).filter(|index| !values[*index].is_finite()) {
            pixels[target(index % area)] = NOT_FINITE_COLOUR;
        }

        Some(Self {
            image: Png::encode(pixels.as_flattened(), png::ColorType::Rgb, columns, rows)?,
            width,
            height,
            boxes: Vec::new(),
            masks: Vec::new(),
            mask_classes: BTreeSet::new(),
        })
    }

    /// Adds boxes with their classes. Their edges are left, top, right and bottom, in pixels of the
    /// planes. Boxes are clipped to the image, and those that are not finite are left out.
    pub fn add_boxes(&mut self, boxes: impl Iterator<Item = ([f64; 4], usize)>) {
        let sides = [self.width as f64, self.height as f64];
        for (edges, class) in boxes {
            if edges.iter().all(|edge| edge.is_finite()) {
                let share = |edge: usize| (edges[edge] / sides[edge % 2]).clamp(0.0, 1.0);
                let edges = std::array::from_fn(share);
                self.boxes.push(LabelledBox { edges, class });
            }
        }
    }

    /// Adds a mask with one value per pixel of the original image. The mask is ignored if its size
    /// is wrong, or if `colour` leaves all of it transparent.
    pub fn add_mask(&mut self, values: &[f32], colour: impl Fn(f32) -> Option<[u8; 3]>) {
        if !self.fits(values) {
            return;
        }
        let factor = self.height.max(self.width).div_ceil(MAX_SIDE);
        let rows = values.chunks(self.width).step_by(factor);
        let kept = rows.flat_map(|row| row.iter().step_by(factor));
        let pixels = Vec::from_iter(kept.map(|value| match colour(*value) {
            Some([red, green, blue]) => [red, green, blue, u8::MAX],
            None => TRANSPARENT,
        }));
        if pixels.iter().any(|pixel| *pixel != TRANSPARENT) {
            let columns = self.width.div_ceil(factor);
            let rows = self.height.div_ceil(factor);
            let mask = Png::encode(pixels.as_flattened(), png::ColorType::Rgba, columns, rows);
            self.masks.extend(mask);
        }
    }

    /// Like [`Self::add_mask`], for values that are classes rather than instances.
    pub fn add_class_mask(&mut self, values: &[f32], colour: impl Fn(f32) -> Option<[u8; 3]>) {
        if self.fits(values) {
            let coloured = values.iter().filter(|value| colour(**value).is_some());
            self.mask_classes
                .extend(coloured.map(|value| *value as usize));
        }
        self.add_mask(values, colour);
    }

    fn fits(&self, mask: &[f32]) -> bool {
        mask.len() == self.width * self.height
    }

    /// The width divided by the height.
    pub fn aspect_ratio(&self) -> f64 {
        self.width as f64 / self.height as f64
    }

    pub fn boxes(&self) -> &[LabelledBox] {
        &self.boxes
    }

    /// The classes that have a colour in a mask, in ascending order.
    pub fn mask_classes(&self) -> impl Iterator<Item = usize> {
        self.mask_classes.iter().copied()
    }

    /// The image as a URL that is safe in an HTML attribute. `None` if its text is not base64.
    pub fn data_url(&self) -> Option<String> {
        self.image.data_url()
    }

    /// Like `data_url`, for each mask.
    pub fn mask_urls(&self) -> impl Iterator<Item = String> {
        self.masks.iter().filter_map(Png::data_url)
    }
}

impl Png {
    fn encode(bytes: &[u8], colours: png::ColorType, width: usize, height: usize) -> Option<Self> {
        let mut file = Vec::new();
        let mut encoder = png::Encoder::new(&mut file, width as u32, height as u32);
        encoder.set_color(colours);
        let mut writer = encoder.write_header().ok()?;
        writer.write_image_data(bytes).ok()?;
        writer.finish().ok()?;
        Some(Self(BASE64_STANDARD.encode(file)))
    }

    fn data_url(&self) -> Option<String> {
        BASE64_STANDARD.decode(&self.0).ok()?;
        Some(format!("data:image/png;base64,{}", self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blank(width: usize, height: usize) -> Picture {
        Picture::from_planes(&vec![0.0; width * height], [1, height, width]).unwrap()
    }

    #[test]
    fn boxes_are_clipped_and_those_that_are_not_finite_are_left_out() {
        let mut picture = blank(8, 4);
        let boxes = [([-2.0, 1.0, 4.0, 9.0], 1), ([0.0, f64::NAN, 1.0, 1.0], 2)];
        picture.add_boxes(boxes.into_iter());
        let edges = [0.0, 0.25, 0.5, 1.0];
        assert_eq!(picture.boxes(), [LabelledBox { edges, class: 1 }]);
    }

    #[test]
    fn mask_of_a_large_image_is_shrunk_and_one_of_another_size_is_left_out() {
        let width = 2 * MAX_SIDE + 1;
        let mut picture = blank(width, 4);
        picture.add_class_mask(&vec![5.0; width * 4], |_| Some([1, 2, 3]));
        picture.add_class_mask(&[6.0; 3], |_| Some([1, 2, 3]));
        assert_eq!(picture.mask_urls().count(), 1);
        assert_eq!(Vec::from_iter(picture.mask_classes()), [5]);
    }
}
