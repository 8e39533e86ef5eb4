//! From a file to pixels, in every format in which people have photographs.
//!
//! **Invariant:** the same bytes give the same pixels on every processor: there is one decoder for each format, and none of them asks the
//! operating system.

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

use super::photo::Photo;
use super::raster::Raster;
use super::{jpeg, limits, tiff};

/// A longer file is no photograph.
pub(super) const MOST_BYTES: u64 = 512 << 20;

thread_local! {
    static IS_DECODING: Cell<bool> = const { Cell::new(false) };
}

/// All bytes of a file, and one more than allowed of a longer one.
pub(super) fn read(path: &Path) -> io::Result<Vec<u8>> {
    crate::files::read(path, MOST_BYTES + 1)
}

/// The image as people see it: of an animation the first frame, turned as the camera was held,
/// without transparency, with 8 bits a channel.
pub(super) fn decode(bytes: &[u8]) -> Result<RgbImage, String> {
    decode_on(bytes, None)
}

/// The same in front of a background, if there is one.
pub(super) fn decode_on(bytes: &[u8], background: Option<&Colour>) -> Result<RgbImage, String> {
    guarded(bytes, |format| {
        let has_bands = format == ImageFormat::Tiff && tiff::has_bands(bytes);
        let needs_bands = has_bands
            && (tiff::has_overhanging_planes(bytes)
                || tiff::is_fax(bytes)
                || background.is_some() && !tiff::is_plain(bytes));
        if !needs_bands {
            match upright(bytes, format) {
                Ok(image) => return Ok(flattened(image, background.and_then(Colour::rgb))),
                Err(reason) if !has_bands => return Err(reason),
                // The image crate knows few of TIFF's types.
                Err(_) => {}
            }
        }
        let spec = PixelsSpec {
            background: background.cloned(),
            ..PixelsSpec::default()
        };
        let raster = tiff::read(bytes)?.without_palette()?;
        Ok(raster.planes(&spec, 3)?.to_rgb())
    })
}

/// None for an image of another format.
pub(super) fn photo(bytes: &[u8]) -> Result<Option<Photo<'_>>, String> {
    if image::guess_format(bytes).ok() != Some(ImageFormat::Jpeg) {
        return Ok(None);
    }
    guarded(bytes, |_| Photo::open(bytes).map(Some))
}

/// The image with all its bands and levels. That of a TIFF file keeps its palette.
pub(super) fn raster(bytes: &[u8]) -> Result<Raster, String> {
    guarded(bytes, |format| {
        match format == ImageFormat::Tiff && tiff::has_bands(bytes) {
            true => tiff::read(bytes),
            false => Raster::from_image(&upright(bytes, format)?),
        }
    })
}

/// Whether the header rules out more than 8 bits, further bands and transparency.
pub(super) fn is_plain(bytes: &[u8]) -> bool {
    let is_plain = guarded(bytes, |format| {
        if format == ImageFormat::Tiff && tiff::has_bands(bytes) {
            return Ok(tiff::is_plain(bytes));
        }
        Ok(format == ImageFormat::Jpeg
            || matches!(
                decoder(bytes, format)?.color_type(),
                ColorType::L8 | ColorType::Rgb8
            ))
    });
    is_plain.unwrap_or(true)
}

/// Runs a decoder on bytes that may be anything. Its panic is an error, and is not printed.
pub(super) fn guarded<T>(
    bytes: &[u8],
    decode: impl FnOnce(ImageFormat) -> Result<T, String>,
) -> Result<T, String> {
    static HOOK: Once = Once::new();
    if bytes.len() as u64 > MOST_BYTES {
        return Err(format!("it has more than {MOST_BYTES} bytes"));
    }
    let format = image::guess_format(bytes).map_err(|_| what_else(bytes))?;
    if format == ImageFormat::Jpeg && jpeg::is_cut_off(bytes) {
        return Err("the file is cut off".to_owned());
    }
    if format == ImageFormat::Tiff && !tiff::is_sound(bytes) {
        return Err("the file is damaged".to_owned());
    }
    HOOK.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            if !IS_DECODING.get() {
                print(panic);
            }
        }));
    });
    let was_decoding = IS_DECODING.replace(true);
    let ended = panic::catch_unwind(AssertUnwindSafe(|| decode(format)));
    IS_DECODING.set(was_decoding);
    ended.unwrap_or_else(|_| Err("its decoder panicked; the file is damaged".to_owned()))
}

fn decoder(bytes: &[u8], format: ImageFormat) -> Result<impl ImageDecoder, String> {
    let mut reader = ImageReader::with_format(Cursor::new(bytes), format);
    let mut memory = Limits::default();
    memory.max_alloc = Some(limits::max_bytes());
    reader.limits(memory);
    let decoder = reader.into_decoder().map_err(reason)?;
    limits::check(
        decoder.dimensions(),
        decoder.color_type().bytes_per_pixel().into(),
    )?;
    Ok(decoder)
}

fn upright(bytes: &[u8], format: ImageFormat) -> Result<DynamicImage, String> {
    if format == ImageFormat::Jpeg {
        let photo = Photo::open(bytes)?;
        return photo.read(Reduction::None, Region::whole(photo.size()));
    }
    let mut decoder = decoder(bytes, format)?;
    // What can't be read of it says nothing about the pixels.
    let turned = decoder.orientation().unwrap_or(Orientation::NoTransforms);
    let mut image = DynamicImage::from_decoder(decoder).map_err(reason)?;
    image.apply_orientation(turned);
    Ok(image)
}

fn reason(error: ImageError) -> String {
    match matches!(error, ImageError::Limits(_)) {
        true => format!("decoding it takes more than {} bytes", limits::max_bytes()),
        false => error.to_string(),
    }
}

fn flattened(image: DynamicImage, background: Option<[u8; 3]>) -> RgbImage {
    let Some(background) = background.filter(|_| image.color().has_alpha()) else {
        return image.into_rgb8();
    };
    let image = image.into_rgba8();
    RgbImage::from_fn(image.width(), image.height(), |x, y| {
        let pixel = image.get_pixel(x, y).0.map(u32::from);
        let mixed =
            |part: usize| pixel[part] * pixel[3] + u32::from(background[part]) * (255 - pixel[3]);
        [0, 1, 2]
            .map(|part| ((mixed(part) + 127) / 255) as u8)
            .into()
    })
}

fn what_else(bytes: &[u8]) -> String {
    let beginning = &bytes[..bytes.len().min(SNIFF_BYTES)];
    match (bytes, PlaceholderFile::detect(beginning)) {
        ([], _) => "the file is empty".to_owned(),
        (_, Some(impostor)) => impostor.to_string(),
        (_, None) => {
            "it is no image of a known format (JPEG, PNG, WebP, BMP, TIFF or GIF)".to_owned()
        }
    }
}
