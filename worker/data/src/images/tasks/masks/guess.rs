//! What some masks of a dataset hold, and the keys of `[data.masks]` that read them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use convoy_common::spec::{Colour, MasksSpec};

use super::{MAX_LISTED, MaskFile, WHITE, colour_distance, listed};

/// After so many pixels no further mask is looked at.
const MAX_PIXELS: usize = 1 << 26;
/// Different pixels that are counted; photographs have more than any mask.
const MAX_SHADES: usize = 1 << 16;
/// With more colours in all, each file has random ones for the same indexes.
const MAX_SHARED_COLOURS: usize = 32;
/// Levels closer than this may be indexes, of which some are too large.
pub(super) const MIN_GAP: u16 = 16;
/// In blurred masks, colours within this squared distance are one.
const SAME_COLOUR: u32 = 40 * 40;
/// A shorter run of equal pixels may be an edge.
const MIN_RUN: usize = 6;
/// The outlines in Pascal VOC's masks.
pub(super) const VOC_VOID: [u8; 3] = [224, 224, 192];

/// A pixel's number, if it has one, and its colour with alpha.
type Shade = (Option<u16>, [u8; 4]);

#[derive(Default)]
pub(in crate::images) struct Tally {
    /// With the pixels that lie in runs of at least [`MIN_RUN`].
    pub(super) shades: BTreeMap<Shade, usize>,
    pub(super) is_lossy: bool,
    /// Whether colours and indexes go together differently in different files.
    palettes_disagree: bool,
}

/// Keys, and the sentence that explains them.
type Guess = (MasksSpec, String);

impl Tally {
    pub(in crate::images) fn new(files: impl Iterator<Item = MaskFile>) -> Self {
        let (mut tally, mut pixels) = (Self::default(), 0);
        let mut indexes = BTreeMap::<[u8; 4], BTreeSet<Option<u16>>>::new();
        for file in files {
            let mut own = BTreeMap::<[u8; 4], BTreeSet<Option<u16>>>::new();
            let mut all = file.pixels().peekable();
            while let Some(pixel) = all.next().filter(|_| tally.shades.len() < MAX_SHADES) {
                let run = 1 + std::iter::from_fn(|| all.next_if_eq(&pixel)).count();
                let (number, colour) = (file.number(pixel), file.rgba(pixel));
                *tally.shades.entry((number, colour)).or_default() +=
                    if run < MIN_RUN { 0 } else { run };
                if file.has_palette() {
                    own.entry(colour).or_default().insert(number);
                }
            }
            // A file with one colour at several indexes means the indexes.
            if own.values().all(|numbers| numbers.len() == 1) {
                for (colour, numbers) in own {
                    indexes.entry(colour).or_default().extend(numbers);
                }
            }
            tally.is_lossy |= file.is_lossy;
            pixels += file.pixels().len();
            // Empty masks say nothing of how classes are written.
            if pixels > MAX_PIXELS && tally.shades.len() > 1 {
                break;
            }
        }
        let numbers = Vec::from_iter(indexes.values().flatten());
        let has_two_colours = BTreeSet::from_iter(&numbers).len() < numbers.len();
        tally.palettes_disagree = indexes.values().any(|numbers| numbers.len() > 1)
            || (has_two_colours && indexes.len() <= MAX_SHARED_COLOURS);
        tally
    }

    /// What a spec without keys gets wrong without failing.
    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        let palettes = self.palettes_disagree.then(|| {
            format!(
                "the palettes of the masks disagree: one colour has different indexes, and indexes are the classes; list the colour of each class in data.masks.palette (found: {})",
                listed(self.colours().into_iter().map(Colour::from))
            )
        });
        let alpha = self.is_in_alpha().then(|| {
            "the masks hold one value, and differ only in transparency: set data.masks.alpha = true".to_owned()
        });
        palettes.into_iter().chain(alpha)
    }

    /// None if the pixels are indexes of classes, or nothing fits: reading them then names the cure.
    /// `named` are the colours of a label map.
    pub(in crate::images) fn guess(
        &self,
        classes: usize,
        ignore: Option<u16>,
        named: &[[u8; 3]],
    ) -> Option<Guess> {
        if let Some(alphas) = self.alphas() {
            let (spec, rest) = self
                .of_numbers(&alphas, classes, ignore)
                .unwrap_or_default();
            let sentence = "masks are painted in the alpha channel (data.masks.alpha)";
            let separator = if rest.is_empty() { "" } else { "; " };
            return Some((
                MasksSpec {
                    alpha: true,
                    ..spec
                },
                format!("{sentence}{separator}{rest}"),
            ));
        }
        match self.numbers(named) {
            Some(numbers) => self.of_numbers(&numbers, classes, ignore),
            None if named.is_empty() => Some(self.of_colours(classes)),
            None => Some(self.of_label_map(named)),
        }
    }

    /// The pixels in flat areas by their alpha, if the masks are painted in that.
    pub(super) fn alphas(&self) -> Option<BTreeMap<u16, usize>> {
        let alphas = self
            .shades
            .iter()
            .map(|((_, rgba), solid)| (rgba[3].into(), *solid));
        self.is_in_alpha().then(|| sums(alphas))
    }

    /// The same by their number, unless the masks are read by colour.
    pub(super) fn numbers(&self, named: &[[u8; 3]]) -> Option<BTreeMap<u16, usize>> {
        let colours = self.colours();
        let is_grey = |[red, green, blue]: &[u8; 3]| {
            red.abs_diff(*green).max(red.abs_diff(*blue)) <= if self.is_lossy { 16 } else { 0 }
        };
        let numbers = self
            .shades
            .iter()
            .map(|((number, _), solid)| Some(((*number)?, *solid)));
        let numbers: Option<Vec<_>> = numbers.collect();
        let numbers = numbers.filter(|_| !self.is_lossy || colours.iter().all(is_grey));
        let is_named = colours.len() > 1 && colours.iter().all(|colour| named.contains(colour));
        let numbers = numbers.filter(|_| !self.palettes_disagree && !is_named);
        numbers.map(|numbers| sums(numbers.into_iter()))
    }

    pub(super) fn colours(&self) -> BTreeSet<[u8; 3]> {
        self.shades.keys().map(|(_, [rgb @ .., _])| *rgb).collect()
    }

    fn is_in_alpha(&self) -> bool {
        let numbers = BTreeSet::from_iter(self.shades.keys().map(|(number, _)| number));
        self.shades.len() > 1 && numbers.len() == 1 && self.colours().len() == 1
    }

    fn of_numbers(
        &self,
        found: &BTreeMap<u16, usize>,
        classes: usize,
        ignore: Option<u16>,
    ) -> Option<Guess> {
        let all = Vec::from_iter(found.keys().copied());
        let kept = Vec::from_iter(all.iter().copied().filter(|value| Some(*value) != ignore));
        let are_indexes = kept.iter().all(|value| usize::from(*value) < classes);
        let is_black_and_white = classes == 2 && all == [0, WHITE];
        if !self.is_lossy
            && (is_black_and_white && ignore != Some(WHITE) || !is_black_and_white && are_indexes)
        {
            return None;
        }
        let is_blurred = self.is_lossy || all.len() > classes.max(MAX_LISTED) + 1;
        if is_blurred && classes == 2 && all.last() > Some(&(WHITE / 2)) {
            let threshold = Some(128);
            let sentence =
                "masks are taken to be black and white with soft edges (data.masks.threshold)";
            return Some((
                MasksSpec {
                    threshold,
                    ..MasksSpec::default()
                },
                sentence.to_owned(),
            ));
        }
        let levels = match () {
            () if is_blurred => dominant_levels(found),
            () if all.len() == classes => all,
            () => kept,
        };
        let is_spread = levels.windows(2).all(|pair| pair[1] - pair[0] >= MIN_GAP);
        let is_from_one = levels
            .iter()
            .map(|level| usize::from(*level))
            .eq(1..=classes);
        let fits = match is_blurred {
            true => levels.len() == classes,
            false => (2..=classes).contains(&levels.len()),
        };
        (fits && (is_spread || is_from_one)).then(|| {
            let sentence = format!(
                "the grey values {} of the masks are taken to be the classes 0 to {} (data.masks.levels)",
                listed(levels.iter()),
                levels.len() - 1
            );
            (MasksSpec { levels, nearest: is_blurred, ..MasksSpec::default() }, sentence)
        })
    }

    fn of_label_map(&self, named: &[[u8; 3]]) -> Guess {
        let mut others = Vec::from_iter(
            self.colours()
                .into_iter()
                .filter(|one| !named.contains(one)),
        );
        let nearest = others.len() > MAX_LISTED;
        let mut sentence =
            "masks are read by the colours of the label map (data.masks.palette)".to_owned();
        if nearest {
            let is_far = |one: &[u8; 3]| {
                named
                    .iter()
                    .all(|own| colour_distance(*own, *one) > SAME_COLOUR)
            };
            others = self
                .dominant_colours()
                .into_iter()
                .filter(is_far)
                .take(MAX_LISTED)
                .collect();
            sentence += "; other colours are taken to be blurred edges (data.masks.nearest)";
        }
        let ignore = Vec::from_iter(others.into_iter().map(Colour::from));
        if !ignore.is_empty() {
            sentence += &format!(
                "; it lacks {}, which get no class (data.masks.ignore)",
                listed(ignore.iter())
            );
        }
        let palette = named.iter().copied().map(Colour::from).collect();
        (
            MasksSpec {
                palette,
                ignore,
                nearest,
                ..MasksSpec::default()
            },
            sentence,
        )
    }

    fn of_colours(&self, classes: usize) -> Guess {
        let mut colours = Vec::from_iter(self.colours());
        let nearest = self.is_lossy || colours.len() > classes + MAX_LISTED;
        if nearest {
            colours = self.dominant_colours();
        }
        let voc = Vec::from_iter((0..classes.min(255)).map(|class| voc_colour(class as u8)));
        let mut ignore = Vec::new();
        if colours
            .iter()
            .all(|one| *one == VOC_VOID || voc.contains(one))
        {
            (colours, ignore) = (voc, vec![VOC_VOID.into()]);
        } else {
            // Black is the background; then red comes before green and blue.
            colours.sort_by_key(|colour| {
                (
                    colour_distance(*colour, [0; 3]) > 3 * 8 * 8,
                    Reverse(*colour),
                )
            });
        }
        let palette = Vec::from_iter(colours.into_iter().map(Colour::from));
        let cause = match self.palettes_disagree {
            true => "the palettes of the masks disagree, so they are read by colour",
            false => "masks are in colour",
        };
        let sentence = format!(
            "{cause}: {} are taken to be the classes in this order; correct data.masks.palette if they are not",
            listed(palette.iter())
        );
        (
            MasksSpec {
                palette,
                ignore,
                nearest,
                ..MasksSpec::default()
            },
            sentence,
        )
    }

    pub(super) fn dominant_colours(&self) -> Vec<[u8; 3]> {
        dominant(
            self.shades
                .iter()
                .map(|((_, [rgb @ .., _]), solid)| (*rgb, *solid)),
        )
    }
}

fn sums(counts: impl Iterator<Item = (u16, usize)>) -> BTreeMap<u16, usize> {
    let mut sums = BTreeMap::new();
    for (value, count) in counts {
        *sums.entry(value).or_default() += count;
    }
    sums
}

/// The grey values of flat areas, in ascending order.
pub(super) fn dominant_levels(found: &BTreeMap<u16, usize>) -> Vec<u16> {
    let greys = found
        .iter()
        .map(|(value, solid)| ([(*value).min(WHITE) as u8; 3], *solid));
    let mut levels = Vec::from_iter(
        dominant(greys)
            .into_iter()
            .map(|[grey, ..]| u16::from(grey)),
    );
    levels.sort_unstable();
    levels
}

/// The colours of flat areas, the most frequent first, without those that lie near an earlier one.
fn dominant(colours: impl Iterator<Item = ([u8; 3], usize)>) -> Vec<[u8; 3]> {
    let mut colours = Vec::from_iter(colours.filter(|(_, solid)| *solid > 0));
    colours.sort_by_key(|(_, solid)| Reverse(*solid));
    // Straight blurred edges make runs too, but few beside the areas that they bound.
    let least = colours
        .iter()
        .skip(1)
        .map(|(_, solid)| solid)
        .sum::<usize>()
        / 50;
    let mut found: Vec<[u8; 3]> = Vec::new();
    for (colour, solid) in colours {
        if solid >= least
            && found
                .iter()
                .all(|other| colour_distance(*other, colour) > SAME_COLOUR)
        {
            found.push(colour);
        }
    }
    found
}

/// Pascal VOC deals the bits of an index out to red, green and blue, from their highest bit down.
pub(super) fn voc_colour(index: u8) -> [u8; 3] {
    let bit = |colour: u32, turn: u32| (u32::from(index) >> (3 * turn + colour) & 1) << (7 - turn);
    [0, 1, 2].map(|colour| (0..3).map(|turn| bit(colour, turn)).sum::<u32>() as u8)
}
