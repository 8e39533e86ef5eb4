//! Decodes TIFF files with all their bands, in any layout and sample format.
//!
//! The tiff crate rejects palettes and depths of 9 to 15 bits, drops bands beyond RGB, and
//! misplaces the tiles of planar images. So it is given a copy of the file whose header is patched
//! to declare plain grey bands, and is used only to decompress strips and tiles. This module
//! assembles those into the image.

mod directory;
mod fax;

use std::io::Cursor;

use tiff::decoder::{Decoder, Limits};
use tiff::tags::Tag;

use super::limits;
use super::raster::{Alpha, Depth, Raster};
use directory::Directory;
use fax::FaxDecoder;

// Values of the tag `PhotometricInterpretation`.
const WHITE_IS_ZERO: u64 = 0;
const BLACK_IS_ZERO: u64 = 1;
const RGB: u64 = 2;
const PALETTE: u64 = 3;
/// The value of the tag `PlanarConfiguration` for an image that stores each band separately.
const SEPARATE_PLANES: u64 = 2;

/// Checks that no entry claims more values than the file has bytes, since decoders allocate the
/// claimed amount.
pub(super) fn has_plausible_counts(bytes: &[u8]) -> bool {
    Directory::new(bytes).max_count() <= bytes.len() as u64
}

/// Whether the file is planar and its last tiles overhang the image, which makes the image crate
/// panic.
pub(super) fn has_overhanging_planes(bytes: &[u8]) -> bool {
    let directory = Directory::new(bytes);
    let tile = directory.first(Tag::TileLength);
    let overhang = tile.and_then(|tile| directory.first(Tag::ImageLength)?.checked_rem(tile));
    directory.first(Tag::PlanarConfiguration) == Some(SEPARATE_PLANES)
        && directory.first(Tag::SamplesPerPixel) > Some(1)
        && overhang > Some(0)
}

/// Whether the file uses a fax compression that the image crate rejects or misreads.
pub(super) fn is_fax(bytes: &[u8]) -> bool {
    FaxDecoder::new(bytes).is_some()
}

/// Whether the file is grey, RGB or paletted. Other colour models are left to the image crate.
pub(super) fn has_supported_colours(bytes: &[u8]) -> bool {
    let model = Directory::new(bytes).first(Tag::PhotometricInterpretation);
    model.is_some_and(|model| model <= PALETTE)
}

/// Whether the image converts to 8-bit RGB without loss.
pub(super) fn fits_rgb8(bytes: &[u8]) -> bool {
    let directory = Directory::new(bytes);
    directory.first(Tag::BitsPerSample) <= Some(8)
        && matches!(directory.first(Tag::SamplesPerPixel), None | Some(1 | 3))
}

/// Decodes the file's first image. Requires [`has_supported_colours`].
pub(super) fn read(bytes: &[u8]) -> Result<Raster, String> {
    let directory = Directory::new(bytes);
    let mut raster = allocate_raster(&directory)?;
    let bits = raster.depth.bits();
    let mut patched = bytes.to_vec();
    directory.set(&mut patched, Tag::PhotometricInterpretation, BLACK_IS_ZERO);
    // If samples are not whole bytes, declare a 1-bit image that is `bits` times as wide.
    let width_factor = if bits.is_multiple_of(8) { 1 } else { bits };
    if width_factor > 1 {
        directory.set(&mut patched, Tag::BitsPerSample, 1);
        for tag in [Tag::ImageWidth, Tag::TileWidth] {
            let width = directory.first(tag).unwrap_or_default();
            directory.set(&mut patched, tag, width.saturating_mul(width_factor.into()));
        }
    }
    let is_planar = directory.first(Tag::PlanarConfiguration) == Some(SEPARATE_PLANES);
    decode_chunks(&mut raster, &patched, width_factor, is_planar)?;
    // Invert the values, so that zero is black as in all other images.
    if directory.first(Tag::PhotometricInterpretation) == Some(WHITE_IS_ZERO) {
        let [black, white] = raster.depth.range();
        for pixel in raster.values.chunks_exact_mut(raster.bands) {
            pixel[0] = (black + white) as f32 - pixel[0];
        }
    }
    Ok(raster.apply_orientation(directory.first(Tag::Orientation).unwrap_or(1)))
}

/// A zero-filled raster with the size and format given by the directory.
fn allocate_raster(directory: &Directory<'_>) -> Result<Raster, String> {
    let tag_value = |tag, default| {
        let tag_value = directory.first(tag).unwrap_or(default);
        u32::try_from(tag_value).unwrap_or(u32::MAX)
    };
    let size = (
        tag_value(Tag::ImageWidth, 0),
        tag_value(Tag::ImageLength, 0),
    );
    let bands = tag_value(Tag::SamplesPerPixel, 1) as usize;
    let count = limits::check_values(size, bands)?;
    // TIFF's sample formats: 1 is unsigned, 2 signed and 3 floating point.
    let depth = match (
        tag_value(Tag::SampleFormat, 1),
        tag_value(Tag::BitsPerSample, 1),
    ) {
        (1, bits @ (1..=16 | 32 | 64)) => Depth::Unsigned(bits),
        (2, bits @ (8 | 16 | 32 | 64)) => Depth::Signed(bits),
        (3, bits @ (32 | 64)) => Depth::Float(bits),
        (format, bits) => {
            return Err(format!(
                "unsupported TIFF pixel type ({bits}-bit, sample format {format}); integers of 1 to \
                 16, 32 or 64 bits and floats of 32 or 64 bits are supported"
            ));
        }
    };
    let model = directory.first(Tag::PhotometricInterpretation);
    let colours = if model == Some(RGB) { 3 } else { 1 };
    // There can be alpha only if there is exactly one band besides the colours.
    let alpha = match directory.first(Tag::ExtraSamples) {
        _ if bands != colours + 1 => Alpha::None,
        Some(1) => Alpha::Premultiplied,
        Some(2) => Alpha::Straight,
        None if model == Some(RGB) => Alpha::Straight,
        Some(_) | None => Alpha::None,
    };
    let mut palette = Vec::new();
    if model == Some(PALETTE) {
        let map = Vec::from_iter(directory.values(Tag::ColorMap));
        let entries = map.len() / 3;
        if bands != 1 || entries == 0 {
            return Err("its palette is damaged".to_owned());
        }
        // Entries have 16 bits, though some programs write 8.
        let shift = 8 * u32::from(map.iter().any(|value| *value > 255));
        // The colour map lists all red values, then all green, then all blue.
        let colour =
            |index| [0, 1, 2].map(|channel| (map[channel * entries + index] >> shift) as u8);
        palette.extend((0..entries).map(colour));
    }
    Ok(Raster {
        size,
        bands,
        values: vec![0.0; count],
        depth,
        alpha,
        palette,
    })
}

/// Decompresses each strip or tile and copies it into `raster`.
fn decode_chunks(
    raster: &mut Raster,
    patched: &[u8],
    width_factor: u32,
    is_planar: bool,
) -> Result<(), String> {
    let decode_error = |error| format!("the TIFF file can't be decoded ({error})");
    let mut decoder_limits = Limits::default();
    decoder_limits.intermediate_buffer_size = patched.len();
    let decoder = Decoder::new(Cursor::new(patched)).map_err(decode_error)?;
    let mut decoder = decoder.with_limits(decoder_limits);
    let ((width, height), bands, depth) = (raster.size, raster.bands, raster.depth);
    let (chunk_width, chunk_height) = decoder.chunk_dimensions();
    let chunk_width = chunk_width / width_factor;
    // The values per pixel in one chunk. A chunk is a strip or a tile.
    let samples = if is_planar { 1 } else { bands };
    // A strip may claim more rows than the image has.
    let has_tiles = decoder.tile_count().is_ok();
    let chunk_height = chunk_height.min(if has_tiles { u32::MAX } else { height });
    limits::check_values((chunk_width, chunk_height), samples)?;
    let (chunks_x, chunks_y) = (width.div_ceil(chunk_width), height.div_ceil(chunk_height));
    let (mut chunk, fax) = (Vec::new(), FaxDecoder::new(patched));
    // Chunks are numbered row by row. In a planar file, each band has its own run of chunks.
    for index in 0..chunks_x * chunks_y * (bands / samples) as u32 {
        let (left, top) = (
            index % chunks_x * chunk_width,
            index / chunks_x % chunks_y * chunk_height,
        );
        let band = (index / (chunks_x * chunks_y)) as usize;
        let columns = chunk_width.min(width - left) as usize;
        let row_bytes = (columns * samples * depth.bits() as usize).div_ceil(8);
        chunk.resize(row_bytes * chunk_height as usize, 0);
        let size = (chunk_width, chunk_height.min(height - top));
        match &fax {
            Some(fax) => fax.read(index, size, row_bytes, &mut chunk)?,
            None => decoder
                .read_chunk_bytes(index, &mut chunk)
                .map_err(decode_error)?,
        }
        for (y, row) in (top..height).zip(chunk.chunks_exact(row_bytes)) {
            let start = (y as usize * width as usize + left as usize) * bands + band;
            // A planar chunk fills every `bands`-th value of the raster; any other fills them all.
            let targets = raster.values[start..].iter_mut().step_by(bands / samples);
            for (index, target) in targets.take(columns * samples).enumerate() {
                *target = read_sample(row, index, depth);
            }
        }
    }
    Ok(())
}

/// Reads value number `index` of a row. Whole-byte samples are in native byte order. Others are
/// packed most significant bit first.
fn read_sample(row: &[u8], index: usize, depth: Depth) -> f32 {
    fn bytes_at<const N: usize>(row: &[u8], index: usize) -> [u8; N] {
        row.as_chunks().0[index]
    }
    match depth {
        Depth::Unsigned(8) => row[index].into(),
        Depth::Unsigned(16) => u16::from_ne_bytes(bytes_at(row, index)).into(),
        Depth::Unsigned(32) => u32::from_ne_bytes(bytes_at(row, index)) as f32,
        Depth::Unsigned(64) => u64::from_ne_bytes(bytes_at(row, index)) as f32,
        Depth::Unsigned(bits) => {
            let bit = |offset: usize| u16::from(row[offset / 8] >> (7 - offset % 8) & 1);
            let bit_offsets = (index * bits as usize..).take(bits as usize);
            bit_offsets
                .fold(0, |value: u16, offset| value << 1 | bit(offset))
                .into()
        }
        Depth::Signed(8) => i8::from_ne_bytes(bytes_at(row, index)).into(),
        Depth::Signed(16) => i16::from_ne_bytes(bytes_at(row, index)).into(),
        Depth::Signed(32) => i32::from_ne_bytes(bytes_at(row, index)) as f32,
        Depth::Signed(_) => i64::from_ne_bytes(bytes_at(row, index)) as f32,
        Depth::Float(32) => f32::from_ne_bytes(bytes_at(row, index)),
        Depth::Float(_) => f64::from_ne_bytes(bytes_at(row, index)) as f32,
    }
}

/// Whether these bytes are a TIFF file of several pages.
pub(super) fn has_more_pages(bytes: &[u8]) -> bool {
    let is_tiff = image::guess_format(bytes).is_ok_and(|format| format == image::ImageFormat::Tiff);
    is_tiff && Directory::new(bytes).has_next()
}
