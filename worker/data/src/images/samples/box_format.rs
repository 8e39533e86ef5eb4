//! Which convention the four numbers of boxes follow, where no file says it.

use convoy_common::spec::BoxFormat;

use super::SampleList;
use super::boxes::Unit;
use crate::files::audit;
use crate::images::contents::spread;
use crate::images::decode;

/// That are decoded for their sizes.
pub(crate) const IMAGES_MEASURED: usize = 32;
/// Of a side or an area: annotators draw so far beyond the image, and tools round.
const TOLERANCE: f64 = 0.02;
/// Of the boxes: so many more must fit another format than the usual one, since some are wrong.
const MARGIN: f64 = 0.1;

pub(crate) struct WrittenBox {
    pub(crate) numbers: [f64; 4],
    pub(crate) area: Option<f64>,
    pub(crate) image_size: (u32, u32),
}

pub(crate) struct Guess {
    pub(crate) format: BoxFormat,
    pub(crate) are_shares: bool,
    /// Other formats that fit at least as well.
    pub(crate) alternatives: Vec<BoxFormat>,
}

/// The format in which most boxes lie within their image and have their stated area.
pub(crate) fn guess(boxes: &[WrittenBox]) -> Guess {
    let are_shares = !boxes.is_empty()
        && boxes
            .iter()
            .flat_map(|one| one.numbers)
            .all(|value| value < 1.1);
    let usual = if are_shares {
        BoxFormat::Cxcywh
    } else {
        BoxFormat::Xywh
    };
    let score = |format: &BoxFormat| -> usize {
        let of_box = |one: &WrittenBox| {
            let (width, height) = if are_shares { (1, 1) } else { one.image_size };
            let [left, top, right, bottom] = format.edges(one.numbers);
            let is_inside = |from: f64, to: f64, side: f64| {
                from < to && from >= -TOLERANCE * side && to <= (1.0 + TOLERANCE) * side
            };
            let is_own =
                |area: f64| ((right - left) * (bottom - top) - area).abs() <= TOLERANCE * area;
            usize::from(
                is_inside(left, right, width.into()) && is_inside(top, bottom, height.into()),
            ) + usize::from(one.area.is_some_and(is_own))
        };
        boxes.iter().map(of_box).sum()
    };
    let margin = |format| usize::from(format == usual) * (MARGIN * boxes.len() as f64) as usize;
    // Of equal ones the last wins.
    let formats = [BoxFormat::Cxcywh, BoxFormat::Xyxy, BoxFormat::Xywh];
    let candidates = formats.into_iter().chain([usual]);
    let format = candidates
        .max_by_key(|one| score(one) + margin(*one))
        .unwrap_or(usual);
    let fits_too = |other: &BoxFormat| *other != format && score(other) >= score(&format);
    Guess {
        format,
        are_shares,
        alternatives: formats.into_iter().filter(fits_too).collect(),
    }
}

/// Warns if boxes that were read in the default format fit their images better in another.
pub(crate) fn check_default(list: &SampleList) {
    let (fields, mut boxes) = (list.cells.len() / list.files.len(), Vec::new());
    for index in spread(list.files.len(), IMAGES_MEASURED) {
        let objects = list.cells[index * fields..][..fields]
            .iter()
            .flat_map(|cell| cell.boxes());
        let mut objects = objects
            .filter(|one| matches!(one.unit, Unit::Pixels([0.0, 0.0])))
            .peekable();
        let bytes = objects.peek().and_then(|_| list.files.read(index).ok());
        if let Some(image) = bytes.and_then(|bytes| decode::decode(&bytes).ok()) {
            boxes.extend(
                objects
                    .map(|one| one.edges)
                    .map(|[left, top, right, bottom]| WrittenBox {
                        numbers: [left, top, right - left, bottom - top],
                        area: None,
                        image_size: image.dimensions(),
                    }),
            );
        }
    }
    let format = guess(&boxes).format;
    if format != BoxFormat::Xywh {
        audit::note(format!(
            "boxes are read as left, top, width and height, and fit their images better with data.labels.box_format = {}; check that with `convoy data show`",
            serde_json::json!(format)
        ));
    }
}
