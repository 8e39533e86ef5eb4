//! What this machine makes of a fixed image.

use std::io::Cursor;

use convoy_common::order::SplitMix64;
use convoy_common::spec::Interpolation::{Bicubic, Bilinear};
use convoy_common::spec::{MasksSpec, PixelsSpec};
use convoy_common::trained::ImageInput;
use image::{ImageFormat, RgbImage};

use super::decode;
use super::view::{Decoded, Purpose, View};

/// Means nothing.
const SEED: u64 = 0x9216_d5d9_8979_fb1b;
const SIDES: (u32, u32) = (83, 61);

/// The digest of the pixels that decoder and resampler give: the same on every machine that trains to the same bits.
#[must_use]
pub fn decoding_digest() -> [u8; 16] {
    let mut hasher = hash_of_intact_files();
    hasher.update(&pixels_of_damaged_jpeg(&fixed_image()).unwrap_or_default());
    let mut digest = [0; 16];
    hasher.finalize_xof().fill(&mut digest);
    digest
}

fn fixed_image() -> RgbImage {
    let mut noise = SplitMix64::new(SEED);
    let (width, height) = SIDES;
    // Soft shapes with some noise, as photographs have them.
    RgbImage::from_fn(width, height, |x, y| {
        let [noise, ..] = noise.draw().to_le_bytes();
        let shape = |x: u32, y: u32| (x * x / 40 + 2 * y + u32::from(noise) / 8) as u8;
        [shape(x, y), shape(y, x), shape(x + y, y)].into()
    })
}

/// The same on every machine.
pub(super) fn hash_of_intact_files() -> blake3::Hasher {
    let (image, mut hasher) = (fixed_image(), blake3::Hasher::new());
    for format in [ImageFormat::Jpeg, ImageFormat::WebP] {
        let mut bytes = Cursor::new(Vec::new());
        let encoded = image.write_to(&mut bytes, format);
        let encoded = encoded.map_err(|error| error.to_string());
        // The smaller sizes have a JPEG image reduced by 2, 4 and 8.
        for (size, interpolation) in [
            (32, Bilinear),
            (32, Bicubic),
            (12, Bilinear),
            (6, Bilinear),
            (2, Bilinear),
        ] {
            let view = View::plain(&ImageInput {
                size,
                resize: size + 1,
                letterbox: false,
                interpolation,
                mean: Vec::new(),
                std: Vec::new(),
                pixels: PixelsSpec::default(),
                masks: MasksSpec::default(),
            });
            let decoded = encoded
                .clone()
                .and_then(|()| view.decode(bytes.get_ref(), Purpose::Evaluation));
            let decoded = decoded.map(Decoded::into_rgb);
            hasher.update(decoded.as_ref().map_or(&[], |image| image.as_raw()));
            let seen = decoded.and_then(|image| view.of_image(&image, None));
            // A machine that can't is one of its own kind.
            hasher.update(&seen.unwrap_or_default());
        }
    }
    hasher
}

/// The pixels of a damaged JPEG file whose coefficients overflow: libjpeg's SIMD code clamps them,
/// and its plain C, which a build without nasm has, wraps around.
fn pixels_of_damaged_jpeg(image: &RgbImage) -> Option<Vec<u8>> {
    const QUANTISATION_TABLE: [u8; 2] = [0xff, 0xdb];
    const TABLE_HEADER_BYTES: usize = 5;
    let mut bytes = Cursor::new(Vec::new());
    image.write_to(&mut bytes, ImageFormat::Jpeg).ok()?;
    let mut bytes = bytes.into_inner();
    let table = bytes
        .windows(2)
        .position(|pair| pair == QUANTISATION_TABLE)?;
    bytes
        .get_mut(table + TABLE_HEADER_BYTES..)?
        .get_mut(..64)?
        .fill(0xfe);
    decode::decode(&bytes).ok().map(RgbImage::into_raw)
}
