//! Computes statistics of the pixels in image files, for CLI commands that check a dataset. This
//! code is here and not in the CLI's crates, because those are compiled with less optimisation.

use std::collections::HashMap;

use super::raster::{Alpha, Depth, Raster, has_data};
use super::{decode, tiff};

/// This many colours cover nearly all pixels of a mask, even one saved as JPEG.
const MASK_COLOURS: usize = 24;

/// Stop decoding files after this many pixel values.
const MAX_VALUES: usize = 1 << 26;
/// If a larger share of pixels is semi-transparent, the alpha band is treated as data: GDAL marks
/// the fourth band of any 8-bit file as alpha.
const MAX_TRANSLUCENT: f64 = 0.9;

#[derive(Default)]
pub struct PixelStats {
    /// The largest number of bands in any file, excluding alpha.
    pub bands: usize,
    /// Like `bands`, including alpha.
    pub all_bands: usize,
    /// Bit depth and `[min, max]` value of the files with more than 8 bits.
    pub levels: Option<(Depth, [f32; 2])>,
    /// The extreme values of those files; see [`update_extremes`].
    pub extremes: Vec<f32>,
    /// Whether any file is a TIFF with more than one page.
    pub has_more_pages: bool,
    /// For files with transparency: `[weighted brightness sum, weight sum]` of the opaque parts,
    /// then of the transparent parts.
    pub brightness_sums: [[f64; 2]; 2],
}

/// Whether 8-bit RGB can represent the file without loss.
pub fn fits_jpeg(bytes: &[u8]) -> bool {
    let fits = |raster: Raster| {
        let mut pixels = raster.values.chunks_exact(raster.bands);
        raster.depth.bits() <= 8
            && [1, 3].contains(&raster.colour_bands())
            && pixels.all(|pixel| raster.opacity(pixel) == 1.0)
    };
    decode::is_plain(bytes) || decode::raster(bytes).is_ok_and(fits)
}

impl PixelStats {
    /// Measures the given file contents. Skips files that can't be decoded, since another check
    /// reports them.
    pub fn new(files: impl Iterator<Item = Vec<u8>>) -> Self {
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
        // Drop an inner value, keeping the two at each end.
        if extremes.len() > 5 {
            extremes.remove(2);
        }
    }
}

/// Whether the file is an image that could be a mask: a few colours cover 90% of up to 10,000
/// evenly spaced pixels.
pub fn has_few_colours(bytes: &[u8]) -> bool {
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
