//! Decodes a mask file. Each pixel can be read as a number (grey value or palette index) or as a
//! colour.

use std::io::Cursor;

use image::ImageFormat;
use png::Decoder;

use crate::images::raster::{Depth, Raster};
use crate::images::{decode, limits};

/// The minimum memory per pixel while converting a mask to classes.
const PIXEL_BYTES: u64 = 8;

pub struct MaskFile {
    /// Width and height.
    pub(super) size: (u32, u32),
    /// Row-major with interleaved channels: grey or RGB, then alpha if present.
    values: Vec<u16>,
    channels: usize,
    /// The largest value at the file's bit depth.
    max_value: u16,
    /// If not empty, `values` are indexes into these RGBA colours.
    palette: Vec<[u8; 4]>,
    pub(crate) is_lossy: bool,
}

impl MaskFile {
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        decode::run_decoder(bytes, |format| {
            if format == ImageFormat::Png {
                return Self::from_png(bytes);
            }
            let is_lossy =
                format == ImageFormat::Jpeg || format == ImageFormat::WebP && is_lossy_webp(bytes);
            Self::from_raster(&decode::raster(bytes)?, is_lossy)
        })
    }

    /// Uses `png` directly, because the `image` crate would expand palette indexes to colours and
    /// rescale values of fewer than 8 bits.
    fn from_png(bytes: &[u8]) -> Result<Self, String> {
        let decode_error = |error| format!("it is not a complete PNG file ({error})");
        let mut reader = Decoder::new(Cursor::new(bytes))
            .read_info()
            .map_err(decode_error)?;
        let pixels = limits::check(reader.info().size(), PIXEL_BYTES)?;
        let mut rows = vec![0; reader.output_buffer_size().ok_or("the mask is too large")?];
        let frame = reader.next_frame(&mut rows).map_err(decode_error)?;
        let (bits, channels) = (frame.bit_depth as usize, frame.color_type.samples());
        let mut values = Vec::with_capacity(pixels * channels);
        for row in rows[..frame.buffer_size()].chunks_exact(frame.line_size) {
            let value_at = |index: usize| match bits {
                8 => row[index].into(),
                16 => u16::from_be_bytes([row[2 * index], row[2 * index + 1]]),
                // Values of 1, 2 or 4 bits are packed into bytes, highest bits first.
                _ => {
                    u16::from(row[index * bits / 8]) >> (8 - bits - index * bits % 8)
                        & ((1 << bits) - 1)
                }
            };
            values.extend((0..frame.width as usize * channels).map(value_at));
        }
        let info = reader.info();
        let colours = info.palette.as_deref().filter(|_| channels == 1);
        let alphas = info
            .trns
            .as_deref()
            .unwrap_or_default()
            .iter()
            .chain(std::iter::repeat(&255));
        let colours = colours.unwrap_or_default().as_chunks().0.iter().zip(alphas);
        Ok(Self {
            size: (frame.width, frame.height),
            values,
            channels,
            max_value: u16::MAX >> (16 - bits),
            palette: colours
                .map(|(&[red, green, blue], &alpha)| [red, green, blue, alpha])
                .collect(),
            is_lossy: false,
        })
    }

    fn from_raster(raster: &Raster, is_lossy: bool) -> Result<Self, String> {
        if ![1, 3].contains(&raster.colour_bands()) {
            return Err(format!(
                "a mask must be greyscale or RGB, but this one has {} bands",
                raster.bands
            ));
        }
        let number = |value: &f32| match f32::from(*value as u16) == *value {
            true => Ok(*value as u16),
            false => Err(format!(
                "mask values must be integers from 0 to 65535 (got {value})"
            )),
        };
        let opaque = |&[red, green, blue]: &[u8; 3]| [red, green, blue, 255];
        Ok(Self {
            size: raster.size,
            values: raster.values.iter().map(number).collect::<Result<_, _>>()?,
            channels: raster.bands,
            max_value: match raster.depth {
                Depth::Unsigned(bits @ ..=16) => u16::MAX >> (16 - bits),
                Depth::Unsigned(_) | Depth::Signed(_) | Depth::Float(_) => 255,
            },
            palette: raster.palette.iter().map(opaque).collect(),
            is_lossy,
        })
    }

    pub(super) fn pixels(&self) -> std::slice::ChunksExact<'_, u16> {
        self.values.chunks_exact(self.channels)
    }

    pub(super) fn has_palette(&self) -> bool {
        !self.palette.is_empty()
    }

    /// The palette index or grey value of a pixel, or `None` for a coloured pixel.
    pub(crate) fn number(&self, pixel: &[u16]) -> Option<u16> {
        match *pixel {
            // Lossy compression can tint grey pixels.
            [_, green, _, ..] if self.is_lossy => Some(green),
            [red, green, blue, ..] if red != green || red != blue => None,
            _ => pixel.first().copied(),
        }
    }

    /// Red, green, blue and alpha in 8 bits.
    pub(super) fn rgba(&self, pixel: &[u16]) -> [u8; 4] {
        let max_value = u32::from(self.max_value);
        let byte =
            |value: u16| ((255 * u32::from(value) + max_value / 2) / max_value).min(255) as u8;
        match *pixel {
            [index] if self.has_palette() => {
                let colour = self.palette.get(usize::from(index));
                colour.copied().unwrap_or([0, 0, 0, 255])
            }
            [grey] => [grey, grey, grey, self.max_value].map(byte),
            [grey, alpha] => [grey, grey, grey, alpha].map(byte),
            [red, green, blue] => [red, green, blue, self.max_value].map(byte),
            _ => [pixel[0], pixel[1], pixel[2], pixel[3]].map(byte),
        }
    }

    pub(super) fn rgb(&self, pixel: &[u16]) -> [u8; 3] {
        let [rgb @ .., _] = self.rgba(pixel);
        rgb
    }
}

/// Whether the image is in a `VP8 ` chunk, not in `VP8L`.
fn is_lossy_webp(bytes: &[u8]) -> bool {
    // After the 12-byte RIFF header, each chunk has a tag, a length, and content of even size.
    let mut rest = bytes.get(12..).unwrap_or_default();
    while let Some((&[a, b, c, d, length @ ..], content)) = rest.split_first_chunk::<8>() {
        if &[a, b, c, d] == b"VP8 " {
            return true;
        }
        let length = (u32::from_le_bytes(length) as usize).next_multiple_of(2);
        rest = content.get(length..).unwrap_or_default();
    }
    false
}
