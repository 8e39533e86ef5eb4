//! Inspects a sample of image files for data that 8-bit RGB would lose (bit depth, extra bands,
//! transparency), and suggests `[data.pixels]` settings that preserve it.

use convoy_common::spec::{Colour, MAX_CHANNELS, PixelsSpec};

use super::listing::Listing;
use super::raster::{Alpha, Depth, Raster, has_data};
use super::{decode, tiff};
use crate::files::Files;

/// Number of files inspected whenever a command opens a dataset.
const FILES_CHECKED: usize = 8;
/// Stop decoding files after this many pixel values.
const MAX_VALUES: usize = 1 << 26;
/// If a larger share of pixels is semi-transparent, the alpha band is treated as data: GDAL marks
/// the fourth band of any 8-bit file as alpha.
const MAX_TRANSLUCENT: f64 = 0.9;
/// Minimum visible difference between foreground and background, as a fraction of full brightness.
const MIN_CONTRAST: f64 = 0.1;
/// Images that use a smaller fraction of the value range look flat.
const MIN_RANGE_FRACTION: f64 = 0.05;
/// A foreground brighter than this gets a black background instead of a white one.
const MAX_ON_WHITE: f64 = 0.8;

#[derive(Default)]
pub(super) struct PixelStats {
    /// The largest number of bands in any file, excluding alpha.
    pub(super) bands: usize,
    /// Like `bands`, including alpha.
    pub(super) all_bands: usize,
    /// Bit depth and `[min, max]` value of the files with more than 8 bits.
    levels: Option<(Depth, [f32; 2])>,
    /// The extreme values of those files; see [`update_extremes`].
    extremes: Vec<f32>,
    has_more_pages: bool,
    /// For files with transparency: `[weighted brightness sum, weight sum]` of the opaque parts,
    /// then of the transparent parts.
    brightness_sums: [[f64; 2]; 2],
}

/// At most `count` of the indexes below `length`, spread evenly.
pub(super) fn spread_indexes(length: usize, count: usize) -> impl Iterator<Item = usize> {
    let count = count.min(length);
    (0..count).map(move |index| index * length / count)
}

/// Whether 8-bit RGB can represent the file without loss.
pub(super) fn fits_jpeg(bytes: &[u8]) -> bool {
    let fits = |raster: Raster| {
        let mut pixels = raster.values.chunks_exact(raster.bands);
        raster.depth.bits() <= 8
            && [1, 3].contains(&raster.colour_bands())
            && pixels.all(|pixel| raster.opacity(pixel) == 1.0)
    };
    decode::is_plain(bytes) || decode::raster(bytes).is_ok_and(fits)
}

/// Warns about image data that `spec` would discard. Does nothing unless a command is checking the
/// dataset.
pub(super) fn warn_about_lost_data(files: &Files, images: &Listing, spec: &PixelsSpec) {
    if !files.audit.is_active() {
        return;
    }
    let sampled = spread_indexes(images.len(), FILES_CHECKED);
    let stats = PixelStats::new(sampled.filter_map(|index| images.read(files, index).ok()));
    if let Some(range) = stats.value_range().filter(|_| spec.value_range.is_none()) {
        let loss = match spec.has_floats() {
            true => "are scaled by the range of their type",
            false => "are reduced to 8 bits",
        };
        let levels = stats.describe_levels();
        files.audit.warn(format!(
            "{levels}, and {loss}: set data.pixels.value_range = {range:?}"
        ));
    }
    if let Some([low, high]) = spec
        .value_range
        .and_then(|range| stats.without_outliers(range))
    {
        files.audit.warn(format!(
            "but for one extreme value or two, as of hot pixels or missing data, images use little of data.pixels.value_range and look flat: replace those values, or set it to [{low}, {high}]"
        ));
    }
    if stats.has_more_pages {
        files.audit.warn("TIFF files have several pages, and only the first is read: save channels as the bands of one page".to_owned());
    }
    if spec.bands.is_empty() && stats.has_extra_bands() {
        files
            .audit
            .warn(stats.unused_bands_warning(if stats.bands < 3 { 1 } else { 3 }));
    }
    let is_blank_without_alpha =
        spec.background.is_none() && spec.bands.is_empty() && stats.is_blank_without_alpha();
    if let Some(colour) = stats.background().filter(|_| is_blank_without_alpha) {
        files.audit.warn(format!(
            "images are drawn on a transparent ground, and are blank without it: set data.pixels.background = {colour}"
        ));
    }
}

impl PixelStats {
    /// Skips files that can't be decoded; another check reports them.
    pub(super) fn new(files: impl Iterator<Item = Vec<u8>>) -> Self {
        let (mut stats, mut values) = (Self::default(), 0);
        let mut has_more_pages = false;
        let files = files.inspect(|bytes| has_more_pages |= tiff::has_more_pages(bytes));
        let non_plain = files.filter(|bytes| !decode::is_plain(bytes));
        for raster in
            non_plain.filter_map(|bytes| decode::raster(&bytes).ok()?.expand_palette().ok())
        {
            values += raster.values.len();
            stats.add(raster);
            if values > MAX_VALUES {
                break;
            }
        }
        Self {
            has_more_pages,
            ..stats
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
            for value in values.filter(|value| has_data(**value)) {
                let (_, [low, high]) = self.levels.get_or_insert((raster.depth, [*value; 2]));
                (*low, *high) = (low.min(*value), high.max(*value));
                update_extremes(&mut self.extremes, *value);
            }
        }
        if pixels.clone().any(|pixel| raster.opacity(pixel) < 1.0) {
            let white = raster.depth.range()[1] * colours as f64;
            for pixel in pixels {
                let brightness = f64::from(pixel[..colours].iter().sum::<f32>()) / white;
                let opacity = f64::from(raster.opacity(pixel));
                for ([sum, total], weight) in self
                    .brightness_sums
                    .iter_mut()
                    .zip([opacity, 1.0 - opacity])
                {
                    *sum += weight * brightness;
                    *total += weight;
                }
            }
        }
    }

    /// The range of the values without their minimum and maximum, if it is a small part of
    /// `[black, white]`.
    fn without_outliers(&self, [black, white]: [f64; 2]) -> Option<[f32; 2]> {
        let [min, low, _, high, max] = self.extremes[..] else {
            return None;
        };
        let is_small = |span: f64| f64::from(high - low) < MIN_RANGE_FRACTION * span;
        (is_small(white - black) && is_small(f64::from(max - min))).then_some([low, high])
    }

    /// Whether files are neither grey nor RGB.
    pub(super) fn has_extra_bands(&self) -> bool {
        self.bands == 2 || self.bands > 3
    }

    /// The warning for a network that gets only the first bands.
    pub(super) fn unused_bands_warning(&self, used: usize) -> String {
        let (bands, usable) = (self.bands, self.bands.min(MAX_CHANNELS));
        format!(
            "images have {bands} bands, and the network gets only the first {used}: export a network with --channels {usable}, and set data.pixels.bands = {:?}",
            Vec::from_iter(1..=usable)
        )
    }

    /// Describes the depth and range of the files with more than 8 bits, as the start of a message.
    pub(super) fn describe_levels(&self) -> String {
        let (depth, [low, high]) = self.levels.unwrap_or((Depth::Unsigned(8), [0.0, 255.0]));
        let kind = match depth {
            Depth::Unsigned(bits) | Depth::Signed(bits) => format!("{bits}-bit"),
            Depth::Float(_) => "float".to_owned(),
        };
        format!("images have {kind} values from {low} to {high}")
    }

    /// Suggests a value range: a standard one if the values fill enough of it, otherwise round
    /// numbers that enclose them.
    pub(super) fn value_range(&self) -> Option<[f64; 2]> {
        let (depth, range) = self.levels?;
        let [low, high] = range.map(f64::from);
        let common_maxima: &[f64] = match depth {
            Depth::Unsigned(_) | Depth::Signed(_) => &[255.0, 1_023.0, 4_095.0, 16_383.0, 65_535.0],
            Depth::Float(_) => &[1.0, 255.0],
        };
        let fits = |white: &&f64| low >= 0.0 && (**white / 4.0..=**white).contains(&high);
        let span = high - low;
        if let Some(white) = common_maxima
            .iter()
            .find(fits)
            .filter(|_| span > high / 8.0)
        {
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
        // Round by parsing a decimal string, so that 0.3 prints as 0.3.
        let round = |steps: f64| format!("{steps}e{exponent}").parse().ok();
        Some([round(first)?, round(last.max(first + 1.0))?])
    }

    /// A colour that the visible parts stand out against, if anything is transparent.
    pub(super) fn background(&self) -> Option<Colour> {
        let [[sum, visible], [_, hidden]] = self.brightness_sums;
        let level = if sum > MAX_ON_WHITE * visible { 0 } else { 255 };
        (hidden > 0.0).then(|| [level; 3].into())
    }

    /// Whether transparent and opaque pixels are about equally bright.
    fn is_blank_without_alpha(&self) -> bool {
        let [visible, hidden] = self.brightness_sums.map(|[sum, total]| sum / total);
        (visible - hidden).abs() < MIN_CONTRAST
    }
}

/// Maintains a sorted list of the two smallest and two largest distinct values, plus one in
/// between.
fn update_extremes(extremes: &mut Vec<f32>, value: f32) {
    let is_inner = matches!(extremes[..], [_, low, _, high, _] if (low..=high).contains(&value));
    if !is_inner && !extremes.contains(&value) {
        extremes.insert(
            extremes.partition_point(|existing| *existing < value),
            value,
        );
        if extremes.len() > 5 {
            extremes.remove(2);
        }
    }
}
