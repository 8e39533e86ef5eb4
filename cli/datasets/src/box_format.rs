//! Guesses the coordinate format of boxes (xyxy, xywh or cxcywh) when the dataset does not specify
//! it.

use convoy_common::diagnostic::Diagnostic;
use convoy_common::spec::BoxFormat;
use convoy_data::Files;
use convoy_data::images::decode;
use convoy_data::images::samples::SampleList;
use convoy_data::images::samples::boxes::CoordinateUnit;

use crate::sampling::spread_indexes;
use crate::warning::warning;

/// The maximum number of images that are decoded to get their sizes.
pub(crate) const MAX_IMAGES_MEASURED: usize = 32;
/// Relative tolerance for sides and areas: annotators draw slightly outside the image, and tools
/// round.
const TOLERANCE: f64 = 0.02;
/// Another format must beat the default by this fraction of the boxes, since some boxes are wrong.
const MARGIN: f64 = 0.1;

/// Coordinates that are all below this are fractions of the image size. It exceeds 1 because boxes
/// may reach beyond the image.
pub(crate) const NORMALIZED_LIMIT: f64 = 1.1;

/// A box as the dataset states it, in an unknown format.
pub(crate) struct RawBox {
    pub(crate) numbers: [f64; 4],
    pub(crate) area: Option<f64>,
    pub(crate) image_size: (u32, u32),
}

pub(crate) struct BoxFormatGuess {
    pub(crate) format: BoxFormat,
    pub(crate) is_normalized: bool,
    /// Other formats that fit at least as well.
    pub(crate) alternatives: Vec<BoxFormat>,
}

/// Picks the format in which the most boxes are inside their image and match their stated area.
pub(crate) fn guess(boxes: &[RawBox]) -> BoxFormatGuess {
    let is_normalized = !boxes.is_empty()
        && boxes
            .iter()
            .flat_map(|item| item.numbers)
            .all(|value| value < NORMALIZED_LIMIT);
    let default_format = if is_normalized {
        BoxFormat::Cxcywh
    } else {
        BoxFormat::Xywh
    };
    // A box scores one point for lying inside its image, and one for matching its area.
    let score = |format: &BoxFormat| -> usize {
        let score_box = |item: &RawBox| {
            let (width, height) = if is_normalized {
                (1, 1)
            } else {
                item.image_size
            };
            let [left, top, right, bottom] = format.edges(item.numbers);
            let is_inside = |from: f64, to: f64, side: f64| {
                from < to && from >= -TOLERANCE * side && to <= (1.0 + TOLERANCE) * side
            };
            let matches_area =
                |area: f64| ((right - left) * (bottom - top) - area).abs() <= TOLERANCE * area;
            usize::from(
                is_inside(left, right, width.into()) && is_inside(top, bottom, height.into()),
            ) + usize::from(item.area.is_some_and(matches_area))
        };
        boxes.iter().map(score_box).sum()
    };
    // The default format gets `MARGIN` as a bonus, and the others get none.
    let margin =
        |format| usize::from(format == default_format) * (MARGIN * boxes.len() as f64) as usize;
    // On a tie, the last candidate wins.
    let formats = [BoxFormat::Cxcywh, BoxFormat::Xyxy, BoxFormat::Xywh];
    let candidates = formats.into_iter().chain([default_format]);
    let format = candidates
        .max_by_key(|item| score(item) + margin(*item))
        .unwrap_or(default_format);
    let fits_too = |other: &BoxFormat| *other != format && score(other) >= score(&format);
    BoxFormatGuess {
        format,
        is_normalized,
        alternatives: formats.into_iter().filter(fits_too).collect(),
    }
}

/// The formats that `boxes` may have, as far as their numbers show without the images' sizes.
pub(crate) fn possible_formats(boxes: &[[f64; 4]]) -> Vec<BoxFormat> {
    let is_possible = |format: &BoxFormat| {
        let is_wrong = |numbers: &&[f64; 4]| {
            let [left, top, right, bottom] = format.edges(**numbers);
            let is_outside = left < -TOLERANCE * right || top < -TOLERANCE * bottom;
            is_outside || right <= left || bottom <= top
        };
        boxes.iter().filter(is_wrong).count() as f64 <= MARGIN * boxes.len() as f64
    };
    let formats = [BoxFormat::Cxcywh, BoxFormat::Xyxy, BoxFormat::Xywh];
    formats.into_iter().filter(is_possible).collect()
}

/// Warns if boxes that were read in the default format fit their images better in another.
pub(crate) fn check_default(files: &Files, list: &SampleList) -> Option<Diagnostic> {
    // `cells` has `fields` entries for each image, one image after another.
    let (fields, mut boxes) = (list.cells.len() / list.images.len(), Vec::new());
    for index in spread_indexes(files.example_span(list.images.len()), MAX_IMAGES_MEASURED) {
        let objects = list.cells[index * fields..][..fields]
            .iter()
            .flat_map(|cell| cell.boxes());
        // Keep only boxes in pixels for which the dataset states no image size.
        let mut objects = objects
            .filter(|object| matches!(object.unit, CoordinateUnit::Pixels([0.0, 0.0])))
            .peekable();
        // Read the image only if it has such boxes.
        let bytes = objects
            .peek()
            .and_then(|_| list.images.read(files, index).ok());
        if let Some(image) = bytes.and_then(|bytes| decode::decode(&bytes).ok()) {
            // Undo the default reading as (left, top, width, height), to get the dataset's own
            // numbers.
            boxes.extend(
                objects
                    .map(|object| object.edges)
                    .map(|[left, top, right, bottom]| RawBox {
                        numbers: [left, top, right - left, bottom - top],
                        area: None,
                        image_size: image.dimensions(),
                    }),
            );
        }
    }
    let format = guess(&boxes).format;
    (format != BoxFormat::Xywh).then(|| {
        let headline = "boxes are being read as (left, top, width, height), but they fit their \
                        images better in another format";
        warning(headline)
            .hint(format!(
                "set data.labels.box_format = {}",
                serde_json::json!(format)
            ))
            .hint("check the boxes with `convoy data show`")
    })
}
