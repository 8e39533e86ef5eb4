//! Estimates the number of classes in a dataset's masks, for when no network specifies it.

use std::collections::{BTreeMap, BTreeSet};

use convoy_data::images::class_list::ClassList;
use convoy_data::images::tasks::masks::{MAX_LISTED, WHITE};

use super::{MIN_GAP, MaskEncoding, VOC_VOID, dominant_levels, voc_colour};

/// Pascal VOC's classes, including the background.
const VOC_CLASSES: usize = 21;
/// A shade (distinct pixel value) is solid if it has more than this share of the pixels in flat
/// areas. A rarer one may just run along a straight edge.
const MIN_AREA_SHARE: f64 = 1e-3;
/// If at most this share of the shades is solid, the others are blurred edges.
const MAX_SOLID_SHADE_SHARE: f64 = 0.2;

impl MaskEncoding<'_> {
    /// Estimates the number of classes, which is at least 2. Pixels equal to `ignore` have no
    /// class.
    pub(crate) fn count_classes(&self, list: Option<&ClassList>, ignore: Option<u16>) -> usize {
        let listed_colours = list.map_or(&[][..], |list| &list.colours);
        let counted = match self.alphas().or_else(|| self.numbers(listed_colours)) {
            Some(numbers) => self.count_from_numbers(&numbers, ignore),
            None if listed_colours.is_empty() => self.count_from_colours(),
            None => listed_colours.len(),
        };
        // The list may name classes absent from these masks, and may end with a name for unlabelled
        // pixels.
        let listed_count = list.map_or(0, |list| list.names.len());
        let ends_unlabelled = ignore.is_some_and(|value| usize::from(value) + 1 == listed_count);
        counted
            .max(listed_count - usize::from(ends_unlabelled))
            .max(2)
    }

    /// Whether any pixel has this value.
    pub(crate) fn contains(&self, number: u16) -> bool {
        self.histogram
            .shades
            .keys()
            .any(|(value, _)| *value == Some(number))
    }

    fn count_from_numbers(&self, flat_pixels: &BTreeMap<u16, usize>, ignore: Option<u16>) -> usize {
        let values = Vec::from_iter(flat_pixels.keys().copied());
        let labelled = values.iter().filter(|value| Some(**value) != ignore);
        let has_soft_edges = values.len() > MAX_LISTED
            && labelled.clone().max() > Some(&(WHITE / 2))
            && is_mostly_edges(flat_pixels.values());
        if self.histogram.is_lossy || has_soft_edges {
            return dominant_levels(flat_pixels).len();
        }
        // Values that are far apart (0, 128, 255) are one class each, and white is then a class
        // too. Close values are indexes, so the largest gives the count.
        let are_levels = values.windows(2).all(|pair| pair[1] - pair[0] >= MIN_GAP);
        match are_levels {
            true if ignore == Some(WHITE) => values.len(),
            true => labelled.count(),
            false => labelled.max().map_or(0, |last| usize::from(*last) + 1),
        }
    }

    fn count_from_colours(&self) -> usize {
        let colours = self.colours();
        if self.histogram.is_lossy
            || colours.len() > MAX_LISTED && is_mostly_edges(self.histogram.shades.values())
        {
            return self.dominant_colours().len();
        }
        let index = |colour: &[u8; 3]| (0..u8::MAX).find(|class| voc_colour(*class) == *colour);
        let indexes = colours.iter().filter(|rgb| **rgb != VOC_VOID).map(index);
        let indexes: Option<BTreeSet<u8>> = indexes.collect();
        let last = indexes.and_then(|indexes| indexes.last().copied());
        // In Pascal VOC's palette, the highest index gives the count. Reject an implausibly high
        // one: another palette may contain that colour by chance.
        let voc = last
            .map(|last| usize::from(last) + 1)
            .filter(|count| *count <= VOC_CLASSES.max(2 * colours.len()));
        voc.unwrap_or(colours.len())
    }
}

/// Whether few shades are solid, given each shade's number of pixels in flat areas.
fn is_mostly_edges<'a>(flat_pixels: impl Iterator<Item = &'a usize> + Clone) -> bool {
    let (shades, total) = (
        flat_pixels.clone().count(),
        flat_pixels.clone().sum::<usize>(),
    );
    let solid_shades = flat_pixels.filter(|pixels| **pixels as f64 > MIN_AREA_SHARE * total as f64);
    solid_shades.count() as f64 <= MAX_SOLID_SHADE_SHARE * shades as f64
}
