//! Distinguishes masks from photos by their pixels, and warns when masks are read as input images.

use std::collections::HashMap;
use std::io;
use std::path::Path;

use convoy_data::Files;
use convoy_data::images::folders::has_extension;
use convoy_data::images::listing::Listing;
use convoy_data::images::names::has_label_word;
use convoy_data::images::pixel_stats::has_few_colours;

use crate::sampling::sample_evenly;

const MAX_FILES_SAMPLED: usize = 3;

/// When two images have the same stem, the one with the higher rank is likelier to be the mask.
pub(crate) fn format_rank(file: &Path) -> Option<usize> {
    ["webp", "tiff", "tif", "bmp", "gif", "png"]
        .iter()
        .position(|extension| has_extension(file, &[extension]))
}

/// Warns about likely masks in `images`. Suspects are files that are named like masks, or share
/// their stem with an image in another format.
pub(crate) fn check(files: &Files, images: &Listing) {
    let mut min_rank_by_stem = HashMap::new();
    for name in (0..images.len()).map(|index| images.name(index)) {
        let rank = min_rank_by_stem
            .entry(name.file_stem())
            .or_insert(format_rank(name));
        *rank = format_rank(name).min(*rank);
    }
    let (suspects, others): (Vec<_>, Vec<_>) = (0..images.len()).partition(|index| {
        let name = images.name(*index);
        format_rank(name) > min_rank_by_stem[&name.file_stem()]
            || has_label_word(&name.to_string_lossy())
    });
    let read = |index: &usize| images.read(files, *index);
    // Warn only if the suspects look like masks and the other images don't. If all images have few
    // colours, that says nothing about the suspects.
    if others.is_empty() || !are_masks(&suspects, read) || are_masks(&others, read) {
        return;
    }
    let reason = "with the name and colours of a mask will be read as input. Move masks to another folder, or set data.labels.label_name to a pattern such as \"*_mask\" or \"*.png\". Affected files";
    for index in suspects {
        files
            .audit
            .count("image", reason, || format!("{:?}", images.name(index)));
    }
}

/// Guesses whether `files` are masks by decoding a few of them.
pub(crate) fn are_masks<T>(files: &[T], read: impl Fn(&T) -> io::Result<Vec<u8>>) -> bool {
    let is_mask = |file| read(file).is_ok_and(|bytes| has_few_colours(&bytes));
    let results = Vec::from_iter(sample_evenly(files, MAX_FILES_SAMPLED).map(is_mask));
    2 * results.iter().filter(|is_mask| **is_mask).count() > results.len()
}
