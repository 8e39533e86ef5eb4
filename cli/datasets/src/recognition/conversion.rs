//! Samples a dataset's images and masks to suggest values for `[data.pixels]` and `[data.masks]`.

use std::path::PathBuf;

use convoy_common::spec::ImagesSpec;
use convoy_common::task::{FieldKind, Task};
use convoy_data::Files;
use convoy_data::images::class_list::ClassList;
use convoy_data::images::decode;
use convoy_data::images::pixel_stats::PixelStats;
use convoy_data::images::tasks::masks::{MaskFile, MaskHistogram};

use crate::masks::MaskEncoding;
use crate::pixels::suggest_pixels;
use crate::sampling::spread_indexes;

const MAX_IMAGES_SAMPLED: usize = 32;
/// More masks than images are sampled, because a class may be rare.
const MAX_MASKS_SAMPLED: usize = 200;

/// Files sampled from across the training split.
pub(super) struct ExampleFiles<'a> {
    pub(super) images: Vec<PathBuf>,
    pub(super) masks: Vec<PathBuf>,
    pub(super) classes: Option<&'a ClassList>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct MaskClassCount {
    pub(super) classes: usize,
    /// Whether any pixel has the value 1. With two classes, the second class is then 1 rather than
    /// 255.
    pub(super) has_ones: bool,
}

/// Sets `spec.pixels` and `spec.masks`, adding a note for each guess. If `task.classes` is 0
/// (unknown), returns the number of classes in the mask files.
pub(super) fn suggest(
    files: &Files,
    example_files: &ExampleFiles<'_>,
    task: &Task,
    spec: &mut ImagesSpec,
    notes: &mut Vec<String>,
) -> Option<MaskClassCount> {
    if !task.without_image {
        let pixel_stats = PixelStats::new(read_sample(
            files,
            &example_files.images[..files.example_span(example_files.images.len())],
            MAX_IMAGES_SAMPLED,
        ));
        // The built-in networks' weights are for RGB.
        let channels = Some(task.images[0]).filter(|channels| *channels > 0);
        *spec.pixels = suggest_pixels(&pixel_stats, channels.unwrap_or(3), notes);
    }
    // The rest applies only to tasks with a mask.
    let ignore = task.fields().find_map(|field| {
        let FieldKind::Mask { ignore } = field.kind else {
            return None;
        };
        Some(ignore)
    })?;
    let masks = read_sample(files, &example_files.masks, MAX_MASKS_SAMPLED);
    let histogram = MaskHistogram::new(masks.filter_map(|bytes| MaskFile::decode(&bytes).ok()));
    let encoding = MaskEncoding {
        histogram: &histogram,
    };
    let listed_colours = example_files.classes.map_or(&[][..], |list| &list.colours);
    let is_unknown = task.classes == 0 && !example_files.masks.is_empty();
    let counted = is_unknown.then(|| encoding.count_classes(example_files.classes, ignore));
    let classes = counted.unwrap_or(task.classes as usize);
    if let Some((masks, note)) = encoding.guess(classes, ignore, listed_colours) {
        *spec.masks = masks;
        notes.push(note);
    }
    counted.map(|classes| MaskClassCount {
        classes,
        has_ones: encoding.contains(1),
    })
}

fn read_sample(files: &Files, paths: &[PathBuf], count: usize) -> impl Iterator<Item = Vec<u8>> {
    // Read in bit-reversed order, so that the files are evenly spread even if the caller stops
    // early.
    let mut indexes = Vec::from_iter(spread_indexes(paths.len(), count).enumerate());
    indexes.sort_by_key(|(rank, _)| rank.reverse_bits());
    indexes
        .into_iter()
        .map(|(_, index)| index)
        .filter_map(|index| decode::read(files, &paths[index]).ok())
}
