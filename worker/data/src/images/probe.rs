//! What this machine makes of a fixed image.

use std::io::Cursor;

use convoy_common::order::SplitMix64;
use convoy_common::spec::{Interpolation, MasksSpec, PixelsSpec};
use convoy_common::trained::ImageInput;
use image::{ImageFormat, RgbImage};

use super::decode::decode;
use super::view::View;

/// Means nothing.
const SEED: u64 = 0x9216_d5d9_8979_fb1b;
const SIDES: (u32, u32) = (83, 61);

/// The digest of the pixels that decoder and resampler give: the same on every machine that trains to the same bits.
#[must_use]
pub fn decoding_digest() -> [u8; 16] {
    let mut noise = SplitMix64::new(SEED);
    let (width, height) = SIDES;
    // Soft shapes with some noise, as photographs have them.
    let image = RgbImage::from_fn(width, height, |x, y| {
        let [noise, ..] = noise.draw().to_le_bytes();
        let shape = |x: u32, y: u32| (x * x / 40 + 2 * y + u32::from(noise) / 8) as u8;
        [shape(x, y), shape(y, x), shape(x + y, y)].into()
    });
    let mut hasher = blake3::Hasher::new();
    for format in [ImageFormat::Jpeg, ImageFormat::WebP] {
        let mut bytes = Cursor::new(Vec::new());
        let encoded = image.write_to(&mut bytes, format);
        let decoded = encoded.map_err(|error| error.to_string());
        let decoded = decoded.and_then(|()| decode(bytes.get_ref()));
        for interpolation in [Interpolation::Bilinear, Interpolation::Bicubic] {
            let view = View::plain(&ImageInput {
                size: 32,
                resize: 36,
                letterbox: false,
                interpolation,
                mean: Vec::new(),
                std: Vec::new(),
                pixels: PixelsSpec::default(),
                masks: MasksSpec::default(),
            });
            let seen = decoded
                .clone()
                .and_then(|image| view.of_image(&image, None));
            // A machine that can't is one of its own kind.
            hasher.update(&seen.unwrap_or_default());
        }
    }
    let mut digest = [0; 16];
    hasher.finalize_xof().fill(&mut digest);
    digest
}
