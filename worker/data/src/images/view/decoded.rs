//! Decodes only as much of an image as a [`View`] needs. For JPEG, that is just the cropped region,
//! at a reduced size (1/2, 1/4 or 1/8) if the image is large.

use convoy_jpeg::{Reduction, Region};
use image::RgbImage;

use super::{CropRect, View};
use crate::images::decode;
use crate::images::raster::Planes;
use crate::sample_rng::SampleRng;

/// A reduced image keeps at least this many pixels per output pixel along each side, so that the
/// resampling filter determines the result. Like Pillow's `reducing_gap`.
const MIN_OVERSAMPLING: f64 = 2.0;

/// What an image is decoded for, which decides how far it may be reduced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::images) enum DecodePurpose {
    /// Augmentations may zoom in on a crop.
    Training,
    Evaluation,
    /// The image is decoded at full size.
    Original,
}

/// An image, converted according to `[data.pixels]`.
pub(in crate::images) enum DecodedImage {
    Bytes(Bitmap),
    Floats(Planes),
}

/// A decoded region of an 8-bit image, possibly at reduced size.
pub(in crate::images) struct Bitmap {
    pub(super) pixels: RgbImage,
    /// Left and top of the region in the reduced image.
    pub(super) origin: (u32, u32),
    pub(super) geometry: Geometry,
}

/// Width and height of an image, and how it was reduced.
#[derive(Clone, Copy)]
pub(super) struct Geometry {
    original: (u32, u32),
    reduction: Reduction,
    /// See [`OrientedJpeg::padding`](crate::images::oriented_jpeg::OrientedJpeg::padding).
    padding: (u32, u32),
}

impl DecodePurpose {
    pub(in crate::images) fn new(rng: Option<&SampleRng>) -> Self {
        rng.map_or(Self::Evaluation, |_| Self::Training)
    }
}

impl Geometry {
    /// Returns the region of the reduced image that is needed to scale the original's `crop` to
    /// `size`, and the crop relative to that region.
    pub(super) fn locate(self, crop: CropRect, size: (u32, u32)) -> (Region, CropRect) {
        let crop = crop.reduced(self.padding, self.reduction);
        crop.source_region(self.reduced_size(), size)
    }

    fn reduced_size(self) -> (u32, u32) {
        self.reduction.apply(self.original)
    }
}

impl From<RgbImage> for DecodedImage {
    fn from(pixels: RgbImage) -> Self {
        Self::Bytes(Bitmap {
            origin: (0, 0),
            geometry: Geometry {
                original: pixels.dimensions(),
                reduction: Reduction::None,
                padding: (0, 0),
            },
            pixels,
        })
    }
}

impl DecodedImage {
    /// The original width and height.
    pub(super) fn size(&self) -> (u32, u32) {
        match self {
            Self::Bytes(image) => image.geometry.original,
            Self::Floats(planes) => planes.size,
        }
    }

    pub(in crate::images) fn memory_bytes(&self) -> u64 {
        match self {
            Self::Bytes(image) => image.pixels.as_raw().capacity() as u64,
            Self::Floats(planes) => (planes.values.capacity() * size_of::<f32>()) as u64,
        }
    }

    /// The decoded pixels as 8-bit RGB, for display.
    pub(in crate::images) fn into_rgb(self) -> RgbImage {
        match self {
            Self::Bytes(image) => image.pixels,
            Self::Floats(planes) => planes.to_rgb(),
        }
    }
}

impl View {
    /// Decodes the whole image.
    pub(in crate::images) fn decode(
        &self,
        bytes: &[u8],
        purpose: DecodePurpose,
    ) -> Result<DecodedImage, String> {
        self.decode_region(bytes, purpose, |geometry| {
            Region::whole(geometry.reduced_size())
        })
    }

    /// Decodes only what [`View::render_decoded`] needs for this `rng`.
    pub(in crate::images) fn decode_crop(
        &self,
        bytes: &[u8],
        rng: Option<&SampleRng>,
    ) -> Result<DecodedImage, String> {
        self.decode_region(bytes, DecodePurpose::new(rng), |geometry| {
            // Use a copy of the generator, so that rendering later draws the same crop.
            let crop = self.choose_crop(geometry.original, rng.cloned().as_mut());
            geometry.locate(crop, self.size).0
        })
    }

    fn decode_region(
        &self,
        bytes: &[u8],
        purpose: DecodePurpose,
        region: impl FnOnce(Geometry) -> Region,
    ) -> Result<DecodedImage, String> {
        if self.has_floats() {
            let raster = decode::raster(bytes)?.expand_palette()?;
            return raster
                .to_planes(&self.pixels, self.channels)
                .map(DecodedImage::Floats);
        }
        let Some(jpeg) = decode::open_jpeg(bytes)? else {
            return decode::decode_with_background(bytes, self.pixels.background.as_ref())
                .map(DecodedImage::from);
        };
        let original = jpeg.size();
        let reduction = self.choose_reduction(original, purpose);
        let geometry = Geometry {
            original,
            reduction,
            padding: jpeg.padding(reduction),
        };
        let region = region(geometry);
        Ok(DecodedImage::Bytes(Bitmap {
            pixels: jpeg.read(reduction, region)?.into_rgb8(),
            origin: (region.left, region.top),
            geometry,
        }))
    }

    /// The largest reduction that keeps [`MIN_OVERSAMPLING`] and at which no augmentation has to
    /// upscale. It does not depend on random numbers, so one decoded image serves every epoch.
    fn choose_reduction(&self, source: (u32, u32), purpose: DecodePurpose) -> Reduction {
        // A zoom is the number of output pixels per source pixel. `base_zoom` has no augmentation.
        let tile = self.tile(source, None);
        let (out_width, out_height) = (f64::from(tile.window.width), f64::from(tile.window.height));
        let base_zoom = (out_width / tile.crop.width).max(out_height / tile.crop.height);
        let (jitter, crop) = (self.augment.scale_jitter, self.augment.random_resized_crop);
        let max_zoom = match purpose {
            DecodePurpose::Original => return Reduction::None,
            DecodePurpose::Evaluation => base_zoom,
            DecodePurpose::Training => {
                let crop_zoom = crop.map_or(0.0, |[min_scale, _]| {
                    CropRect::max_zoom(source, self.size, min_scale)
                });
                crop_zoom.max(base_zoom * jitter.map_or(1.0, |[_, max]| max))
            }
        };
        let zoom = max_zoom.max(MIN_OVERSAMPLING * base_zoom);
        let fits = |reduction: &Reduction| f64::from(*reduction as u32) * zoom <= 1.0;
        // `Reduction::ALL` starts with the largest.
        Reduction::ALL
            .into_iter()
            .find(fits)
            .unwrap_or(Reduction::None)
    }
}
