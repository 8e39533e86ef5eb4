//! Turns an image into a network input: crops it, scales it to the input size and, for training,
//! augments it using the sample's RNG.
//!
//! Crops and their distributions follow torchvision. The results are bit-identical on every
//! machine.
//!
//! A [`View`] holds the settings. It takes a rectangle of the source image (the *crop*) and scales
//! it into a rectangle of the model input (the *window*). A crop and its window form a *tile*.
//! Mosaic augmentation combines four tiles; other samples have one. Results are *planar*: they
//! store one whole channel (a *plane*) after another.

mod crop;
mod decoded;
mod interleaving;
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
use crate::sample_rng::SampleRng;

use crop::CropRect;
use decoded::Bitmap;
pub(super) use decoded::{DecodePurpose, DecodedImage};
use interleaving::deinterleave;
pub(super) use placement::Placement;
pub use tile::InverseTransform;
use tile::{Tile, paste};

/// The settings for cropping, scaling and augmenting images.
#[derive(Clone)]
pub(super) struct View {
    channels: usize,
    /// Output width and height.
    size: (u32, u32),
    /// The length of the shorter side before the centre crop. If `None`, there is no centre crop.
    resize: Option<u32>,
    /// Whether an uncropped image is padded instead of stretched.
    letterbox: bool,
    interpolation: Interpolation,
    augment: AugmentSpec,
    pixels: PixelsSpec,
}

/// One or more image crops, scaled to the input size.
struct RenderedTiles {
    /// The 8-bit pixels. For a floating-point image, the pixels are in `floats` instead, and the
    /// canvas only records the geometric transforms that `View::finish` applies to `floats`.
    canvas: Canvas,
    floats: Option<Vec<f32>>,
}

impl View {
    pub(super) fn from_spec(spec: &ImagesSpec, data: &DataSpec) -> Self {
        Self {
            channels: channel_count(&spec.pixels, data.mean.len().max(data.std.len())),
            size: (spec.image_size(), spec.image_size()),
            resize: Some(spec.resize()),
            letterbox: false,
            interpolation: spec.interpolation,
            pixels: (*spec.pixels).clone(),
            augment: data.augment.clone(),
        }
    }

    /// The preprocessing that a trained model expects, without augmentation.
    pub(super) fn for_inference(input: &ImageInput) -> Self {
        Self {
            channels: channel_count(&input.pixels, input.mean.len()),
            size: (input.size, input.size),
            resize: Some(input.resize),
            letterbox: false,
            interpolation: input.interpolation,
            pixels: input.pixels.clone(),
            augment: AugmentSpec::default(),
        }
    }

    /// For tasks with targets such as masks or boxes, where evaluation must not crop the image.
    pub(super) fn uncropped(
        [channels, height, width]: [usize; 3],
        interpolation: Interpolation,
        augment: AugmentSpec,
        pixels: PixelsSpec,
    ) -> Self {
        Self {
            channels,
            // The casts cannot truncate: width and height are at most a few thousand.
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
        Self::uncropped(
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

    /// Renders an encoded image, decoding only what the crop needs.
    pub(super) fn render_file(
        &self,
        bytes: &[u8],
        rng: Option<SampleRng>,
    ) -> Result<Pixels<'static>, String> {
        self.render_decoded(&self.decode_crop(bytes, rng.as_ref())?, rng)
    }

    pub(super) fn render_decoded(
        &self,
        image: &DecodedImage,
        mut rng: Option<SampleRng>,
    ) -> Result<Pixels<'static>, String> {
        let tile = Tile::filling(self.choose_crop(image.size(), rng.as_mut()), self.size);
        let RenderedTiles { canvas, floats } = self.render_tiles(&[(image, tile)], rng.as_mut())?;
        Ok(self.finish(&canvas, floats))
    }

    /// Renders an 8-bit RGB image to planes.
    pub(super) fn render_rgb(
        &self,
        image: &RgbImage,
        mut rng: Option<SampleRng>,
    ) -> Result<Vec<u8>, String> {
        let crop = self.choose_crop(image.dimensions(), rng.as_mut());
        let (region, crop) = crop.source_region(image.dimensions(), self.size);
        let pixels = crop_and_resize(image, region, crop, self.size, self.interpolation)?;
        Ok(self.to_planes(&self.to_augmented_canvas(pixels, rng.as_mut())))
    }

    /// Renders the planar pixels of a [`View::raw`] image. Unless the image is RGB, each plane is
    /// augmented as a grey image, with the same random numbers.
    pub(super) fn render_planes(&self, planes: &[u8], rng: &SampleRng) -> Vec<u8> {
        let (width, height) = self.size;
        // `image` is all three planes of an RGB image, or else a single plane.
        let augmented = |image: &[u8]| {
            let plane_len = image.len() / self.channels;
            // The offsets of the red, green and blue planes. A grey image uses one plane for all.
            let starts = [0, 1, 2].map(|colour| colour % self.channels * plane_len);
            let pixel = |x: u32, y: u32| {
                starts
                    .map(|start| image[start + (y * width + x) as usize])
                    .into()
            };
            self.render_rgb(&RgbImage::from_fn(width, height, pixel), Some(rng.clone()))
                .expect("a crop lies inside its image")
        };
        let images = planes.chunks(self.shape().values());
        images.flat_map(augmented).collect()
    }

    /// Chooses the crop for an image of size `source`.
    fn choose_crop(&self, source: (u32, u32), rng: Option<&mut SampleRng>) -> CropRect {
        let (width, height) = (f64::from(source.0), f64::from(source.1));
        let (out_width, out_height) = (f64::from(self.size.0), f64::from(self.size.1));
        match (rng.zip(self.augment.random_resized_crop), self.resize) {
            (Some((rng, scale_range)), _) => {
                CropRect::random(width, height, out_width / out_height, scale_range, rng)
            }
            (None, Some(resize)) => CropRect::centre(width, height, out_width, f64::from(resize)),
            (None, None) => CropRect::whole(source),
        }
    }

    /// Scales each tile's crop into its window on a black canvas, then augments the result if `rng`
    /// is given. For float images, the job spec allows only geometric augmentations.
    fn render_tiles(
        &self,
        tiles: &[(&DecodedImage, Tile)],
        rng: Option<&mut SampleRng>,
    ) -> Result<RenderedTiles, String> {
        let ImageShape { height, width, .. } = self.shape();
        let (mut pixels, mut floats) = (Vec::new(), None);
        for (image, tile) in tiles {
            let (window, area) = (
                tile.window,
                tile.window.width as usize * tile.window.height as usize,
            );
            match image {
                // A tile that fills the whole input needs no pasting.
                DecodedImage::Bytes(image) if window == Region::whole(self.size) => {
                    pixels = self.scale_crop(image, *tile)?
                }
                DecodedImage::Bytes(image) => {
                    pixels.resize(3 * height * width, 0);
                    let crop = self.scale_crop(image, *tile)?;
                    paste(
                        crop.as_chunks::<3>().0,
                        window,
                        pixels.as_chunks_mut().0,
                        width,
                    );
                }
                DecodedImage::Floats(planes) => {
                    let crop = resample::crop_and_resize(
                        planes,
                        tile.crop,
                        window.size(),
                        self.interpolation,
                    );
                    let output = floats.get_or_insert_with(|| vec![0.0; self.shape().values()]);
                    for (plane, tile_plane) in output
                        .chunks_exact_mut(height * width)
                        .zip(crop.chunks_exact(area))
                    {
                        paste(tile_plane, window, plane, width);
                    }
                }
            }
        }
        // If all tiles were floats, `pixels` is still empty, and becomes a black canvas here.
        pixels.resize(3 * height * width, 0);
        let canvas = self.to_augmented_canvas(pixels, rng);
        Ok(RenderedTiles { canvas, floats })
    }

    /// Scales a tile's crop to the size of its window. The resizer gets the same region however
    /// much of the image was decoded, so that partial decoding can't change its rounding.
    fn scale_crop(
        &self,
        image: &Bitmap,
        Tile { crop, window, .. }: Tile,
    ) -> Result<Vec<u8>, String> {
        let (mut region, crop) = image.geometry.locate(crop, window.size());
        // Make the region relative to the part of the image that was decoded.
        region.left -= image.origin.0;
        region.top -= image.origin.1;
        crop_and_resize(
            &image.pixels,
            region,
            crop,
            window.size(),
            self.interpolation,
        )
    }

    /// Applies the augmentations. All dataset formats pass through here.
    fn to_augmented_canvas(&self, pixels: Vec<u8>, rng: Option<&mut SampleRng>) -> Canvas {
        let mut canvas = Canvas::new(pixels, self.size.0 as usize);
        if let Some(rng) = rng {
            augment::apply(&mut canvas, &self.augment, rng);
        }
        canvas
    }

    /// Returns planar pixels. The canvas's geometric transforms are replayed on `floats`; 8-bit
    /// pixels already have them.
    fn finish(&self, canvas: &Canvas, floats: Option<Vec<f32>>) -> Pixels<'static> {
        let Some(mut floats) = floats else {
            return self.to_planes(canvas).into();
        };
        for plane in floats.chunks_exact_mut(canvas.width * canvas.height) {
            canvas.transform_mask(plane, 0.0);
        }
        Pixels::Floats(floats)
    }

    fn to_planes(&self, Canvas { pixels, .. }: &Canvas) -> Vec<u8> {
        if self.channels == 1 {
            return pixels.as_chunks().0.iter().map(augment::grey).collect();
        }
        deinterleave(pixels)
    }
}

/// Resizes a whole image and returns interleaved RGB pixels.
pub(super) fn resize_image(
    image: &RgbImage,
    size: (u32, u32),
    interpolation: Interpolation,
) -> Result<Vec<u8>, String> {
    let source = image.dimensions();
    crop_and_resize(
        image,
        Region::whole(source),
        CropRect::whole(source),
        size,
        interpolation,
    )
}

/// Scales `crop`, which is relative to `region` of the image, to `size`.
fn crop_and_resize(
    image: &RgbImage,
    region: Region,
    crop: CropRect,
    size: (u32, u32),
    interpolation: Interpolation,
) -> Result<Vec<u8>, String> {
    let options = ResizeOptions::new()
        .resize_alg(ResizeAlg::Convolution(filter(interpolation)))
        .crop(crop.left, crop.top, crop.width, crop.height);
    let (width, height) = image.dimensions();
    // Use a fixed pixel type: the dynamic API compiles the resizer a dozen times, which takes a
    // minute.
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

/// The number of input channels: one per entry of `bands`, if set. Otherwise 1 (grey) if
/// `stats_len`, the length of the normalization `mean` or `std`, is 1, and else 3 (RGB).
fn channel_count(pixels: &PixelsSpec, stats_len: usize) -> usize {
    match (pixels.bands.len(), stats_len) {
        (0, 1) => 1,
        (0, _) => 3,
        (bands, _) => bands,
    }
}

fn filter(interpolation: Interpolation) -> FilterType {
    match interpolation {
        Interpolation::Bilinear => FilterType::Bilinear,
        // Pillow's bicubic filter is Catmull-Rom.
        Interpolation::Bicubic => FilterType::CatmullRom,
    }
}
