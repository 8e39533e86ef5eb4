//! From a file to pixels, in every format in which people have photographs.
//!
//! **Invariant:** the same bytes give the same pixels on every processor: there is one decoder for each format, and none of them asks the
//! operating system.

use std::io::{self, Cursor};
use std::panic::catch_unwind;
use std::path::Path;

use convoy_common::impostor::{Impostor, TELLING_BYTES};
use image::metadata::Orientation;
use image::{DynamicImage, ImageDecoder, ImageFormat, ImageReader, Limits, RgbImage};

use super::tiff;

/// A longer file is no photograph.
pub(super) const MOST_BYTES: u64 = 512 << 20;
/// No camera makes longer sides.
const MOST_SIDE_PX: u32 = 50_000;
/// Pixels of one image.
const MOST_PIXEL_BYTES: u64 = 1 << 30;
/// No format packs more than 1,032 bytes into one, but for headers and images of one colour; whatever claims more would take memory for
/// nothing.
const MOST_BYTES_OF_ONE: u64 = 1_100;
const LEAST_ALLOWED_BYTES: u64 = 8 << 20;

/// Marks in a JPEG file: what follows is pixels; nothing follows.
const START_OF_SCAN: u8 = 0xda;
const END_OF_IMAGE: [u8; 2] = [0xff, 0xd9];

/// All bytes of a file, and one more than allowed of a longer one.
pub(super) fn read(path: &Path) -> io::Result<Vec<u8>> {
    crate::files::read(path, MOST_BYTES + 1)
}

/// The image in these bytes, whatever they are.
pub(super) fn decode(bytes: &[u8]) -> Result<RgbImage, String> {
    if bytes.len() as u64 > MOST_BYTES {
        return Err(format!("it has more than {MOST_BYTES} bytes"));
    }
    // Decoders are others' code, and files may be anything.
    let ended = catch_unwind(|| decode_trusted(bytes));
    ended.unwrap_or_else(|_| Err("its decoder panicked; the file is damaged".to_owned()))
}

/// The image as people see it: of an animation the first frame, turned as the camera was held, without transparency, with 8 bits a channel.
fn decode_trusted(bytes: &[u8]) -> Result<RgbImage, String> {
    let reader = ImageReader::new(Cursor::new(bytes)).with_guessed_format();
    let mut reader = reader.map_err(|error| error.to_string())?;
    let Some(format) = reader.format() else {
        return Err(what_else(bytes));
    };
    if format == ImageFormat::Jpeg && is_cut_off(bytes) {
        return Err("the file is cut off".to_owned());
    }
    if format == ImageFormat::Tiff && !tiff::is_sound(bytes) {
        return Err("the file is damaged".to_owned());
    }
    let mut limits = Limits::default();
    limits.max_image_width = Some(MOST_SIDE_PX);
    limits.max_image_height = Some(MOST_SIDE_PX);
    limits.max_alloc = Some(most_decoded(bytes));
    reader.limits(limits.clone());
    let decoded = reader.into_decoder().and_then(|mut decoder| {
        limits.reserve(decoder.total_bytes())?;
        // What can't be read of it says nothing about the pixels.
        let turned = decoder.orientation().unwrap_or(Orientation::NoTransforms);
        let mut image = DynamicImage::from_decoder(decoder)?;
        image.apply_orientation(turned);
        Ok(image.into_rgb8())
    });
    decoded.map_err(|error| error.to_string())
}

/// The most bytes that the pixels of this file may take.
pub(super) fn most_decoded(bytes: &[u8]) -> u64 {
    (MOST_BYTES_OF_ONE * bytes.len() as u64).clamp(LEAST_ALLOWED_BYTES, MOST_PIXEL_BYTES)
}

fn what_else(bytes: &[u8]) -> String {
    let beginning = &bytes[..bytes.len().min(TELLING_BYTES)];
    match (bytes, Impostor::of(beginning)) {
        ([], _) => "the file is empty".to_owned(),
        (_, Some(impostor)) => impostor.to_string(),
        (_, None) => {
            "it is no image of a known format (JPEG, PNG, WebP, BMP, TIFF or GIF)".to_owned()
        }
    }
}

/// Whether a JPEG file has no end. Its decoder would make up the rest in grey.
fn is_cut_off(bytes: &[u8]) -> bool {
    // Thumbnails before the scan have ends of their own.
    let scan = scan(bytes).unwrap_or_default();
    let mut pairs = bytes[scan..].windows(2).rev();
    !pairs.any(|pair| pair == END_OF_IMAGE)
}

/// Where the first scan begins.
fn scan(bytes: &[u8]) -> Option<usize> {
    let mut at = 2;
    loop {
        let [mark, kind, high, low] = *bytes.get(at..)?.first_chunk()?;
        match (mark, kind) {
            (0xff, 0xff) => at += 1,
            (0xff, START_OF_SCAN) => return Some(at),
            (0xff, _) => at += 2 + usize::from(u16::from_be_bytes([high, low])),
            _ => return None,
        }
    }
}
