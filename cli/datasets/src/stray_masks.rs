//! Distinguishes masks from photos by their pixels, and warns when masks are read as input images.

use std::collections::HashMap;
use std::io;
use std::path::Path;

use super::decode;
use super::folders::has_extension;
use super::listing::Listing;
use super::recognition::names::has_label_word;
use super::recognition::sample_evenly;
use crate::files::Files;

const MAX_FILES_SAMPLED: usize = 3;
/// This many colours cover nearly all pixels of a mask, even one saved as JPEG.
const MASK_COLOURS: usize = 24;

/// When two images have the same stem, the one with the higher rank is likelier to be the mask.
pub(super) fn format_rank(file: &Path) -> Option<usize> {
    ["webp", "tiff", "tif", "bmp", "gif", "png"]
        .iter()
        .position(|extension| has_extension(file, &[extension]))
}

/// Warns about likely masks in `images`. Suspects are files that are named like masks, or share
/// their stem with an image in another format.
pub(super) fn check(files: &Files, images: &Listing) {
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
    if others.is_empty() || !are_masks(&suspects, read) || are_masks(&others, read) {
        return;
    }
    let reason = "with the name and the few colours of a mask, yet read as a photo (move masks away, or set data.labels.label_name to a pattern such as \"*_mask\" or \"*.png\")";
    for index in suspects {
        files
            .audit
            .count("image", reason, || format!("{:?}", images.name(index)));
    }
}

/// Guesses whether `files` are masks by decoding a few of them.
pub(super) fn are_masks<T>(files: &[T], read: impl Fn(&T) -> io::Result<Vec<u8>>) -> bool {
    let is_mask = |file| read(file).is_ok_and(|bytes| has_few_colours(&bytes));
    let results = Vec::from_iter(sample_evenly(files, MAX_FILES_SAMPLED).map(is_mask));
    2 * results.iter().filter(|is_mask| **is_mask).count() > results.len()
}

fn has_few_colours(bytes: &[u8]) -> bool {
    let Ok(image) = decode::decode(bytes) else {
        return false;
    };
    let mut counts: HashMap<[u8; 3], usize> = HashMap::new();
    let pixels = image
        .pixels()
        .step_by(image.pixels().len().div_ceil(10_000).max(1));
    pixels.for_each(|pixel| *counts.entry(pixel.0).or_default() += 1);
    let mut counts = Vec::from_iter(counts.into_values());
    counts.sort_unstable();
    10 * counts.iter().rev().take(MASK_COLOURS).sum::<usize>() >= 9 * counts.iter().sum::<usize>()
}
