//! Masks: PNG files whose pixels are numbers, as grey values or as indexes into a palette.

use std::io::Cursor;

use convoy_common::spec::MasksSpec;
use convoy_common::task::{Field, Kind, MISSING, Task};
use png::{ColorType, Decoder};

use super::samples::Samples;
use crate::images::decode::{most_decoded, read};
use crate::images::error::{Defect, ImagesError, unusable};
use crate::images::samples::cells::Cell;

/// Each takes six bytes on its way.
const MOST_PIXELS: u64 = 1 << 27;

/// Masks that are looked at when a dataset is opened.
const MASKS_TRIED: usize = 32;

/// The foreground of a black and white mask.
pub(super) const WHITE: u16 = 255;

/// The class or instance of each pixel of an image of this size.
pub(super) fn values(
    bytes: &[u8],
    image: (u32, u32),
    kind: &Kind,
    classes: u32,
    _spec: &MasksSpec,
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

/// Black and white masks would train in silence with all of their foreground ignored.
pub(super) fn check_foreground(
    samples: &Samples,
    task: &Task,
    _spec: &MasksSpec,
) -> Result<(), ImagesError> {
    let ignores_white = |(_, field): &(usize, &Field)| {
        field.kind
            == Kind::Mask {
                ignore: Some(WHITE),
            }
    };
    for (index, Field { name, .. }) in task.fields().enumerate().filter(ignores_white) {
        let numbers = |sample: usize| {
            let Cell::File(name) = &samples.cells(sample)[index] else {
                return None;
            };
            Some(decode(&read(&samples.folder.join(name)).ok()?).ok()?.1)
        };
        let count = samples.files.len();
        let tried = (0..count).step_by(count.div_ceil(MASKS_TRIED));
        let mut foreground = tried
            .filter_map(numbers)
            .flatten()
            .filter(|number| *number != 0)
            .peekable();
        if foreground.peek().is_some() && foreground.all(|number| number == WHITE) {
            let reason = format!(
                "the masks of {name:?} hold only 0 and 255, which is ignored; for black and white masks declare \"ignore\": None, and export the network with --classes 2"
            );
            return Err(unusable(&samples.folder, reason));
        }
    }
    Ok(())
}
