//! Images with all their bands and full bit depth, and their conversion to network channels
//! according to `[data.pixels]`.

use convoy_common::spec::{Colour, PixelsSpec};
use image::{DynamicImage, RgbImage};

use super::limits;

/// Floats beyond this mark missing data, as NaN does.
const NO_DATA_THRESHOLD: f32 = 1e30;
/// Scaled values are clamped to this magnitude, so that a wrong value range can't overflow a
/// network.
const MAX_LEVEL: f64 = 1_000.0;
/// ITU-R 601-2 luma weights, also used for 8-bit images.
const LUMA: [f32; 3] = [0.299, 0.587, 0.114];

/// An image's pixel values as stored in its file.
pub(super) struct Raster {
    /// Width and height.
    pub(super) size: (u32, u32),
    /// The number of bands, including alpha.
    pub(super) bands: usize,
    /// Row-major, with interleaved bands (HWC).
    pub(super) values: Vec<f32>,
    pub(super) depth: Depth,
    pub(super) alpha: Alpha,
    /// If not empty, `values` are indexes into this palette.
    pub(super) palette: Vec<[u8; 3]>,
}

/// The numeric type and bit width of a file's values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    Unsigned(u32),
    Signed(u32),
    Float(u32),
}

/// Whether the last band is alpha, and of which kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Alpha {
    None,
    Straight,
    Premultiplied,
}

/// An image converted to a network's input channels.
pub(super) struct Planes {
    /// Width and height.
    pub(super) size: (u32, u32),
    /// Planar (CHW); 0 is black and 1 is white.
    pub(super) values: Vec<f32>,
}

impl Depth {
    pub(super) fn bits(self) -> u32 {
        let (Self::Unsigned(bits) | Self::Signed(bits) | Self::Float(bits)) = self;
        bits
    }

    /// The default values of black and white.
    pub(super) fn range(self) -> [f64; 2] {
        let levels = (1_u128 << self.bits()) as f64;
        match self {
            Self::Unsigned(_) => [0.0, levels - 1.0],
            Self::Signed(_) => [-levels / 2.0, levels / 2.0 - 1.0],
            Self::Float(_) => [0.0, 1.0],
        }
    }
}

/// Whether `value` is real data rather than a no-data marker.
pub(super) fn has_data(value: f32) -> bool {
    value.abs() < NO_DATA_THRESHOLD
}

impl Raster {
    pub(super) fn from_image(image: &DynamicImage) -> Result<Self, String> {
        let (size, colour) = ((image.width(), image.height()), image.color());
        let bands = usize::from(colour.channel_count());
        limits::check_values(size, bands)?;
        let bytes = image.as_bytes();
        let (depth, values) = match usize::from(colour.bytes_per_pixel()) / bands {
            1 => (
                Depth::Unsigned(8),
                bytes.iter().map(|value| f32::from(*value)).collect(),
            ),
            2 => {
                let value = |bytes: &[u8; 2]| f32::from(u16::from_ne_bytes(*bytes));
                (
                    Depth::Unsigned(16),
                    bytes.as_chunks().0.iter().map(value).collect(),
                )
            }
            _ => {
                let value = |bytes: &[u8; 4]| f32::from_ne_bytes(*bytes);
                (
                    Depth::Float(32),
                    bytes.as_chunks().0.iter().map(value).collect(),
                )
            }
        };
        Ok(Self {
            size,
            bands,
            values,
            depth,
            alpha: if colour.has_alpha() {
                Alpha::Straight
            } else {
                Alpha::None
            },
            palette: Vec::new(),
        })
    }

    /// Replaces palette indexes with RGB colours.
    pub(super) fn expand_palette(self) -> Result<Self, String> {
        if self.palette.is_empty() {
            return Ok(self);
        }
        limits::check_values(self.size, 3)?;
        let colour = |index: &f32| {
            self.palette
                .get(*index as usize)
                .copied()
                .unwrap_or_default()
        };
        Ok(Self {
            bands: 3,
            values: self.values.iter().flat_map(colour).map(f32::from).collect(),
            depth: Depth::Unsigned(8),
            palette: Vec::new(),
            ..self
        })
    }

    /// Rotates and mirrors the image according to an EXIF orientation.
    pub(super) fn apply_orientation(self, orientation: u64) -> Self {
        if !(2..=8).contains(&orientation) {
            return self;
        }
        let (width, height) = self.size;
        let is_transposed = orientation >= 5;
        let size = if is_transposed {
            (height, width)
        } else {
            self.size
        };
        let mut values = Vec::with_capacity(self.values.len());
        // For each output pixel, find its position in the stored image. EXIF orientations 5 to 8
        // swap the axes; the lists below are those that reverse the stored columns or rows.
        for (x, y) in (0..size.1).flat_map(|y| (0..size.0).map(move |x| (x, y))) {
            let (x, y) = if is_transposed { (y, x) } else { (x, y) };
            let x = if matches!(orientation, 2 | 3 | 7 | 8) {
                width - 1 - x
            } else {
                x
            };
            let y = if matches!(orientation, 3 | 4 | 6 | 7) {
                height - 1 - y
            } else {
                y
            };
            let pixel = y as usize * width as usize + x as usize;
            values.extend_from_slice(&self.values[pixel * self.bands..][..self.bands]);
        }
        Self {
            size,
            values,
            ..self
        }
    }

    /// The number of bands, excluding alpha.
    pub(super) fn colour_bands(&self) -> usize {
        self.bands - usize::from(self.alpha != Alpha::None)
    }

    /// From 0 (transparent) to 1 (opaque).
    pub(super) fn opacity(&self, pixel: &[f32]) -> f32 {
        match (self.alpha, pixel.last()) {
            (Alpha::Straight | Alpha::Premultiplied, Some(alpha)) if has_data(*alpha) => {
                (alpha / self.depth.range()[1] as f32).clamp(0.0, 1.0)
            }
            _ => 1.0,
        }
    }

    /// Converts to `channels` planes. Without `spec.bands`, one channel means grey and three mean
    /// RGB.
    pub(super) fn to_planes(&self, spec: &PixelsSpec, channels: usize) -> Result<Planes, String> {
        // The band of each output plane, counted from 1. By default, grey is repeated in all
        // planes.
        let mut bands = Vec::from_iter(spec.bands.iter().map(|band| usize::from(*band)));
        if let Some(band) = bands.iter().find(|band| !(1..=self.bands).contains(*band)) {
            return Err(format!(
                "data.pixels.bands includes band {band}, but the image's last band is {}",
                self.bands
            ));
        }
        if bands.is_empty() {
            let is_grey = self.colour_bands() < 3;
            bands = if is_grey {
                vec![1; channels]
            } else {
                vec![1, 2, 3]
            };
        }
        let mut values = Vec::with_capacity(limits::check_values(self.size, bands.len())?);
        for (channel, band) in bands.iter().enumerate() {
            self.push_plane(&mut values, band - 1, channel, spec);
        }
        // An RGB image for a network with one channel: convert it to grey.
        if bands.len() > channels {
            let plane_len = values.len() / 3;
            let grey = |offset: usize| {
                (0..3)
                    .map(|component| LUMA[component] * values[component * plane_len + offset])
                    .sum()
            };
            values = (0..plane_len).map(grey).collect();
        }
        let size = self.size;
        Ok(Planes { size, values })
    }

    /// Appends `band` as the plane of `channel`: scaled so that black is 0 and white is 1, and
    /// composited over `spec.background` if the image has alpha.
    fn push_plane(&self, values: &mut Vec<f32>, band: usize, channel: usize, spec: &PixelsSpec) {
        let is_colour = band < self.colour_bands();
        // The spec's value range applies only to colour bands of more than 8 bits.
        let range = spec
            .value_range
            .filter(|_| is_colour && self.depth.bits() > 8);
        let [black, white] = range.unwrap_or(self.depth.range());
        let level = |value: f32| match has_data(value) {
            true => {
                ((f64::from(value) - black) / (white - black)).clamp(-MAX_LEVEL, MAX_LEVEL) as f32
            }
            false => 0.0,
        };
        let background = spec.background.as_ref().and_then(Colour::rgb);
        let background = background.filter(|_| is_colour && self.alpha != Alpha::None);
        // Which component of the background to use. A grey image has one band for all channels, so
        // there it is chosen by the channel.
        let component = if self.colour_bands() < 3 {
            channel
        } else {
            band
        };
        let background_level = background.map(|colour| f32::from(colour[component % 3]) / 255.0);
        values.extend(self.values.chunks_exact(self.bands).map(|pixel| {
            let Some(background_level) = background_level else {
                return level(pixel[band]);
            };
            let opacity = self.opacity(pixel);
            let weight = if self.alpha == Alpha::Premultiplied {
                1.0
            } else {
                opacity
            };
            weight * level(pixel[band]) + (1.0 - opacity) * background_level
        }));
    }
}

impl Planes {
    /// Converts the first three channels to 8-bit RGB. With fewer channels, the first is used as
    /// grey.
    pub(super) fn to_rgb(&self) -> RgbImage {
        let (width, height) = self.size;
        let plane_len = width as usize * height as usize;
        // The distance between planes. With 0, all three colours read the first plane.
        let step = if self.values.len() < 3 * plane_len {
            0
        } else {
            plane_len
        };
        RgbImage::from_fn(width, height, |x, y| {
            let offset = y as usize * width as usize + x as usize;
            let byte = |colour: usize| (255.0 * self.values[colour * step + offset]).round() as u8;
            [0, 1, 2].map(byte).into()
        })
    }
}
