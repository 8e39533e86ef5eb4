//! How many classes the masks of a dataset have, where no network says it.

use std::collections::{BTreeMap, BTreeSet};

use super::guess::{MIN_GAP, Tally, VOC_VOID, dominant_levels, voc_colour};
use super::{MAX_LISTED, WHITE};
use crate::images::class_list::ClassList;

/// Of Pascal VOC, with the background.
const VOC_CLASSES: usize = 21;
/// Of the pixels in flat areas: a shade with fewer may lie along a straight edge.
const MIN_AREA_SHARE: f64 = 1e-3;
/// Of all shades: where no more fill areas, the others are blurred edges.
const MAX_SHARE_OF_AREAS: f64 = 0.2;

impl Tally {
    /// At least 2. Pixels of the value `ignore` have no class.
    pub(in crate::images) fn classes(
        &self,
        list: Option<&ClassList>,
        ignore: Option<u16>,
    ) -> usize {
        let named = list.map_or(&[][..], |list| &list.colours);
        let found = match self.alphas().or_else(|| self.numbers(named)) {
            Some(numbers) => self.classes_of_numbers(&numbers, ignore),
            None if named.is_empty() => self.classes_of_colours(),
            None => named.len(),
        };
        // A list may name classes that these masks lack, and may end with the unlabelled pixels.
        let listed = list.map_or(0, |list| list.names.len());
        let ends_unlabelled = ignore.is_some_and(|value| usize::from(value) + 1 == listed);
        found.max(listed - usize::from(ends_unlabelled)).max(2)
    }

    /// Whether any pixel is this number.
    pub(in crate::images) fn has(&self, number: u16) -> bool {
        self.shades.keys().any(|(own, _)| *own == Some(number))
    }

    fn classes_of_numbers(&self, found: &BTreeMap<u16, usize>, ignore: Option<u16>) -> usize {
        let all = Vec::from_iter(found.keys().copied());
        let kept = all.iter().filter(|value| Some(**value) != ignore);
        let has_soft_edges = all.len() > MAX_LISTED
            && kept.clone().max() > Some(&(WHITE / 2))
            && is_mostly_edges(found.values());
        if self.is_lossy || has_soft_edges {
            return dominant_levels(found).len();
        }
        let are_levels = all.windows(2).all(|pair| pair[1] - pair[0] >= MIN_GAP);
        match are_levels {
            true if ignore == Some(WHITE) => all.len(),
            true => kept.count(),
            false => kept.max().map_or(0, |last| usize::from(*last) + 1),
        }
    }

    fn classes_of_colours(&self) -> usize {
        let colours = self.colours();
        if self.is_lossy || colours.len() > MAX_LISTED && is_mostly_edges(self.shades.values()) {
            return self.dominant_colours().len();
        }
        let index = |colour: &[u8; 3]| (0..u8::MAX).find(|class| voc_colour(*class) == *colour);
        let indexes = colours.iter().filter(|one| **one != VOC_VOID).map(index);
        let indexes: Option<BTreeSet<u8>> = indexes.collect();
        let last = indexes.and_then(|indexes| indexes.last().copied());
        // Other palettes may have some of its later colours by chance.
        let voc = last
            .map(|last| usize::from(last) + 1)
            .filter(|count| *count <= VOC_CLASSES.max(2 * colours.len()));
        voc.unwrap_or(colours.len())
    }
}

/// Whether most shades occur in hardly any flat area; given the pixels of each in such areas.
fn is_mostly_edges<'a>(flat_pixels: impl Iterator<Item = &'a usize> + Clone) -> bool {
    let (shades, all) = (
        flat_pixels.clone().count(),
        flat_pixels.clone().sum::<usize>(),
    );
    let areas = flat_pixels.filter(|pixels| **pixels as f64 > MIN_AREA_SHARE * all as f64);
    areas.count() as f64 <= MAX_SHARE_OF_AREAS * shades as f64
}
