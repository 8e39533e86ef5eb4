//! Limits on image size. The dimensions in the header are checked before memory is allocated. File
//! size is no guide, because a blank image compresses to almost nothing.

use std::sync::atomic::{AtomicU64, Ordering};

/// An image with this many pixels takes about a gigabyte in 8-bit RGB.
const MAX_PIXELS: u64 = 360_000_000;
/// Longer than the side of any camera image.
const MAX_SIDE_PX: u32 = 50_000;

static PIXEL_LIMIT: AtomicU64 = AtomicU64::new(MAX_PIXELS);

/// Lowers this process's limit on the pixels of an image or mask. Fuzz targets use a small limit to
/// check that the memory used for decoding stays proportional to it.
pub fn lower_pixel_limit(pixels: u64) {
    PIXEL_LIMIT.fetch_min(pixels, Ordering::Relaxed);
}

/// Maximum size of one decoded image.
pub(super) fn max_bytes() -> u64 {
    3 * PIXEL_LIMIT.load(Ordering::Relaxed)
}

/// Checks the dimensions against the limits and returns the number of pixels.
pub(super) fn check((width, height): (u32, u32), pixel_bytes: u64) -> Result<usize, String> {
    let pixels = u64::from(width) * u64::from(height);
    let limit = max_bytes() / pixel_bytes.max(3);
    if pixels > limit || width.max(height) > MAX_SIDE_PX {
        return Err(format!(
            "it has {width}x{height} pixels, but the limit for its pixel format is {limit} pixels in total and {MAX_SIDE_PX} per side: scale it down, or cut it into tiles"
        ));
    }
    Ok(pixels as usize)
}

/// Like [`check`] for an image decoded to floats. Returns the number of floats.
pub(super) fn check_values(size: (u32, u32), bands: usize) -> Result<usize, String> {
    match check(size, size_of::<f32>() as u64 * bands as u64)? * bands {
        0 => Err("it has no pixels".to_owned()),
        values => Ok(values),
    }
}
