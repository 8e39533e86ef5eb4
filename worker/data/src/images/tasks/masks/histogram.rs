//! Counts the pixel values of masks, for CLI commands that guess or check `[data.masks]`. Only
//! pixels in runs of equal values are counted, which separates class values from blurred edges.

use std::collections::{BTreeMap, BTreeSet};

use super::MaskFile;

/// Sampling stops after this many pixels.
const MAX_PIXELS: usize = 1 << 26;

/// Limits the distinct pixel values counted. Photographs have more than any mask.
const MAX_SHADES: usize = 1 << 16;

/// More colours than this in total suggests that each file has a random palette for the same
/// indexes.
const MAX_SHARED_COLOURS: usize = 32;

/// The shortest run of equal pixels that is counted. A shorter one may be a blurred edge.
const MIN_RUN: usize = 6;

/// A distinct pixel value: its grey value or palette index, if any, and its RGBA colour.
type Shade = (Option<u16>, [u8; 4]);

#[derive(Default)]
pub struct MaskHistogram {
    /// For each shade, the number of pixels in runs of at least [`MIN_RUN`].
    pub shades: BTreeMap<Shade, usize>,
    pub is_lossy: bool,
    /// Whether the files map palette indexes to colours differently.
    pub palettes_disagree: bool,
}

impl MaskHistogram {
    pub fn new(files: impl Iterator<Item = MaskFile>) -> Self {
        let (mut histogram, mut pixels) = (Self::default(), 0);
        // The palette indexes of each colour: over all files here, and in one file in
        // `file_indexes`.
        let mut indexes_by_colour = BTreeMap::<[u8; 4], BTreeSet<Option<u16>>>::new();
        for file in files {
            let mut file_indexes = BTreeMap::<[u8; 4], BTreeSet<Option<u16>>>::new();
            let mut remaining = file.pixels().peekable();
            while let Some(pixel) = remaining
                .next()
                .filter(|_| histogram.shades.len() < MAX_SHADES)
            {
                // Consume the equal pixels that follow, and count them.
                let run = 1 + std::iter::from_fn(|| remaining.next_if_eq(&pixel)).count();
                let (number, colour) = (file.number(pixel), file.rgba(pixel));
                *histogram.shades.entry((number, colour)).or_default() +=
                    if run < MIN_RUN { 0 } else { run };
                if file.has_palette() {
                    file_indexes.entry(colour).or_default().insert(number);
                }
            }
            // If a file uses one colour for several indexes, its classes must be the indexes and
            // not the colours, so its palette is left out of the comparison.
            if file_indexes.values().all(|numbers| numbers.len() == 1) {
                for (colour, numbers) in file_indexes {
                    indexes_by_colour.entry(colour).or_default().extend(numbers);
                }
            }
            histogram.is_lossy |= file.is_lossy;
            pixels += file.pixels().len();
            // Empty masks do not show how classes are encoded, so keep sampling.
            if pixels > MAX_PIXELS && histogram.shades.len() > 1 {
                break;
            }
        }
        // The palettes disagree if one colour has several indexes, or if one index has several
        // colours and the palettes don't look random.
        let numbers = Vec::from_iter(indexes_by_colour.values().flatten());
        let index_has_two_colours = BTreeSet::from_iter(&numbers).len() < numbers.len();
        histogram.palettes_disagree = indexes_by_colour.values().any(|numbers| numbers.len() > 1)
            || (index_has_two_colours && indexes_by_colour.len() <= MAX_SHARED_COLOURS);
        histogram
    }
}
