//! What a network gets to see of an image: a part of it, scaled to the size of all, and for training changed at random.
//!
//! Parts and draws are torchvision's. All of it is computed with operations that give the same bits on every machine.

mod decoded;
mod interleaving;
mod part;
mod placement;
mod resample;
mod tile;

use convoy_common::spec::{AugmentSpec, DataSpec, ImagesSpec, Interpolation, PixelsSpec};
use convoy_common::trained::ImageInput;
use convoy_jpeg::Region;
use fast_image_resize::images::{TypedCroppedImage, TypedImage, TypedImageRef};
use fast_image_resize::pixels::U8x3;
use fast_image_resize::{FilterType, ResizeAlg, ResizeOptions, Resizer};
use image::RgbImage;

use crate::augment::{self, Canvas};
use crate::dataset::{ImageShape, Pixels};
use crate::draws::Draws;

use decoded::Bitmap;
pub(super) use decoded::{Decoded, Purpose};
use interleaving::deinterleaved;
use part::Part;
pub(super) use placement::Placement;
pub use tile::Frame;
use tile::{Tile, paste};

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

    /// Of the bytes of a file, of which no more is decoded than is seen.
    pub(super) fn of_file(
        &self,
        bytes: &[u8],
        draws: Option<Draws>,
    ) -> Result<Pixels<'static>, String> {
        self.of_decoded(&self.decode_seen(bytes, draws.as_ref())?, draws)
    }

    /// The same of an image that is decoded already.
    pub(super) fn of_decoded(
        &self,
        image: &Decoded,
        mut draws: Option<Draws>,
    ) -> Result<Pixels<'static>, String> {
        let tile = Tile::filling(self.part(image.size(), draws.as_mut()), self.size);
        let Rendered { canvas, floats } = self.render_tiles(&[(image, tile)], draws.as_mut())?;
        Ok(self.finish(&canvas, floats))
    }

    /// The same of 8-bit pixels.
    pub(super) fn of_image(
        &self,
        image: &RgbImage,
        mut draws: Option<Draws>,
    ) -> Result<Vec<u8>, String> {
        let part = self.part(image.dimensions(), draws.as_mut());
        let (region, part) = part.within(image.dimensions(), self.size);
        let pixels = scaled(image, region, part, self.size, self.interpolation)?;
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
                Decoded::Bytes(image) if window == Region::whole(self.size) => {
                    pixels = self.scaled_part(image, *tile)?
                }
                Decoded::Bytes(image) => {
                    pixels.resize(3 * height * width, 0);
                    let part = self.scaled_part(image, *tile)?;
                    paste(
                        part.as_chunks::<3>().0,
                        window,
                        pixels.as_chunks_mut().0,
                        width,
                    );
                }
                Decoded::Floats(planes) => {
                    let part =
                        resample::scaled(planes, tile.part, window.size(), self.interpolation);
                    let all = floats.get_or_insert_with(|| vec![0.0; self.shape().values()]);
                    for (plane, own) in all
                        .chunks_exact_mut(height * width)
                        .zip(part.chunks_exact(area))
                    {
                        paste(own, window, plane, width);
                    }
                }
            }
        }
        pixels.resize(3 * height * width, 0);
        let canvas = self.augmented(pixels, draws);
        Ok(Rendered { canvas, floats })
    }

    /// The resizer gets the same region however much of the image was decoded, and so rounds alike.
    fn scaled_part(
        &self,
        image: &Bitmap,
        Tile { part, window, .. }: Tile,
    ) -> Result<Vec<u8>, String> {
        let (mut region, part) = image.sizes.locate(part, window.size());
        region.left -= image.origin.0;
        region.top -= image.origin.1;
        scaled(
            &image.pixels,
            region,
            part,
            window.size(),
            self.interpolation,
        )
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
        deinterleaved(pixels)
    }
}

/// A whole image at another size, pixel by pixel.
pub(super) fn resized(
    image: &RgbImage,
    size: (u32, u32),
    interpolation: Interpolation,
) -> Result<Vec<u8>, String> {
    let source = image.dimensions();
    scaled(
        image,
        Region::whole(source),
        Part::whole(source),
        size,
        interpolation,
    )
}

/// `part` of `region` of an image, at `size`.
fn scaled(
    image: &RgbImage,
    region: Region,
    part: Part,
    size: (u32, u32),
    interpolation: Interpolation,
) -> Result<Vec<u8>, String> {
    let options = ResizeOptions::new()
        .resize_alg(ResizeAlg::Convolution(filter(interpolation)))
        .crop(part.left, part.top, part.width, part.height);
    let (width, height) = image.dimensions();
    // Of one type of pixels: for any, the resizer would be compiled a dozen times, which takes a minute.
    let source = TypedImageRef::<U8x3>::from_buffer(width, height, image.as_raw());
    let source = source.map_err(|error| error.to_string())?;
    let source =
        TypedCroppedImage::new(source, region.left, region.top, region.width, region.height);
    let source = source.map_err(|error| error.to_string())?;
    let mut pixels = vec![0; 3 * size.0 as usize * size.1 as usize];
    let target = TypedImage::<U8x3>::from_buffer(size.0, size.1, &mut pixels);
    let mut target = target.map_err(|error| error.to_string())?;
    let scaled = Resizer::new().resize_typed(&source, &mut target, &options);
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
