//! Decodes no more of an image than a view needs: of a JPEG file only the part that is seen, and of a
//! camera's photograph a reduced size.

use convoy_jpeg::{Reduction, Region};
use image::RgbImage;

use super::{Part, View};
use crate::draws::Draws;
use crate::images::decode;
use crate::images::raster::Planes;

/// A reduced image keeps at least so many pixels along a side for each of the network's. Then the
/// filter that follows decides how it looks, as with Pillow's `reducing_gap`.
const MIN_OVERSAMPLING: f64 = 2.0;

/// What an image is decoded for, which decides how far it may be reduced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::images) enum Purpose {
    /// Augmentations may magnify a part.
    Training,
    Evaluation,
    /// It stays at its own size.
    Original,
}

/// An image, converted as `[data.pixels]` says.
pub(in crate::images) enum Decoded {
    Bytes(Bitmap),
    Floats(Planes),
}

/// A region of an image that may be reduced.
pub(in crate::images) struct Bitmap {
    pub(super) pixels: RgbImage,
    /// Left and top of the region in the reduced image.
    pub(super) origin: (u32, u32),
    pub(super) sizes: Sizes,
}

/// Width and height of an image, and how it was reduced.
#[derive(Clone, Copy)]
pub(super) struct Sizes {
    original: (u32, u32),
    reduction: Reduction,
    /// See [`Photo::padding`](crate::images::photo::Photo::padding).
    padding: (u32, u32),
}

impl Purpose {
    pub(in crate::images) fn new(draws: Option<&Draws>) -> Self {
        draws.map_or(Self::Evaluation, |_| Self::Training)
    }
}

impl Sizes {
    /// The region of the reduced image that goes into `part` of the original when that is scaled
    /// to `size`, and where the part lies in this region.
    pub(super) fn locate(self, part: Part, size: (u32, u32)) -> (Region, Part) {
        let part = part.reduced(self.padding, self.reduction);
        part.within(self.reduced(), size)
    }

    fn reduced(self) -> (u32, u32) {
        self.reduction.apply(self.original)
    }
}

impl From<RgbImage> for Decoded {
    fn from(pixels: RgbImage) -> Self {
        Self::Bytes(Bitmap {
            origin: (0, 0),
            sizes: Sizes {
                original: pixels.dimensions(),
                reduction: Reduction::None,
                padding: (0, 0),
            },
            pixels,
        })
    }
}

impl Decoded {
    /// Of the image in its file.
    pub(super) fn size(&self) -> (u32, u32) {
        match self {
            Self::Bytes(image) => image.sizes.original,
            Self::Floats(planes) => planes.size,
        }
    }

    /// The memory that its pixels take.
    pub(in crate::images) fn bytes(&self) -> u64 {
        match self {
            Self::Bytes(image) => image.pixels.as_raw().capacity() as u64,
            Self::Floats(planes) => (planes.values.capacity() * size_of::<f32>()) as u64,
        }
    }

    /// What was decoded, to be looked at.
    pub(in crate::images) fn into_rgb(self) -> RgbImage {
        match self {
            Self::Bytes(image) => image.pixels,
            Self::Floats(planes) => planes.to_rgb(),
        }
    }
}

impl View {
    /// All of an image.
    pub(in crate::images) fn decode(
        &self,
        bytes: &[u8],
        purpose: Purpose,
    ) -> Result<Decoded, String> {
        self.decode_region(bytes, purpose, |sizes| Region::whole(sizes.reduced()))
    }

    /// Enough of it for [`View::of_decoded`] with these draws.
    pub(in crate::images) fn decode_seen(
        &self,
        bytes: &[u8],
        draws: Option<&Draws>,
    ) -> Result<Decoded, String> {
        self.decode_region(bytes, Purpose::new(draws), |sizes| {
            let part = self.part(sizes.original, draws.cloned().as_mut());
            sizes.locate(part, self.size).0
        })
    }

    fn decode_region(
        &self,
        bytes: &[u8],
        purpose: Purpose,
        region: impl FnOnce(Sizes) -> Region,
    ) -> Result<Decoded, String> {
        if self.has_floats() {
            let raster = decode::raster(bytes)?.without_palette()?;
            return raster
                .planes(&self.pixels, self.channels)
                .map(Decoded::Floats);
        }
        let Some(photo) = decode::photo(bytes)? else {
            return decode::decode_on(bytes, self.pixels.background.as_ref()).map(Decoded::from);
        };
        let original = photo.size();
        let reduction = self.reduction(original, purpose);
        let sizes = Sizes {
            original,
            reduction,
            padding: photo.padding(reduction),
        };
        let region = region(sizes);
        Ok(Decoded::Bytes(Bitmap {
            pixels: photo.read(reduction, region)?.into_rgb8(),
            origin: (region.left, region.top),
            sizes,
        }))
    }

    /// The strongest that leaves [`MIN_OVERSAMPLING`], and at which no augmentation enlarges the image.
    /// It is the same for all draws, so that one decoded image serves every epoch.
    fn reduction(&self, source: (u32, u32), purpose: Purpose) -> Reduction {
        let tile = self.tile(source, None);
        let (across, down) = (f64::from(tile.window.width), f64::from(tile.window.height));
        let usual = (across / tile.part.width).max(down / tile.part.height);
        let (jitter, crop) = (self.augment.scale_jitter, self.augment.random_resized_crop);
        let strongest = match purpose {
            Purpose::Original => return Reduction::None,
            Purpose::Evaluation => usual,
            Purpose::Training => {
                let cropped = crop.map_or(0.0, |[share, _]| {
                    Part::strongest_zoom(source, self.size, share)
                });
                cropped.max(usual * jitter.map_or(1.0, |[_, most]| most))
            }
        };
        let zoom = strongest.max(MIN_OVERSAMPLING * usual);
        let fits = |reduction: &Reduction| f64::from(*reduction as u32) * zoom <= 1.0;
        Reduction::ALL
            .into_iter()
            .find(fits)
            .unwrap_or(Reduction::None)
    }
}
