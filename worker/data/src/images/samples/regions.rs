//! Masks stored as polygons or run lengths. They are rasterised when their sample is read.
//!
//! A pixel belongs to a polygon if the pixel's centre is inside it.

use std::ops::Range;

use convoy_common::task::{FieldKind, MISSING};

use super::boxes::{CoordinateUnit, enclosing_box};

/// Limits the window of a run-length mask, since each of its rows or columns can add a span.
const MAX_SIDE_PX: u32 = 65_535;
/// Limits one polygon, since all its points are visited for every mask row.
const MAX_POINTS: usize = 1 << 16;
/// Vertices of the polygon that approximates an ellipse.
const ELLIPSE_POINTS: u32 = 64;

#[derive(Debug)]
pub struct Regions {
    pub(crate) unit: CoordinateUnit,
    pub(crate) regions: Vec<Region>,
}

#[derive(Debug)]
pub(crate) struct Region {
    /// If `None`, the region's pixels are ignored unless another region covers them.
    pub(crate) class: Option<u32>,
    pub(crate) shapes: Box<[Shape]>,
    pub(crate) is_crowd: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Shape {
    Polygon(Box<[[f32; 2]]>),
    Runs(Box<Runs>),
}

#[derive(Clone, Debug, PartialEq)]
pub struct Runs {
    /// The 0-based start and the length of each run.
    pub(crate) runs: Vec<[u32; 2]>,
    /// Left, top, width and height of the area that the runs index. Defaults to the whole image.
    pub(crate) window: Option<[u32; 4]>,
    pub(crate) is_row_major: bool,
}

impl Runs {
    /// Builds a shape from alternating background and foreground lengths, starting with background.
    pub(crate) fn from_alternating(
        lengths: impl IntoIterator<Item = u32>,
        window: [u32; 4],
        is_row_major: bool,
    ) -> Result<Shape, String> {
        let [.., width, height] = window;
        let (pixels, mut start) = (u64::from(width) * u64::from(height), 0_u64);
        if width.max(height) > MAX_SIDE_PX {
            return Err(format!(
                "an RLE mask must be at most {MAX_SIDE_PX} pixels per side (got {width}x{height})"
            ));
        }
        let mut runs = Vec::new();
        for (length, is_inside) in lengths.into_iter().zip([false, true].into_iter().cycle()) {
            if start + u64::from(length) > pixels {
                return Err(format!(
                    "the run lengths exceed the mask size of {width}x{height} pixels"
                ));
            }
            runs.extend((is_inside && length > 0).then_some([start as u32, length]));
            start += u64::from(length);
        }
        Ok(Shape::Runs(Box::new(Self {
            runs,
            window: Some(window),
            is_row_major,
        })))
    }

    /// Splits the runs into spans within one row or column, and visits each as left, top, right,
    /// bottom.
    fn for_each_span(&self, window: [u32; 4], visit: &mut dyn FnMut([u64; 4])) {
        let [left, top, width, height] = window.map(u64::from);
        // A *line* is a row or a column, depending on the order of the runs. `side` is its length.
        let side = if self.is_row_major { width } else { height };
        for [start, length] in self.runs.iter().map(|run| run.map(u64::from)) {
            let (mut position, end) = (start, (start + length).min(width * height));
            while position < end {
                let (line, from) = (position / side, position % side);
                let to = side.min(from + end - position);
                visit(match self.is_row_major {
                    true => [left + from, top + line, left + to, top + line + 1],
                    false => [left + line, top + from, left + line + 1, top + to],
                });
                position += to - from;
            }
        }
    }
}

impl Shape {
    pub(crate) fn polygon(points: Vec<[f32; 2]>) -> Result<Self, String> {
        if points.len() > MAX_POINTS {
            let points = points.len();
            return Err(format!(
                "a polygon has {points} points, more than the limit of {MAX_POINTS}"
            ));
        }
        match points.as_flattened().iter().all(|value| value.is_finite()) {
            true => Ok(Self::Polygon(points.into())),
            false => Err("a polygon has a NaN or infinite coordinate".to_owned()),
        }
    }

    /// Builds a polygon from interleaved x and y coordinates.
    pub(crate) fn flat_polygon(values: &[f32]) -> Result<Self, String> {
        match values.as_chunks() {
            (points, []) => Self::polygon(points.to_vec()),
            _ => Err(format!(
                "a polygon has {} numbers, but needs an even count (x, y pairs)",
                values.len()
            )),
        }
    }

    pub(crate) fn rectangle(edges: [f64; 4]) -> Self {
        let [left, top, right, bottom] = edges.map(|edge| edge as f32);
        Self::Polygon([[left, top], [right, top], [right, bottom], [left, bottom]].into())
    }

    pub(crate) fn ellipse([x, y]: [f64; 2], [radius_x, radius_y]: [f64; 2]) -> Self {
        let point = |index| {
            let angle = std::f64::consts::TAU * f64::from(index) / f64::from(ELLIPSE_POINTS);
            [
                x + radius_x * libm::cos(angle),
                y + radius_y * libm::sin(angle),
            ]
            .map(|value| value as f32)
        };
        Self::Polygon((0..ELLIPSE_POINTS).map(point).collect())
    }

    /// Rotates a polygon clockwise around a point.
    pub(crate) fn rotated(mut self, degrees: f64, [x, y]: [f64; 2]) -> Self {
        if let Self::Polygon(points) = &mut self {
            let (sin, cos) = libm::sincos(degrees.to_radians());
            for point in points {
                let (dx, dy) = (f64::from(point[0]) - x, f64::from(point[1]) - y);
                *point =
                    [x + dx * cos - dy * sin, y + dx * sin + dy * cos].map(|value| value as f32);
            }
        }
        self
    }

    /// Left, top, right and bottom. Returns `None` for an empty shape, or for runs without a
    /// window.
    pub(crate) fn bounds(&self) -> Option<[f64; 4]> {
        match self {
            Self::Polygon(points) => {
                let edges = points.iter().map(|[x, y]| [*x, *y, *x, *y].map(f64::from));
                edges.reduce(enclosing_box)
            }
            Self::Runs(runs) => {
                let mut bounds = None;
                runs.for_each_span(runs.window?, &mut |span| {
                    let span = span.map(|edge| edge as f64);
                    bounds = Some(enclosing_box(bounds.unwrap_or(span), span));
                });
                bounds
            }
        }
    }
}

/// The mask that is being drawn, with one value per pixel in row-major order.
struct Canvas {
    values: Vec<f32>,
    width: usize,
    height: usize,
    /// The x and y factors from annotation coordinates to pixels.
    scales: [f64; 2],
}

impl Canvas {
    fn fill(&mut self, row: usize, columns: Range<usize>, value: f32) {
        let end = columns.end.min(self.width);
        if row < self.height && columns.start < end {
            self.values[row * self.width..][columns.start..end].fill(value);
        }
    }

    fn fill_polygon(&mut self, points: &[[f32; 2]], value: f32) {
        let scales = self.scales;
        let scaled = |[x, y]: &[f32; 2]| [f64::from(*x) * scales[0], f64::from(*y) * scales[1]];
        let points: Vec<[f64; 2]> = points.iter().map(scaled).collect();
        // The first pixel whose centre is not before this coordinate.
        let pixel = |position: f64| (position - 0.5).ceil() as usize;
        let rows = points.iter().map(|point| pixel(point[1]));
        let (top, bottom) = (rows.clone().min().unwrap_or(0), rows.max().unwrap_or(0));
        // Scanline fill: in each row, fill between pairs of the points where the outline crosses
        // it.
        let mut crossings = Vec::new();
        for row in top..bottom.min(self.height) {
            let y = row as f64 + 0.5;
            let sides = points.iter().zip(points.iter().cycle().skip(1));
            let crossing = sides.filter(|(from, to)| (from[1] <= y) != (to[1] <= y));
            crossings.clear();
            crossings.extend(
                crossing.map(|([x0, y0], [x1, y1])| pixel(x0 + (y - y0) * (x1 - x0) / (y1 - y0))),
            );
            crossings.sort_unstable();
            for [start, end] in crossings.as_chunks().0 {
                self.fill(row, *start..*end, value);
            }
        }
    }

    fn fill_runs(&mut self, runs: &Runs, value: f32) -> Result<(), String> {
        let (width, height) = (self.width as u32, self.height as u32);
        let is_out_of_bounds = |[start, length]: &[u32; 2]| {
            u64::from(*start) + u64::from(*length) > self.values.len() as u64
        };
        if runs.window.is_none() && runs.runs.iter().any(is_out_of_bounds) {
            return Err(format!(
                "the mask's run lengths exceed the image size of {width}x{height} pixels"
            ));
        }
        let window = runs.window.unwrap_or([0, 0, width, height]);
        runs.for_each_span(window, &mut |span| {
            let scaled = |edge: usize| (span[edge] as f64 * self.scales[edge % 2]).round() as usize;
            let [left, top, right, bottom] = [0, 1, 2, 3].map(scaled);
            (top..bottom.min(self.height)).for_each(|row| self.fill(row, left..right, value));
        });
        Ok(())
    }
}

impl Regions {
    /// Rasterises the regions to a class or instance number per pixel; 0 is the background.
    pub fn draw(&self, (width, height): (u32, u32), kind: &FieldKind) -> Result<Vec<f32>, String> {
        let scales = self.unit.scales([width, height].map(f64::from))?;
        let (width, height) = (width as usize, height as usize);
        let mut canvas = Canvas {
            values: vec![0.0; width * height],
            width,
            height,
            scales,
        };
        let are_instances = matches!(kind, FieldKind::Instances { .. });
        // Draw ignored regions first, so that labelled ones cover them. A crowd is not a single
        // instance, so instance masks ignore it.
        let is_ignored =
            |region: &&Region| region.class.is_none() || (are_instances && region.is_crowd);
        let ignored = self.regions.iter().filter(is_ignored);
        let labelled = (1_u32..).zip(self.regions.iter().filter(|region| !is_ignored(region)));
        // Each region is drawn with its class or, in an instance mask, its number from 1.
        let labelled = labelled.map(|(number, region)| {
            let class = region.class.filter(|_| !are_instances);
            (region, class.unwrap_or(number) as f32)
        });
        for (region, value) in ignored.map(|region| (region, MISSING)).chain(labelled) {
            for shape in &region.shapes {
                match shape {
                    Shape::Polygon(points) => canvas.fill_polygon(points, value),
                    Shape::Runs(runs) => canvas.fill_runs(runs, value)?,
                }
            }
        }
        Ok(canvas.values)
    }

    pub(crate) fn hash(&self, hasher: &mut blake3::Hasher) {
        let mut bytes = Vec::new();
        let mut add = |number: u32| bytes.extend(number.to_le_bytes());
        add(self.regions.len() as u32);
        for region in &self.regions {
            add(region.class.unwrap_or(u32::MAX));
            for shape in &region.shapes {
                match shape {
                    Shape::Polygon(points) => {
                        let values = points.as_flattened().iter();
                        values.map(|value| value.to_bits()).for_each(&mut add);
                    }
                    Shape::Runs(runs) => runs.runs.iter().flatten().copied().for_each(&mut add),
                }
            }
        }
        hasher.update(&bytes);
    }
}
