//! Hashes the result of decoding and resampling a fixed image, to detect machines that would
//! produce different pixels.

use std::io::Cursor;

use convoy_common::order::SplitMix64;
use convoy_common::spec::Interpolation::{Bicubic, Bilinear};
use convoy_common::spec::{MasksSpec, PixelsSpec};
use convoy_common::trained::ImageInput;
use image::{ImageFormat, RgbImage};

use super::decode;
use super::view::{DecodePurpose, DecodedImage, View};

/// An arbitrary value.
const SEED: u64 = 0x9216_d5d9_8979_fb1b;
const IMAGE_SIZE: (u32, u32) = (83, 61);

/// A digest of the decoder's and resampler's output. It must match for two machines to train
/// bit-identically.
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
    let (width, height) = IMAGE_SIZE;
    // Smooth shapes with some noise, like a photograph.
    RgbImage::from_fn(width, height, |x, y| {
        let [noise, ..] = noise.draw().to_le_bytes();
        let shape = |x: u32, y: u32| (x * x / 40 + 2 * y + u32::from(noise) / 8) as u8;
        [shape(x, y), shape(y, x), shape(x + y, y)].into()
    })
}

/// Hashes the pixels of valid JPEG and WebP files. Unlike the damaged JPEG, this part of the digest
/// is expected to be the same on every machine.
pub(super) fn hash_of_intact_files() -> blake3::Hasher {
    let (image, mut hasher) = (fixed_image(), blake3::Hasher::new());
    for format in [ImageFormat::Jpeg, ImageFormat::WebP] {
        let mut bytes = Cursor::new(Vec::new());
        let encoded = image.write_to(&mut bytes, format);
        let encoded = encoded.map_err(|error| error.to_string());
        // The smaller sizes exercise JPEG decoding at 1/2, 1/4 and 1/8 scale.
        for (size, interpolation) in [
            (32, Bilinear),
            (32, Bicubic),
            (12, Bilinear),
            (6, Bilinear),
            (2, Bilinear),
        ] {
            let view = View::for_inference(&ImageInput {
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
                .and_then(|()| view.decode(bytes.get_ref(), DecodePurpose::Evaluation));
            let decoded = decoded.map(DecodedImage::into_rgb);
            hasher.update(decoded.as_ref().map_or(&[], |image| image.as_raw()));
            let resampled = decoded.and_then(|image| view.render_rgb(&image, None));
            // A machine on which decoding fails simply gets a different digest.
            hasher.update(&resampled.unwrap_or_default());
        }
    }
    hasher
}

/// Decodes a damaged JPEG whose coefficients overflow. libjpeg's SIMD code clamps them, while the
/// plain C code used in builds without nasm wraps around.
fn pixels_of_damaged_jpeg(image: &RgbImage) -> Option<Vec<u8>> {
    const QUANTISATION_TABLE: [u8; 2] = [0xff, 0xdb];
    const TABLE_HEADER_BYTES: usize = 5;
    let mut bytes = Cursor::new(Vec::new());
    image.write_to(&mut bytes, ImageFormat::Jpeg).ok()?;
    let mut bytes = bytes.into_inner();
    let table = bytes
        .windows(2)
        .position(|pair| pair == QUANTISATION_TABLE)?;
    // Overwrite the 64 entries of the first quantisation table with very large values.
    bytes
        .get_mut(table + TABLE_HEADER_BYTES..)?
        .get_mut(..64)?
        .fill(0xfe);
    decode::decode(&bytes).ok().map(RgbImage::into_raw)
}
