//! Samples a dataset's images and masks to suggest values for `[data.pixels]` and `[data.masks]`.

use std::path::PathBuf;

use convoy_common::spec::{ImagesSpec, PixelsSpec};
use convoy_common::task::{FieldKind, Task};

use crate::files::Files;
use crate::images::class_list::ClassList;
use crate::images::decode;
use crate::images::pixel_stats::{PixelStats, spread_indexes};
use crate::images::tasks::masks::{MaskFile, MaskHistogram};

const MAX_IMAGES_SAMPLED: usize = 32;
/// Higher than for images, because a class may be rare.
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
    /// With two classes, whether the second is known to be 1, and not 255.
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
            &example_files.images,
            MAX_IMAGES_SAMPLED,
        ));
        // The built-in networks' weights are for RGB.
        let channels = Some(task.images[0]).filter(|channels| *channels > 0);
        *spec.pixels = suggest_pixels(&pixel_stats, channels.unwrap_or(3), notes);
    }
    let ignore = task.fields().find_map(|field| {
        let FieldKind::Mask { ignore } = field.kind else {
            return None;
        };
        Some(ignore)
    })?;
    let masks = read_sample(files, &example_files.masks, MAX_MASKS_SAMPLED);
    let histogram = MaskHistogram::new(masks.filter_map(|bytes| MaskFile::decode(&bytes).ok()));
    let listed_colours = example_files.classes.map_or(&[][..], |list| &list.colours);
    let is_unknown = task.classes == 0 && !example_files.masks.is_empty();
    let counted = is_unknown.then(|| histogram.count_classes(example_files.classes, ignore));
    let classes = counted.unwrap_or(task.classes as usize);
    if let Some((masks, note)) = histogram.guess(classes, ignore, listed_colours) {
        *spec.masks = masks;
        notes.push(note);
    }
    counted.map(|classes| MaskClassCount {
        classes,
        has_ones: histogram.contains(1),
    })
}

fn read_sample(files: &Files, paths: &[PathBuf], count: usize) -> impl Iterator<Item = Vec<u8>> {
    // In bit-reversed order every prefix is evenly spread too, for callers that stop early.
    let mut indexes = Vec::from_iter(spread_indexes(paths.len(), count).enumerate());
    indexes.sort_by_key(|(rank, _)| rank.reverse_bits());
    indexes
        .into_iter()
        .map(|(_, index)| index)
        .filter_map(|index| decode::read(files, &paths[index]).ok())
}

fn suggest_pixels(
    pixel_stats: &PixelStats,
    channels: usize,
    notes: &mut Vec<String>,
) -> PixelsSpec {
    let mut spec = PixelsSpec {
        value_range: pixel_stats.value_range(),
        ..PixelsSpec::default()
    };
    if let Some([black, white]) = spec.value_range {
        notes.push(format!(
            "{}: {black} is taken to be black and {white} white (data.pixels.value_range)",
            pixel_stats.describe_levels()
        ));
    }
    let has_unused_bands = pixel_stats.has_extra_bands() && pixel_stats.bands > channels;
    if has_unused_bands || ![1, 3].contains(&channels) {
        spec.bands = (1..).take(channels).collect();
        notes.push(match has_unused_bands {
            true => pixel_stats.unused_bands_warning(channels),
            false => format!("the network gets the bands 1 to {channels} (data.pixels.bands)"),
        });
    }
    // A network may take alpha as a channel.
    if spec.bands.len() < pixel_stats.all_bands {
        spec.background = pixel_stats.background();
    }
    if let Some(colour) = &spec.background {
        notes.push(format!(
            "images have transparent parts, which become {colour} (data.pixels.background)"
        ));
    }
    spec
}
