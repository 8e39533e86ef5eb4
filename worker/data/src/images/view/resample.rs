//! Scales floats with Pillow's filters. fast_image_resize sums floats in an order that depends on
//! the CPU, so its results differ between machines.

use convoy_common::spec::Interpolation;

use super::Part;
use crate::images::raster::Planes;

/// The source pixels that make one pixel of the result.
struct Taps {
    first: usize,
    weights: Vec<f32>,
}

/// A part of each plane at this width and height.
pub(super) fn scaled(
    planes: &Planes,
    part: Part,
    (width, height): (u32, u32),
    interpolation: Interpolation,
) -> Vec<f32> {
    let (across, down) = (planes.size.0 as usize, planes.size.1 as usize);
    let columns = taps([part.left, part.width], across, width, interpolation);
    let rows = taps([part.top, part.height], down, height, interpolation);
    let (mut values, mut line) = (Vec::new(), vec![0.0; across]);
    for plane in planes.values.chunks_exact(across * down) {
        for Taps { first, weights } in &rows {
            line.fill(0.0);
            for (row, weight) in plane[first * across..].chunks_exact(across).zip(weights) {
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

fn taps([start, length]: [f64; 2], side: usize, count: u32, filter: Interpolation) -> Vec<Taps> {
    let step = length / f64::from(count);
    let spread = step.max(1.0);
    let reach = match filter {
        Interpolation::Bilinear => spread,
        Interpolation::Bicubic => 2.0 * spread,
    };
    let taps = |index: u32| {
        let centre = start + (f64::from(index) + 0.5) * step;
        let first = ((centre - reach + 0.5) as usize).min(side - 1);
        let end = ((centre + reach + 0.5) as usize).clamp(first + 1, side);
        let weight = |at: usize| weight((at as f64 + 0.5 - centre).abs() / spread, filter);
        let sum: f64 = (first..end).map(weight).sum();
        let weights = (first..end).map(|at| (weight(at) / sum) as f32).collect();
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
