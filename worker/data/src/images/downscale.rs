//! Shrinks an image and encodes it as JPEG, for `convoy data pack`.

use convoy_common::spec::Interpolation;
use image::RgbImage;
use jpeg_encoder::{ColorType, Encoder, SamplingFactor};

use super::view;

/// The quality that FFCV and others recommend for training. It gives smaller files with no visible
/// difference.
const JPEG_QUALITY: u8 = 90;

/// Scales the image down so that its longer side is `longest` pixels, and encodes it as JPEG.
pub fn downscale(image: &RgbImage, longest: u32) -> Result<Vec<u8>, String> {
    let (width, height) = image.dimensions();
    let side = width.max(height);
    let scaled = |length: u32| {
        let scaled = f64::from(length) * f64::from(longest) / f64::from(side);
        // Smaller than `length`, so the cast is safe.
        (scaled.round() as u32).max(1)
    };
    let (width, height) = (scaled(width), scaled(height));
    let pixels = view::resize_image(image, (width, height), Interpolation::Bicubic)?;
    encode_jpeg(&pixels, (width, height))
}

/// Uses 4:2:0 subsampling, as is usual for photographs. Restart markers are omitted: they would let
/// a crop skip the rows above it, but libjpeg-turbo decodes the remaining rows more slowly.
fn encode_jpeg(pixels: &[u8], (width, height): (u32, u32)) -> Result<Vec<u8>, String> {
    let side = |side: u32| {
        u16::try_from(side)
            .map_err(|_| "its width or height exceeds the JPEG limit of 65535 pixels".to_owned())
    };
    let (width, height) = (side(width)?, side(height)?);
    let mut bytes = Vec::new();
    let mut encoder = Encoder::new(&mut bytes, JPEG_QUALITY);
    encoder.set_sampling_factor(SamplingFactor::F_2_2);
    let encoded = encoder.encode(pixels, width, height, ColorType::Rgb);
    encoded.map_err(|error| error.to_string())?;
    Ok(bytes)
}
