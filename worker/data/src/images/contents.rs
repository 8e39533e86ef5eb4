//! What some files of a dataset hold beyond 8-bit RGB, and the keys of `[data.pixels]` that keep it.

use convoy_common::spec::{Colour, MAX_CHANNELS, PixelsSpec};

use super::listing::Listing;
use super::raster::{Alpha, Depth, Raster, is_measured};
use super::{decode, tiff};
use crate::files::audit;

/// Files that are looked at whenever a command opens a dataset.
const FILES_CHECKED: usize = 8;
/// After so many values no further file is decoded.
const MAX_VALUES: usize = 1 << 26;
/// An alpha band with a larger share of half-transparent pixels is data: GDAL declares the fourth
/// band of any 8-bit file as alpha.
const MAX_TRANSLUCENT: f64 = 0.9;
/// Of full brightness: a smaller difference between a drawing and its ground hides it.
const MIN_CONTRAST: f64 = 0.1;
/// Of a range: images that fill less of it look flat.
const MIN_FILLED: f64 = 0.05;
/// A brighter drawing gets a black background.
const MAX_ON_WHITE: f64 = 0.8;

#[derive(Default)]
pub(super) struct Contents {
    /// The most bands of a file, without transparency.
    pub(super) bands: usize,
    /// The same with it.
    pub(super) all_bands: usize,
    /// Of the files with more than 8 bits: the type, and the least and the largest value.
    levels: Option<(Depth, [f32; 2])>,
    /// Of their values, as [`keep_ends`] says.
    ends: Vec<f32>,
    has_more_pages: bool,
    /// Of the files with transparency: the sums of brightness and of weight of what is visible,
    /// then of what is not.
    layers: [[f64; 2]; 2],
}

/// At most `count` of the indexes below `length`, spread evenly.
pub(super) fn spread(length: usize, count: usize) -> impl Iterator<Item = usize> {
    let count = count.min(length);
    (0..count).map(move |index| index * length / count)
}

/// Whether 8-bit RGB holds all that is in a file.
pub(super) fn fits_jpeg(bytes: &[u8]) -> bool {
    let fits = |raster: Raster| {
        let mut pixels = raster.values.chunks_exact(raster.bands);
        raster.depth.bits() <= 8
            && [1, 3].contains(&raster.colour_bands())
            && pixels.all(|pixel| raster.opacity(pixel) == 1.0)
    };
    decode::is_plain(bytes) || decode::raster(bytes).is_ok_and(fits)
}

/// While a command checks a dataset, warns of what `spec` loses of these images.
pub(super) fn note_losses(files: &Listing, spec: &PixelsSpec) {
    if !audit::is_active() {
        return;
    }
    let sampled = spread(files.len(), FILES_CHECKED);
    let contents = Contents::new(sampled.filter_map(|index| files.read(index).ok()));
    if let Some(range) = contents
        .value_range()
        .filter(|_| spec.value_range.is_none())
    {
        let loss = match spec.has_floats() {
            true => "are scaled by the range of their type",
            false => "are reduced to 8 bits",
        };
        let levels = contents.levels();
        audit::note(format!(
            "{levels}, and {loss}: set data.pixels.value_range = {range:?}"
        ));
    }
    if let Some([low, high]) = spec
        .value_range
        .and_then(|range| contents.without_outliers(range))
    {
        audit::note(format!(
            "but for one extreme value or two, as of hot pixels or missing data, images use little of data.pixels.value_range and look flat: replace those values, or set it to [{low}, {high}]"
        ));
    }
    if contents.has_more_pages {
        audit::note("TIFF files have several pages, and only the first is read: save channels as the bands of one page".to_owned());
    }
    if spec.bands.is_empty() && contents.has_further_bands() {
        audit::note(contents.unused_bands(if contents.bands < 3 { 1 } else { 3 }));
    }
    let is_hidden = spec.background.is_none() && spec.bands.is_empty() && contents.is_hidden();
    if let Some(colour) = contents.background().filter(|_| is_hidden) {
        audit::note(format!(
            "images are drawn on a transparent ground, and are blank without it: set data.pixels.background = {colour}"
        ));
    }
}

impl Contents {
    /// Files that can't be decoded are left to the check that names them.
    pub(super) fn new(files: impl Iterator<Item = Vec<u8>>) -> Self {
        let (mut contents, mut values) = (Self::default(), 0);
        let mut has_more_pages = false;
        let files = files.inspect(|bytes| has_more_pages |= tiff::has_more_pages(bytes));
        let rich = files.filter(|bytes| !decode::is_plain(bytes));
        for raster in rich.filter_map(|bytes| decode::raster(&bytes).ok()?.without_palette().ok()) {
            values += raster.values.len();
            contents.add(raster);
            if values > MAX_VALUES {
                break;
            }
        }
        Self {
            has_more_pages,
            ..contents
        }
    }

    fn add(&mut self, mut raster: Raster) {
        let pixels = raster.values.chunks_exact(raster.bands);
        let is_translucent = |pixel: &&[f32]| ![0.0, 1.0].contains(&raster.opacity(pixel));
        if pixels.clone().filter(is_translucent).count() as f64
            > MAX_TRANSLUCENT * pixels.len() as f64
        {
            raster.alpha = Alpha::None;
        }
        let colours = raster.colour_bands();
        self.bands = self.bands.max(colours);
        self.all_bands = self.all_bands.max(raster.bands);
        if raster.depth.bits() > 8 {
            let values = pixels.clone().flat_map(|pixel| &pixel[..colours]);
            for value in values.filter(|value| is_measured(**value)) {
                let (_, [low, high]) = self.levels.get_or_insert((raster.depth, [*value; 2]));
                (*low, *high) = (low.min(*value), high.max(*value));
                keep_ends(&mut self.ends, *value);
            }
        }
        if pixels.clone().any(|pixel| raster.opacity(pixel) < 1.0) {
            let white = raster.depth.range()[1] * colours as f64;
            for pixel in pixels {
                let brightness = f64::from(pixel[..colours].iter().sum::<f32>()) / white;
                let opacity = f64::from(raster.opacity(pixel));
                for ([sum, total], weight) in self.layers.iter_mut().zip([opacity, 1.0 - opacity]) {
                    *sum += weight * brightness;
                    *total += weight;
                }
            }
        }
    }

    /// The range of all values but the least and the largest, if that is a small part of `range`.
    fn without_outliers(&self, [black, white]: [f64; 2]) -> Option<[f32; 2]> {
        let [least, low, _, high, largest] = self.ends[..] else {
            return None;
        };
        let is_small = |span: f64| f64::from(high - low) < MIN_FILLED * span;
        (is_small(white - black) && is_small(f64::from(largest - least))).then_some([low, high])
    }

    /// Whether files are neither grey nor RGB.
    pub(super) fn has_further_bands(&self) -> bool {
        self.bands == 2 || self.bands > 3
    }

    /// The warning for a network that gets only the first bands.
    pub(super) fn unused_bands(&self, used: usize) -> String {
        let (bands, usable) = (self.bands, self.bands.min(MAX_CHANNELS));
        format!(
            "images have {bands} bands, and the network gets only the first {used}: export a network with --channels {usable}, and set data.pixels.bands = {:?}",
            Vec::from_iter(1..=usable)
        )
    }

    /// The start of a sentence about the files with more than 8 bits.
    pub(super) fn levels(&self) -> String {
        let (depth, [low, high]) = self.levels.unwrap_or((Depth::Unsigned(8), [0.0, 255.0]));
        let kind = match depth {
            Depth::Unsigned(bits) | Depth::Signed(bits) => format!("{bits}-bit"),
            Depth::Float(_) => "float".to_owned(),
        };
        format!("images have {kind} values from {low} to {high}")
    }

    /// A usual range if the values fill enough of it, or else round numbers around them.
    pub(super) fn value_range(&self) -> Option<[f64; 2]> {
        let (depth, range) = self.levels?;
        let [low, high] = range.map(f64::from);
        let usual: &[f64] = match depth {
            Depth::Unsigned(_) | Depth::Signed(_) => &[255.0, 1_023.0, 4_095.0, 16_383.0, 65_535.0],
            Depth::Float(_) => &[1.0, 255.0],
        };
        let fits = |white: &&f64| low >= 0.0 && (**white / 4.0..=**white).contains(&high);
        let span = high - low;
        if let Some(white) = usual.iter().find(fits).filter(|_| span > high / 8.0) {
            return Some([0.0, *white]);
        }
        let span = if span > 0.0 {
            span
        } else {
            high.abs().max(1.0)
        };
        let exponent = libm::floor(libm::log10(span));
        let step = libm::exp10(exponent);
        let (first, last) = ((low / step).floor(), (high / step).ceil());
        // By way of text, so that 0.3 is written as that.
        let round = |steps: f64| format!("{steps}e{exponent}").parse().ok();
        Some([round(first)?, round(last.max(first + 1.0))?])
    }

    /// A colour that the visible parts stand out against, if anything is transparent.
    pub(super) fn background(&self) -> Option<Colour> {
        let [[sum, visible], [_, hidden]] = self.layers;
        let level = if sum > MAX_ON_WHITE * visible { 0 } else { 255 };
        (hidden > 0.0).then(|| [level; 3].into())
    }

    /// Whether transparent pixels have the colour of the visible ones.
    fn is_hidden(&self) -> bool {
        let [visible, hidden] = self.layers.map(|[sum, total]| sum / total);
        (visible - hidden).abs() < MIN_CONTRAST
    }
}

/// Keeps the two least and the two largest different values, and one between them, sorted.
fn keep_ends(ends: &mut Vec<f32>, value: f32) {
    let is_inner = matches!(ends[..], [_, low, _, high, _] if (low..=high).contains(&value));
    if !is_inner && !ends.contains(&value) {
        ends.insert(ends.partition_point(|own| *own < value), value);
        if ends.len() > 5 {
            ends.remove(2);
        }
    }
}
