//! Converts the pixels of a mask file to classes according to `[data.masks]`. By default, a pixel's
//! grey value or palette index is its class index.
//!
//! The first setting that is present applies:
//!
//! 1. `threshold`: pixels at least this bright are class 1, and all others class 0.
//! 2. `palette`: the colour of each class.
//! 3. `levels`: the grey value of each class. With `[0, 128, 255]`, grey 128 is class 1.

mod file;
mod histogram;

use std::collections::BTreeSet;
use std::fmt::Display;

use convoy_common::spec::{Colour, MasksSpec};
use convoy_common::task::{Field, FieldKind, MISSING, Task};

use super::samples::Samples;
use crate::files::{Files, Subject};
use crate::images::decode::read;
use crate::images::error::{Defect, ImagesError, invalid, unusable};
use crate::images::samples::cells::Cell;

pub use file::MaskFile;
pub use histogram::MaskHistogram;

/// Masks inspected when a dataset is opened.
const MAX_MASKS_SAMPLED: usize = 32;
/// Maximum values or colours listed in a message.
pub const MAX_LISTED: usize = 8;

/// The foreground of a black and white mask.
pub const WHITE: u16 = 255;

/// Decodes a mask to a class or instance number per pixel. `spec` does not apply to instance masks.
pub(super) fn decode_values(
    bytes: &[u8],
    image_size: (u32, u32),
    kind: &FieldKind,
    task: &Task,
    spec: &MasksSpec,
) -> Result<Vec<f32>, Defect> {
    let file = MaskFile::decode(bytes).map_err(Defect::Mask)?;
    let default_spec = MasksSpec::default();
    // Instance numbers have no upper limit, and are read without the spec's settings.
    let (ignore, classes, spec) = if let FieldKind::Mask { ignore } = kind {
        (*ignore, task.classes, spec)
    } else if let FieldKind::Instances { ignore } = kind {
        (*ignore, u32::MAX, &default_spec)
    } else {
        unreachable!("only masks and instances are read as masks")
    };
    if file.size != image_size {
        return Err(Defect::Size(format!(
            "the mask has {}x{} pixels, but its image has {}x{}",
            file.size.0, file.size.1, image_size.0, image_size.1
        )));
    }
    if let Some(threshold) = spec.threshold {
        let is_set = |pixel| match file.rgba(pixel) {
            [.., alpha] if spec.alpha => alpha >= threshold,
            [red, green, blue, _] => red.max(green).max(blue) >= threshold,
        };
        return Ok(file.pixels().map(|pixel| is_set(pixel).into()).collect());
    }
    if !spec.palette.is_empty() {
        return map_colours(&file, spec);
    }
    if file.is_lossy && spec.levels.is_empty() && !spec.alpha {
        return Err(unknown_class(
            0,
            "the mask is in a lossy format (JPEG or lossy WebP), which alters class values"
                .to_owned(),
            "save masks as PNG, or set data.masks.threshold, data.masks.levels or data.masks.palette",
        ));
    }
    let numbers = pixel_numbers(&file, spec.alpha)?;
    match spec.levels.is_empty() {
        true => map_indexes(&numbers, ignore, classes, task),
        false => map_levels(
            &numbers,
            ignore,
            &spec.levels,
            spec.nearest || file.is_lossy,
        ),
    }
}

fn pixel_numbers(file: &MaskFile, use_alpha: bool) -> Result<Vec<u16>, Defect> {
    let number = |pixel| match use_alpha {
        true => Some(file.rgba(pixel)[3].into()),
        false => file.number(pixel),
    };
    let numbers: Option<Vec<u16>> = file.pixels().map(number).collect();
    numbers.ok_or_else(|| {
        let colours: BTreeSet<_> = file.pixels().map(|pixel| file.rgb(pixel)).collect();
        unknown_class(
            0,
            format!(
                "the mask contains colours instead of class indexes: {}",
                format_list(colours.into_iter().map(Colour::from))
            ),
            "list the colour of each class in data.masks.palette, as `convoy new` does",
        )
    })
}

/// Uses each number as its class index. With two classes, white also means class 1.
fn map_indexes(
    numbers: &[u16],
    ignore: Option<u16>,
    classes: u32,
    task: &Task,
) -> Result<Vec<f32>, Defect> {
    // The largest number that is neither a class nor ignored.
    let mut unknown = None;
    let value = |&number: &u16| match number {
        _ if Some(number) == ignore => MISSING,
        _ if u32::from(number) < classes => f32::from(number),
        WHITE if classes == 2 => 1.0,
        _ => {
            unknown = unknown.max(Some(number));
            MISSING
        }
    };
    let values = numbers.iter().map(value).collect();
    let Some(value) = unknown else {
        return Ok(values);
    };
    let distinct: BTreeSet<u16> = numbers.iter().copied().collect();
    let spec_hint = match classes == 2 && distinct.len() > MAX_LISTED {
        true => "If the masks are black and white with grey edges, set data.masks.threshold = 128",
        false => "If each class has its own grey value, list these values in data.masks.levels",
    };
    let reason = format!(
        "the mask contains the value {value}, but the model has the classes 0 to {}; the mask's values are {}",
        classes - 1,
        format_list(distinct.iter())
    );
    let ignore_hint = match task.is_built_in {
        true => format!("set model.ignore_index = {value}"),
        false => format!("declare the mask with \"ignore\": {value}"),
    };
    let classes_hint = task.how_to_set_classes(usize::from(value) + 1);
    let hint = format!(
        "{classes_hint}. If {value} marks unlabelled pixels, {ignore_hint} instead. {spec_hint}"
    );
    Err(unknown_class(value, reason, &hint))
}

/// A grey value in `levels` maps to its class, even if it equals `ignore`.
fn map_levels(
    numbers: &[u16],
    ignore: Option<u16>,
    levels: &[u16],
    use_nearest: bool,
) -> Result<Vec<f32>, Defect> {
    let classes = levels.iter().copied().zip((0..=u16::MAX).map(f32::from));
    let entries = Vec::from_iter(classes.chain(ignore.map(|value| (value, MISSING))));
    let distance = |a: u16, b| a.abs_diff(b).into();
    map_pixels(numbers.iter().copied(), &entries, distance, use_nearest).map_err(|unknown| {
        unknown_class(
            unknown.last().copied().unwrap_or_default(),
            format!(
                "the mask has values that are not in data.masks.levels: {}",
                format_list(unknown.iter())
            ),
            "add the unlisted values to data.masks.levels, or set data.masks.nearest = true if \
             the masks have blurred edges",
        )
    })
}

fn map_colours(file: &MaskFile, spec: &MasksSpec) -> Result<Vec<f32>, Defect> {
    let classes = spec.palette.iter().zip((0..=u16::MAX).map(f32::from));
    let entries = classes.chain(spec.ignore.iter().map(|colour| (colour, MISSING)));
    let entries =
        Vec::from_iter(entries.filter_map(|(colour, class)| Some((colour.rgb()?, class))));
    let colours = file.pixels().map(|pixel| file.rgb(pixel));
    let use_nearest = spec.nearest || file.is_lossy;
    map_pixels(colours, &entries, colour_distance, use_nearest).map_err(|unknown| {
        let unknown = format_list(unknown.into_iter().map(Colour::from));
        unknown_class(
            0,
            format!("the mask has colours that are not in data.masks.palette: {unknown}"),
            "add the unlisted colours to data.masks.palette or data.masks.ignore, or set \
             data.masks.nearest = true if the masks have blurred edges",
        )
    })
}

/// The square of the Euclidean distance.
pub fn colour_distance(a: [u8; 3], b: [u8; 3]) -> u32 {
    let parts = a.into_iter().zip(b);
    parts.map(|(a, b)| u32::from(a.abs_diff(b)).pow(2)).sum()
}

/// Maps each pixel to its class. The error holds the pixel values that have no entry.
fn map_pixels<T: Copy + Ord>(
    pixels: impl Iterator<Item = T>,
    entries: &[(T, f32)],
    distance: impl Fn(T, T) -> u32,
    use_nearest: bool,
) -> Result<Vec<f32>, BTreeSet<T>> {
    // Neighbouring pixels are mostly equal, so remember the last pixel and its class.
    let (mut unknown, mut previous) = (BTreeSet::new(), (None, MISSING));
    let class = |pixel: T| {
        if previous.0 != Some(pixel) {
            let nearest = entries
                .iter()
                .min_by_key(|(entry, _)| distance(*entry, pixel));
            let found = nearest.filter(|(entry, _)| use_nearest || *entry == pixel);
            if found.is_none() {
                unknown.insert(pixel);
            }
            previous = (Some(pixel), found.map_or(MISSING, |(_, class)| *class));
        }
        previous.1
    };
    let values = pixels.map(class).collect();
    if unknown.is_empty() {
        Ok(values)
    } else {
        Err(unknown)
    }
}

fn unknown_class(value: u16, reason: String, hint: &str) -> Defect {
    let hint = hint.to_owned();
    Defect::UnknownClass {
        value,
        reason,
        hint,
    }
}

pub fn format_list(items: impl ExactSizeIterator<Item = impl Display>) -> String {
    let omitted = items.len().saturating_sub(MAX_LISTED);
    let shown = Vec::from_iter(items.take(MAX_LISTED).map(|item| item.to_string())).join(", ");
    match omitted {
        0 => shown,
        omitted => format!("{shown} and {omitted} more"),
    }
}

/// Rejects mask settings that don't fit the network, and samples masks to catch those that would be
/// silently misread.
pub(super) fn check(
    files: &Files,
    samples: &Samples,
    task: &Task,
    spec: &MasksSpec,
) -> Result<(), ImagesError> {
    let spec_classes = spec.palette.len().max(spec.levels.len());
    let spec_classes = if spec.threshold.is_some() {
        2
    } else {
        spec_classes
    };
    for (index, Field { name, kind }) in task.fields().enumerate() {
        let FieldKind::Mask { ignore } = kind else {
            continue;
        };
        if spec_classes > task.classes as usize {
            let reason = invalid(format!(
                "[data.masks] has {spec_classes} classes, but the model has {}",
                task.classes
            ))
            .hint(format!(
                "{}, or move colours to data.masks.ignore",
                task.how_to_set_classes(spec_classes)
            ));
            return Err(unusable(&samples.folder, reason));
        }
        // Only masks whose values are used as class indexes need to be sampled.
        if spec_classes > 0 {
            continue;
        }
        let count = samples.images.len();
        let sampled = (0..count).step_by(count.div_ceil(MAX_MASKS_SAMPLED));
        let masks = sampled.filter_map(|sample| {
            let Cell::File(name) = &samples.cells(sample)[index] else {
                return None;
            };
            MaskFile::decode(&read(files, &samples.folder.join(name)).ok()?).ok()
        });
        if *ignore == Some(WHITE) && is_black_and_white(masks.clone(), spec.alpha) {
            let two_classes = match task.is_built_in {
                true => "set model.classes = 2 without model.ignore_index",
                false => "declare \"ignore\": None and export the model with --classes 2",
            };
            let reason = invalid(format!(
                "the masks of {name:?} hold only 0 and 255, but 255 is the ignore index, so \
                     only one class is left"
            ))
            .hint(format!(
                "for black and white masks set data.masks.levels = [0, 255], or \
                     {two_classes}"
            ));
            return Err(unusable(&samples.folder, reason));
        }
        if files.audit.is_active() && !spec.alpha {
            files.check(Subject::Masks(&MaskHistogram::new(masks)))?;
        }
    }
    Ok(())
}

fn is_black_and_white(files: impl Iterator<Item = MaskFile>, use_alpha: bool) -> bool {
    let numbers = files.filter_map(|file| pixel_numbers(&file, use_alpha).ok());
    let mut foreground = numbers.flatten().filter(|number| *number != 0).peekable();
    foreground.peek().is_some() && foreground.all(|number| number == WHITE)
}
