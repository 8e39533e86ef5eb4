//! What a network gets to see of an image: a part of it, scaled to the size of all, and for training changed at random.
//!
//! Parts and draws are torchvision's. All of it is computed with operations that give the same bits on every machine.

mod placement;

use std::f64::consts::LN_2;
use std::ops::Range;

use convoy_common::spec::{AugmentSpec, DataSpec, ImagesSpec, Interpolation};
use convoy_common::trained::ImageInput;
use fast_image_resize::images::{TypedImage, TypedImageRef};
use fast_image_resize::pixels::U8x3;
use fast_image_resize::{FilterType, ResizeAlg, ResizeOptions, Resizer};
use image::RgbImage;

use super::decode::decode;
use super::rows::Rows;
use crate::augment::{self, Canvas};
use crate::dataset::ImageShape;
use crate::draws::Draws;

pub(super) use placement::Placement;

/// Width by height of the parts that `RandomResizedCrop` takes, by default; here relative to that of the result.
const RATIOS: [f64; 2] = [3.0 / 4.0, 4.0 / 3.0];
/// Pixels of the larger scale on either side that the widest filter takes into account.
const FILTER_REACH: f64 = 2.0;
/// Parts that are tried before the middle is taken.
const TRIES: u32 = 10;

/// How images are seen.
pub(super) struct View {
    channels: usize,
    /// Width and height.
    size: (u32, u32),
    /// Without it the whole image is seen, stretched.
    resize: Option<u32>,
    filter: FilterType,
    augment: AugmentSpec,
}

/// A part of an image, in its pixels.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Part {
    left: f64,
    top: f64,
    width: f64,
    height: f64,
}

impl View {
    pub(super) fn of(spec: &ImagesSpec, data: &DataSpec) -> Self {
        Self {
            channels: channels(&data.mean),
            size: (spec.image_size(), spec.image_size()),
            resize: Some(spec.resize()),
            filter: filter(spec.interpolation),
            augment: data.augment.clone(),
        }
    }

    /// As a trained model takes them.
    pub(super) fn plain(input: &ImageInput) -> Self {
        Self {
            channels: channels(&input.mean),
            size: (input.size, input.size),
            resize: Some(input.resize),
            filter: filter(input.interpolation),
            augment: AugmentSpec::default(),
        }
    }

    /// For samples with targets, of which an evaluation must cut nothing off.
    pub(super) fn whole(
        [channels, height, width]: [usize; 3],
        interpolation: Interpolation,
        augment: AugmentSpec,
    ) -> Self {
        Self {
            channels,
            // Both at most some thousand.
            size: (width as u32, height as u32),
            resize: None,
            filter: filter(interpolation),
            augment,
        }
    }

    /// For IDX and CIFAR images, which have the input size already.
    pub(super) fn raw(shape: ImageShape, augment: AugmentSpec) -> Self {
        let channels = if shape.channels == 3 { 3 } else { 1 };
        let sides = [channels, shape.height, shape.width];
        Self::whole(sides, Interpolation::default(), augment)
    }

    pub(super) fn shape(&self) -> ImageShape {
        ImageShape {
            channels: self.channels,
            height: self.size.1 as usize,
            width: self.size.0 as usize,
        }
    }

    /// Of the bytes of a file, of which no more is decoded than is seen. Channel by channel, row by row.
    pub(super) fn of_file(
        &self,
        bytes: &[u8],
        mut draws: Option<Draws>,
    ) -> Result<Vec<u8>, String> {
        let Some(rows) = Rows::of(bytes) else {
            return self.of_image(&decode(bytes)?, draws);
        };
        let mut part = self.part(rows.size(), draws.as_mut());
        let (cut, above) = rows.cut(part.rows(self.size.1));
        part.top -= f64::from(above);
        Ok(self.planes(&self.render(&decode(&cut)?, part, draws.as_mut())?))
    }

    /// The same of an image that is decoded already.
    pub(super) fn of_image(
        &self,
        image: &RgbImage,
        mut draws: Option<Draws>,
    ) -> Result<Vec<u8>, String> {
        let part = self.part(image.dimensions(), draws.as_mut());
        Ok(self.planes(&self.render(image, part, draws.as_mut())?))
    }

    /// The same of the planes of a [`View::raw`] image. Unless they are RGB, each is augmented as a
    /// grey image, all with the same draws.
    pub(super) fn of_planes(&self, planes: &[u8], draws: &Draws) -> Vec<u8> {
        let (width, height) = self.size;
        let augmented = |planes: &[u8]| {
            let plane = planes.len() / self.channels;
            let starts = [0, 1, 2].map(|colour| colour % self.channels * plane);
            let pixel = |x: u32, y: u32| {
                starts
                    .map(|start| planes[start + (y * width + x) as usize])
                    .into()
            };
            self.of_image(
                &RgbImage::from_fn(width, height, pixel),
                Some(draws.clone()),
            )
            .expect("a crop lies inside its image")
        };
        let images = planes.chunks(self.shape().values());
        images.flat_map(augmented).collect()
    }

    /// Which part is seen of an image of this size.
    fn part(&self, (width, height): (u32, u32), draws: Option<&mut Draws>) -> Part {
        let (width, height) = (f64::from(width), f64::from(height));
        let (across, down) = (f64::from(self.size.0), f64::from(self.size.1));
        match (draws.zip(self.augment.random_resized_crop), self.resize) {
            (Some((draws, shares)), _) => Part::random(width, height, across / down, shares, draws),
            (None, Some(resize)) => Part::middle(width, height, across, f64::from(resize)),
            (None, None) => Part {
                left: 0.0,
                top: 0.0,
                width,
                height,
            },
        }
    }

    /// Scales a part of an image to the input size and, given `draws`, augments it. Images of all
    /// formats come through here.
    fn render(
        &self,
        image: &RgbImage,
        part: Part,
        draws: Option<&mut Draws>,
    ) -> Result<Canvas, String> {
        let options = ResizeOptions::new()
            .resize_alg(ResizeAlg::Convolution(self.filter))
            .crop(part.left, part.top, part.width, part.height);
        let mut canvas = Canvas::new(scaled(image, self.size, &options)?, self.size.0 as usize);
        if let Some(draws) = draws {
            augment::apply(&mut canvas, &self.augment, draws);
        }
        Ok(canvas)
    }

    fn planes(&self, Canvas { pixels, .. }: &Canvas) -> Vec<u8> {
        if self.channels == 1 {
            return pixels.as_chunks().0.iter().map(augment::grey).collect();
        }
        let pixels = pixels.as_chunks().0;
        let mut planes = vec![0; 3 * pixels.len()];
        let (red, others) = planes.split_at_mut(pixels.len());
        let (green, blue) = others.split_at_mut(pixels.len());
        for (((pixel, red), green), blue) in pixels.iter().zip(red).zip(green).zip(blue) {
            [*red, *green, *blue] = *pixel;
        }
        planes
    }
}

impl Part {
    /// What `CenterCrop` of `size` leaves after `Resize` to `resize`, in pixels of the image before both. As there, the scaled image has whole
    /// pixels, and the crop begins at one.
    fn middle(width: f64, height: f64, size: f64, resize: f64) -> Self {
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

    /// The rows of pixels that go into it when it is scaled to `size`.
    fn rows(&self, size: u32) -> Range<u32> {
        let reach = FILTER_REACH * (self.height / f64::from(size)).max(1.0) + 1.0;
        // Both at most some ten thousand, and at least 0.
        let (first, end) = (self.top - reach, self.top + self.height + reach);
        first.max(0.0) as u32..end.ceil() as u32
    }

    /// As `RandomResizedCrop` draws it.
    fn random(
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

/// A whole image at another size, pixel by pixel.
pub(super) fn resized(
    image: &RgbImage,
    size: (u32, u32),
    interpolation: Interpolation,
) -> Result<Vec<u8>, String> {
    let algorithm = ResizeAlg::Convolution(filter(interpolation));
    scaled(image, size, &ResizeOptions::new().resize_alg(algorithm))
}

fn scaled(image: &RgbImage, size: (u32, u32), options: &ResizeOptions) -> Result<Vec<u8>, String> {
    let (width, height) = image.dimensions();
    // Of one type of pixels: for any, the resizer would be compiled a dozen times, which takes a minute.
    let source = TypedImageRef::<U8x3>::from_buffer(width, height, image.as_raw());
    let source = source.map_err(|error| error.to_string())?;
    let mut pixels = vec![0; 3 * size.0 as usize * size.1 as usize];
    let target = TypedImage::<U8x3>::from_buffer(size.0, size.1, &mut pixels);
    let mut target = target.map_err(|error| error.to_string())?;
    let scaled = Resizer::new().resize_typed(&source, &mut target, options);
    scaled.map_err(|error| error.to_string())?;
    Ok(pixels)
}

/// One value for all colours has them made one.
fn channels(mean: &[f32]) -> usize {
    if mean.len() == 1 { 1 } else { 3 }
}

fn filter(interpolation: Interpolation) -> FilterType {
    match interpolation {
        Interpolation::Bilinear => FilterType::Bilinear,
        // Pillow's: the cubic of Catmull and Rom.
        Interpolation::Bicubic => FilterType::CatmullRom,
    }
}
