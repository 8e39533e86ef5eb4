//! Decodes image files in all supported formats.
//!
//! **Invariant:** the same bytes give the same pixels on every CPU. Each format has one decoder,
//! and none depends on the operating system.

use std::cell::Cell;
use std::io::{self, Cursor};
use std::panic::{self, AssertUnwindSafe};
use std::path::Path;
use std::sync::Once;

use convoy_common::placeholder::{PlaceholderFile, SNIFF_BYTES};
use convoy_common::spec::{Colour, PixelsSpec};
use convoy_jpeg::{Reduction, Region};
use image::metadata::Orientation;
use image::{
    ColorType, DynamicImage, ImageDecoder, ImageError, ImageFormat, ImageReader, Limits, RgbImage,
};

use super::oriented_jpeg::OrientedJpeg;
use super::raster::Raster;
use super::{jpeg, limits, tiff};
use crate::files::Files;

/// No real image file is larger.
pub(super) const MAX_FILE_BYTES: u64 = 512 << 20;

thread_local! {
    /// Set while this thread runs a decoder, so that the panic hook prints nothing.
    static IS_DECODING: Cell<bool> = const { Cell::new(false) };
}

/// Reads a file, up to one byte past the limit so that oversized files can be detected.
pub fn read(files: &Files, path: &Path) -> io::Result<Vec<u8>> {
    files.read(path, MAX_FILE_BYTES + 1)
}

/// Decodes to 8-bit RGB: takes the first frame of an animation, applies the Exif orientation, and
/// drops alpha.
pub fn decode(bytes: &[u8]) -> Result<RgbImage, String> {
    decode_with_background(bytes, None)
}

/// Like [`decode`], but composites the image over `background` if given.
pub(super) fn decode_with_background(
    bytes: &[u8],
    background: Option<&Colour>,
) -> Result<RgbImage, String> {
    run_decoder(bytes, |format| {
        // Use our own TIFF reader directly for files that the image crate would get wrong.
        let can_use_own_reader = format == ImageFormat::Tiff && tiff::has_supported_colours(bytes);
        let needs_own_reader = can_use_own_reader
            && (tiff::has_overhanging_planes(bytes)
                || tiff::is_fax(bytes)
                || background.is_some() && !tiff::fits_rgb8(bytes));
        if !needs_own_reader {
            match decode_upright(bytes, format) {
                Ok(image) => return Ok(flatten_alpha(image, background.and_then(Colour::rgb))),
                Err(reason) if !can_use_own_reader => return Err(reason),
                // The image crate supports few TIFF sample types; fall back to our own reader.
                Err(_) => {}
            }
        }
        let spec = PixelsSpec {
            background: background.cloned(),
            ..PixelsSpec::default()
        };
        let raster = tiff::read(bytes)?.expand_palette()?;
        Ok(raster.to_planes(&spec, 3)?.to_rgb())
    })
}

/// Returns `None` if the bytes are not a JPEG.
pub(super) fn open_jpeg(bytes: &[u8]) -> Result<Option<OrientedJpeg<'_>>, String> {
    if image::guess_format(bytes).ok() != Some(ImageFormat::Jpeg) {
        return Ok(None);
    }
    run_decoder(bytes, |_| OrientedJpeg::open(bytes).map(Some))
}

/// Decodes all bands at full bit depth. A TIFF's palette is not applied.
pub(super) fn raster(bytes: &[u8]) -> Result<Raster, String> {
    run_decoder(bytes, |format| {
        match format == ImageFormat::Tiff && tiff::has_supported_colours(bytes) {
            true => tiff::read(bytes),
            false => Raster::from_image(&decode_upright(bytes, format)?),
        }
    })
}

/// Whether the header shows at most 8 bits per value, no extra bands and no alpha. Also true if the
/// header can't be read.
pub(super) fn is_plain(bytes: &[u8]) -> bool {
    let is_plain = run_decoder(bytes, |format| {
        if format == ImageFormat::Tiff && tiff::has_supported_colours(bytes) {
            return Ok(tiff::fits_rgb8(bytes));
        }
        Ok(format == ImageFormat::Jpeg
            || matches!(
                decoder(bytes, format)?.color_type(),
                ColorType::L8 | ColorType::Rgb8
            ))
    });
    is_plain.unwrap_or(true)
}

/// Checks that the bytes look like an image file, without decoding them.
pub fn check_format(bytes: &[u8]) -> Result<(), String> {
    run_decoder(bytes, |_| Ok(()))
}

/// Runs a decoder on untrusted bytes. A panic becomes an error and is not printed.
pub(super) fn run_decoder<T>(
    bytes: &[u8],
    decode: impl FnOnce(ImageFormat) -> Result<T, String>,
) -> Result<T, String> {
    static HOOK: Once = Once::new();
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(format!(
            "the file exceeds the limit of {MAX_FILE_BYTES} bytes"
        ));
    }
    let format = image::guess_format(bytes).map_err(|_| describe_unknown_format(bytes))?;
    if format == ImageFormat::Jpeg && jpeg::lacks_end_marker(bytes) {
        return Err("the file is truncated".to_owned());
    }
    if format == ImageFormat::Tiff && !tiff::has_plausible_counts(bytes) {
        return Err("the file is damaged".to_owned());
    }
    HOOK.call_once(|| {
        let previous_hook = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            if !IS_DECODING.get() {
                previous_hook(panic);
            }
        }));
    });
    let was_decoding = IS_DECODING.replace(true);
    let result = panic::catch_unwind(AssertUnwindSafe(|| decode(format)));
    IS_DECODING.set(was_decoding);
    result.unwrap_or_else(|_| Err("the image decoder panicked; the file is damaged".to_owned()))
}

fn decoder(bytes: &[u8], format: ImageFormat) -> Result<impl ImageDecoder, String> {
    let mut reader = ImageReader::with_format(Cursor::new(bytes), format);
    let mut memory = Limits::default();
    memory.max_alloc = Some(limits::max_bytes());
    reader.limits(memory);
    let decoder = reader.into_decoder().map_err(error_message)?;
    limits::check(
        decoder.dimensions(),
        decoder.color_type().bytes_per_pixel().into(),
    )?;
    Ok(decoder)
}

fn decode_upright(bytes: &[u8], format: ImageFormat) -> Result<DynamicImage, String> {
    if format == ImageFormat::Jpeg {
        let jpeg_image = OrientedJpeg::open(bytes)?;
        return jpeg_image.read(Reduction::None, Region::whole(jpeg_image.size()));
    }
    let mut decoder = decoder(bytes, format)?;
    // Unreadable orientation metadata does not mean that the pixels are corrupt.
    let orientation = decoder.orientation().unwrap_or(Orientation::NoTransforms);
    let mut image = DynamicImage::from_decoder(decoder).map_err(error_message)?;
    image.apply_orientation(orientation);
    Ok(image)
}

fn error_message(error: ImageError) -> String {
    match matches!(error, ImageError::Limits(_)) {
        true => format!(
            "decoding it needs more than {} bytes of memory",
            limits::max_bytes()
        ),
        false => error.to_string(),
    }
}

fn flatten_alpha(image: DynamicImage, background: Option<[u8; 3]>) -> RgbImage {
    let Some(background) = background.filter(|_| image.color().has_alpha()) else {
        return image.into_rgb8();
    };
    let image = image.into_rgba8();
    RgbImage::from_fn(image.width(), image.height(), |x, y| {
        let pixel = image.get_pixel(x, y).0.map(u32::from);
        let blended = |channel: usize| {
            pixel[channel] * pixel[3] + u32::from(background[channel]) * (255 - pixel[3])
        };
        [0, 1, 2]
            .map(|channel| ((blended(channel) + 127) / 255) as u8)
            .into()
    })
}

fn is_heic(bytes: &[u8]) -> bool {
    matches!(
        bytes.get(4..12),
        Some(b"ftypheic" | b"ftypheix" | b"ftyphevc" | b"ftypmif1" | b"ftypmsf1")
    )
}

fn describe_unknown_format(bytes: &[u8]) -> String {
    let prefix = &bytes[..bytes.len().min(SNIFF_BYTES)];
    match (bytes, PlaceholderFile::detect(prefix)) {
        ([], _) => "the file is empty".to_owned(),
        (_, Some(wrong_format)) => wrong_format.to_string(),
        (_, None) if is_heic(bytes) => {
            "it is a HEIC image, which is not supported: convert it to JPEG".to_owned()
        }
        (_, None) => {
            "it is not an image of a known format (JPEG, PNG, WebP, BMP, TIFF or GIF)".to_owned()
        }
    }
}
