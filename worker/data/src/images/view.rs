//! What a network gets to see of an image: a part of it, scaled to the size of all, and for training changed at random.
//!
//! Parts and draws are torchvision's. All of it is computed with operations that give the same bits on every machine.

mod part;
mod placement;
mod resample;
mod tile;

use convoy_common::spec::{AugmentSpec, DataSpec, ImagesSpec, Interpolation, PixelsSpec};
use convoy_common::trained::ImageInput;
use fast_image_resize::images::{TypedImage, TypedImageRef};
use fast_image_resize::pixels::U8x3;
use fast_image_resize::{FilterType, ResizeAlg, ResizeOptions, Resizer};
use image::RgbImage;

use super::decode;
use super::raster::Planes;
use super::rows::Rows;
use crate::augment::{self, Canvas};
use crate::dataset::{ImageShape, Pixels};
use crate::draws::Draws;

use part::Part;
pub(super) use placement::Placement;
pub use tile::Frame;
use tile::{Tile, Window};

/// How images are seen.
pub(super) struct View {
    channels: usize,
    /// Width and height.
    size: (u32, u32),
    /// Without it the whole image is seen.
    resize: Option<u32>,
    /// Whether a whole image is padded, instead of stretched.
    letterbox: bool,
    interpolation: Interpolation,
    augment: AugmentSpec,
    pixels: PixelsSpec,
}

/// A whole image, converted as `[data.pixels]` says.
pub(super) enum Decoded {
    Bytes(RgbImage),
    Floats(Planes),
}

/// A part of an image at the input size.
struct Rendered {
    /// With `floats` it is blank, and only records the geometric changes that they are to follow.
    canvas: Canvas,
    floats: Option<Vec<f32>>,
}

impl View {
    pub(super) fn of(spec: &ImagesSpec, data: &DataSpec) -> Self {
        Self {
            channels: channels(&spec.pixels, data.mean.len().max(data.std.len())),
            size: (spec.image_size(), spec.image_size()),
            resize: Some(spec.resize()),
            letterbox: false,
            interpolation: spec.interpolation,
            pixels: (*spec.pixels).clone(),
            augment: data.augment.clone(),
        }
    }

    /// As a trained model takes them.
    pub(super) fn plain(input: &ImageInput) -> Self {
        Self {
            channels: channels(&input.pixels, input.mean.len()),
            size: (input.size, input.size),
            resize: Some(input.resize),
            letterbox: false,
            interpolation: input.interpolation,
            pixels: input.pixels.clone(),
            augment: AugmentSpec::default(),
        }
    }

    /// For samples with targets, of which an evaluation must cut nothing off.
    pub(super) fn whole(
        [channels, height, width]: [usize; 3],
        interpolation: Interpolation,
        augment: AugmentSpec,
        pixels: PixelsSpec,
    ) -> Self {
        Self {
            channels,
            // Both at most some thousand.
            size: (width as u32, height as u32),
            resize: None,
            letterbox: false,
            interpolation,
            augment,
            pixels,
        }
    }

    pub(super) fn with_letterbox(self, letterbox: bool) -> Self {
        Self { letterbox, ..self }
    }

    /// For IDX and CIFAR images, which have the input size already.
    pub(super) fn raw(shape: ImageShape, augment: AugmentSpec) -> Self {
        let channels = if shape.channels == 3 { 3 } else { 1 };
        let sides = [channels, shape.height, shape.width];
        Self::whole(
            sides,
            Interpolation::default(),
            augment,
            PixelsSpec::default(),
        )
    }

    pub(super) fn shape(&self) -> ImageShape {
        ImageShape {
            channels: self.channels,
            height: self.size.1 as usize,
            width: self.size.0 as usize,
        }
    }

    pub(super) fn has_floats(&self) -> bool {
        self.pixels.has_floats()
    }

    pub(super) fn decode(&self, bytes: &[u8]) -> Result<Decoded, String> {
        if !self.has_floats() {
            return decode::decode_on(bytes, self.pixels.background.as_ref()).map(Decoded::Bytes);
        }
        let raster = decode::raster(bytes)?.without_palette()?;
        raster
            .planes(&self.pixels, self.channels)
            .map(Decoded::Floats)
    }

    /// Of the bytes of a file, of which no more is decoded than is seen.
    pub(super) fn of_file(
        &self,
        bytes: &[u8],
        mut draws: Option<Draws>,
    ) -> Result<Pixels<'static>, String> {
        let (image, part) = if let Some(rows) = Rows::of(bytes) {
            let mut part = self.part(rows.size(), draws.as_mut());
            let (cut, above) = rows.cut(part.rows(self.size.1));
            part.top -= f64::from(above);
            (self.decode(&cut)?, part)
        } else {
            let image = self.decode(bytes)?;
            let part = self.part(image.size(), draws.as_mut());
            (image, part)
        };
        let tile = Tile::filling(part, self.size);
        let Rendered { canvas, floats } = self.render_tiles(&[(&image, tile)], draws.as_mut())?;
        Ok(self.finish(&canvas, floats))
    }

    /// The same of an image that is decoded already.
    pub(super) fn of_image(
        &self,
        image: &RgbImage,
        mut draws: Option<Draws>,
    ) -> Result<Vec<u8>, String> {
        let part = self.part(image.dimensions(), draws.as_mut());
        let pixels = self.scaled_part(image, Tile::filling(part, self.size))?;
        Ok(self.planes(&self.augmented(pixels, draws.as_mut())))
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
    fn part(&self, source: (u32, u32), draws: Option<&mut Draws>) -> Part {
        let (width, height) = (f64::from(source.0), f64::from(source.1));
        let (across, down) = (f64::from(self.size.0), f64::from(self.size.1));
        match (draws.zip(self.augment.random_resized_crop), self.resize) {
            (Some((draws, shares)), _) => Part::random(width, height, across / down, shares, draws),
            (None, Some(resize)) => Part::middle(width, height, across, f64::from(resize)),
            (None, None) => Part::whole(source),
        }
    }

    /// Scales the parts of images to their windows, on black, and given `draws` augments the whole.
    /// The job spec allows floats only geometric changes.
    fn render_tiles(
        &self,
        tiles: &[(&Decoded, Tile)],
        draws: Option<&mut Draws>,
    ) -> Result<Rendered, String> {
        let ImageShape { height, width, .. } = self.shape();
        let (mut pixels, mut floats) = (Vec::new(), None);
        for (image, tile) in tiles {
            let (window, area) = (
                tile.window,
                tile.window.width as usize * tile.window.height as usize,
            );
            match image {
                Decoded::Bytes(image) if window == Window::whole(self.size) => {
                    pixels = self.scaled_part(image, *tile)?
                }
                Decoded::Bytes(image) => {
                    pixels.resize(3 * height * width, 0);
                    let part = self.scaled_part(image, *tile)?;
                    window.paste(part.as_chunks::<3>().0, pixels.as_chunks_mut().0, width);
                }
                Decoded::Floats(planes) => {
                    let part =
                        resample::scaled(planes, tile.part, window.size(), self.interpolation);
                    let all = floats.get_or_insert_with(|| vec![0.0; self.shape().values()]);
                    for (plane, own) in all
                        .chunks_exact_mut(height * width)
                        .zip(part.chunks_exact(area))
                    {
                        window.paste(own, plane, width);
                    }
                }
            }
        }
        pixels.resize(3 * height * width, 0);
        let canvas = self.augmented(pixels, draws);
        Ok(Rendered { canvas, floats })
    }

    fn scaled_part(
        &self,
        image: &RgbImage,
        Tile { part, window, .. }: Tile,
    ) -> Result<Vec<u8>, String> {
        let options = ResizeOptions::new()
            .resize_alg(ResizeAlg::Convolution(filter(self.interpolation)))
            .crop(part.left, part.top, part.width, part.height);
        scaled(image, window.size(), &options)
    }

    /// Images of all formats come through here.
    fn augmented(&self, pixels: Vec<u8>, draws: Option<&mut Draws>) -> Canvas {
        let mut canvas = Canvas::new(pixels, self.size.0 as usize);
        if let Some(draws) = draws {
            augment::apply(&mut canvas, &self.augment, draws);
        }
        canvas
    }

    /// Floats make the moves of `canvas`; bytes have made them.
    fn finish(&self, canvas: &Canvas, floats: Option<Vec<f32>>) -> Pixels<'static> {
        let Some(mut floats) = floats else {
            return self.planes(canvas).into();
        };
        for plane in floats.chunks_exact_mut(canvas.width * canvas.height) {
            canvas.repeat(plane, 0.0);
        }
        Pixels::Floats(floats)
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

impl Decoded {
    fn size(&self) -> (u32, u32) {
        match self {
            Self::Bytes(image) => image.dimensions(),
            Self::Floats(planes) => planes.size,
        }
    }

    /// To be looked at.
    pub(super) fn into_rgb(self) -> RgbImage {
        match self {
            Self::Bytes(image) => image,
            Self::Floats(planes) => planes.to_rgb(),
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

/// Without bands, one value of `mean` or `std` makes images grey.
fn channels(pixels: &PixelsSpec, normalised: usize) -> usize {
    match (pixels.bands.len(), normalised) {
        (0, 1) => 1,
        (0, _) => 3,
        (bands, _) => bands,
    }
}

fn filter(interpolation: Interpolation) -> FilterType {
    match interpolation {
        Interpolation::Bilinear => FilterType::Bilinear,
        // Pillow's: the cubic of Catmull and Rom.
        Interpolation::Bicubic => FilterType::CatmullRom,
    }
}
