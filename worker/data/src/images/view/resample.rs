//! Resizes float images with Pillow's filters. fast_image_resize is not used here because its
//! summation order depends on the CPU, so results would differ between machines.

use convoy_common::spec::Interpolation;

use super::CropRect;
use crate::images::raster::Planes;

/// The source pixels that contribute to one output pixel, along one axis.
struct Taps {
    first: usize,
    weights: Vec<f32>,
}

/// Scales `crop` of each plane to the given width and height.
pub(super) fn crop_and_resize(
    planes: &Planes,
    crop: CropRect,
    (width, height): (u32, u32),
    interpolation: Interpolation,
) -> Vec<f32> {
    let (src_width, src_height) = (planes.size.0 as usize, planes.size.1 as usize);
    let columns = taps([crop.left, crop.width], src_width, width, interpolation);
    let rows = taps([crop.top, crop.height], src_height, height, interpolation);
    let (mut values, mut line) = (Vec::new(), vec![0.0; src_width]);
    for plane in planes.values.chunks_exact(src_width * src_height) {
        // For each output row, first blend the source rows into `line`, then blend along `line`.
        for Taps { first, weights } in &rows {
            line.fill(0.0);
            for (row, weight) in plane[first * src_width..]
                .chunks_exact(src_width)
                .zip(weights)
            {
                for (sum, value) in line.iter_mut().zip(row) {
                    *sum += weight * value;
                }
            }
            values.extend(columns.iter().map(|Taps { first, weights }| {
                let products = line[*first..].iter().zip(weights);
                products.map(|(value, weight)| value * weight).sum::<f32>()
            }));
        }
    }
    values
}

/// Computes the taps for `count` output pixels that cover `length` source pixels from `start`, on
/// an axis of `side` pixels.
fn taps([start, length]: [f64; 2], side: usize, count: u32, filter: Interpolation) -> Vec<Taps> {
    let step = length / f64::from(count);
    // When shrinking, the filter is widened, so that every source pixel contributes.
    let filter_scale = step.max(1.0);
    let radius = match filter {
        Interpolation::Bilinear => filter_scale,
        Interpolation::Bicubic => 2.0 * filter_scale,
    };
    let taps = |index: u32| {
        let centre = start + (f64::from(index) + 0.5) * step;
        let first = ((centre - radius + 0.5) as usize).min(side - 1);
        let end = ((centre + radius + 0.5) as usize).clamp(first + 1, side);
        let weight = |x: usize| weight((x as f64 + 0.5 - centre).abs() / filter_scale, filter);
        let sum: f64 = (first..end).map(weight).sum();
        let weights = (first..end).map(|x| (weight(x) / sum) as f32).collect();
        Taps { first, weights }
    };
    (0..count).map(taps).collect()
}

fn weight(distance: f64, filter: Interpolation) -> f64 {
    match filter {
        Interpolation::Bilinear => (1.0 - distance).max(0.0),
        // Catmull-Rom.
        Interpolation::Bicubic if distance < 1.0 => {
            (1.5 * distance - 2.5) * distance * distance + 1.0
        }
        Interpolation::Bicubic if distance < 2.0 => {
            ((2.5 - 0.5 * distance) * distance - 4.0) * distance + 2.0
        }
        Interpolation::Bicubic => 0.0,
    }
}
