//! Masks: PNG files whose pixels are numbers, as grey values or as indexes into a palette.

use std::io::Cursor;

use convoy_common::task::{Kind, MISSING};
use png::{ColorType, Decoder};

use crate::images::decode::most_decoded;
use crate::images::error::Defect;

/// Each takes six bytes on its way.
const MOST_PIXELS: u64 = 1 << 27;

/// The foreground of a black and white mask.
pub(super) const WHITE: u16 = 255;

/// The class or instance of each pixel of an image of this size.
pub(super) fn values(
    bytes: &[u8],
    image: (u32, u32),
    kind: &Kind,
    classes: u32,
) -> Result<Vec<f32>, Defect> {
    let (size, numbers) = decode(bytes).map_err(Defect::Mask)?;
    if size != image {
        return Err(Defect::Size(format!(
            "it has {}x{} pixels, its image {}x{}",
            size.0, size.1, image.0, image.1
        )));
    }
    let (ignore, classes) = if let Kind::Mask { ignore } = kind {
        (*ignore, classes)
    } else if let Kind::Instances { ignore } = kind {
        (*ignore, u32::MAX)
    } else {
        unreachable!("only masks and instances are read as masks")
    };
    let mut unknown = None;
    let value = |number: u16| match number {
        _ if Some(number) == ignore => MISSING,
        _ if u32::from(number) < classes => f32::from(number),
        WHITE if classes == 2 => 1.0,
        _ => {
            unknown = unknown.max(Some(number));
            MISSING
        }
    };
    let values = numbers.into_iter().map(value).collect();
    unknown.map_or(Ok(values), |value| {
        Err(Defect::UnknownClass { value, classes })
    })
}

/// Width and height, and the numbers row by row.
pub(super) fn decode(bytes: &[u8]) -> Result<((u32, u32), Vec<u16>), String> {
    let damaged = |error| {
        format!("a mask must be a whole PNG file, which keeps its values exactly ({error})")
    };
    let mut reader = Decoder::new(Cursor::new(bytes))
        .read_info()
        .map_err(damaged)?;
    let (width, height) = reader.info().size();
    if u64::from(width) * u64::from(height) > MOST_PIXELS.min(8 * most_decoded(bytes)) {
        return Err(format!(
            "it claims {width}x{height} pixels; a mask has at most {MOST_PIXELS}"
        ));
    }
    let size = reader
        .output_buffer_size()
        .filter(|size| *size as u64 <= most_decoded(bytes));
    let mut rows = vec![0; size.ok_or("it claims more pixels than such a file holds")?];
    let frame = reader.next_frame(&mut rows).map_err(damaged)?;
    let (bits, samples) = (frame.bit_depth as usize, frame.color_type.samples());
    let has_colours = matches!(frame.color_type, ColorType::Rgb | ColorType::Rgba);
    let mut numbers = Vec::with_capacity(frame.width as usize * frame.height as usize);
    for row in rows[..frame.buffer_size()].chunks_exact(frame.line_size) {
        let at = |index: usize| match bits {
            16 => u16::from_be_bytes([row[2 * index], row[2 * index + 1]]),
            _ => {
                u16::from(row[index * bits / 8]) >> (8 - bits - index * bits % 8)
                    & ((1 << bits) - 1)
            }
        };
        for first in (0..frame.width as usize).map(|x| x * samples) {
            if has_colours && (at(first) != at(first + 1) || at(first) != at(first + 2)) {
                return Err("its pixels are colours; a mask holds the number of each pixel's class, in grey or with a palette".to_owned());
            }
            numbers.push(at(first));
        }
    }
    Ok(((frame.width, frame.height), numbers))
}
