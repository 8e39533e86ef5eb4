//! Masks that are written as polygons or run lengths, and drawn when their sample is read.
//!
//! A pixel belongs to a polygon if its centre does.

use std::ops::Range;

use convoy_common::task::{FieldKind, MISSING};

use super::boxes::{Unit, around};

/// Of what run lengths count through; each of its rows or columns may be a piece.
const MAX_SIDE_PX: u32 = 65_535;
/// Of one polygon; each row of the mask looks at all of them.
const MAX_POINTS: usize = 1 << 16;
/// That stand for an ellipse.
const ELLIPSE_POINTS: u32 = 64;

#[derive(Debug)]
pub(crate) struct Regions {
    pub(crate) unit: Unit,
    pub(crate) regions: Vec<Region>,
}

#[derive(Debug)]
pub(crate) struct Region {
    /// Without one, its pixels are ignored unless another region covers them.
    pub(crate) class: Option<u32>,
    pub(crate) shapes: Box<[Shape]>,
    pub(crate) is_crowd: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Shape {
    Polygon(Box<[[f32; 2]]>),
    Runs(Box<Runs>),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Runs {
    /// First pixel, from 0, and length.
    pub(crate) runs: Vec<[u32; 2]>,
    /// Left, top, width and height of what they count through; by default the image.
    pub(crate) window: Option<[u32; 4]>,
    pub(crate) is_by_rows: bool,
}

impl Runs {
    /// From lengths that take turns, beginning with pixels outside.
    pub(crate) fn alternating(
        lengths: impl IntoIterator<Item = u32>,
        window: [u32; 4],
        is_by_rows: bool,
    ) -> Result<Shape, String> {
        let [.., width, height] = window;
        let (pixels, mut start) = (u64::from(width) * u64::from(height), 0_u64);
        if width.max(height) > MAX_SIDE_PX {
            return Err(format!(
                "it is for {width}x{height} pixels, and a side has at most {MAX_SIDE_PX}"
            ));
        }
        let mut runs = Vec::new();
        for (length, is_inside) in lengths.into_iter().zip([false, true].into_iter().cycle()) {
            if start + u64::from(length) > pixels {
                return Err(format!("its run lengths go beyond {width}x{height} pixels"));
            }
            runs.extend((is_inside && length > 0).then_some([start as u32, length]));
            start += u64::from(length);
        }
        Ok(Shape::Runs(Box::new(Self {
            runs,
            window: Some(window),
            is_by_rows,
        })))
    }

    /// Visits left, top, right and bottom of each piece of a row or column.
    fn each_piece(&self, window: [u32; 4], visit: &mut dyn FnMut([u64; 4])) {
        let [left, top, width, height] = window.map(u64::from);
        let side = if self.is_by_rows { width } else { height };
        for [start, length] in self.runs.iter().map(|run| run.map(u64::from)) {
            let (mut at, end) = (start, (start + length).min(width * height));
            while at < end {
                let (line, from) = (at / side, at % side);
                let to = side.min(from + end - at);
                visit(match self.is_by_rows {
                    true => [left + from, top + line, left + to, top + line + 1],
                    false => [left + line, top + from, left + line + 1, top + to],
                });
                at += to - from;
            }
        }
    }
}

impl Shape {
    pub(crate) fn polygon(points: Vec<[f32; 2]>) -> Result<Self, String> {
        if points.len() > MAX_POINTS {
            let points = points.len();
            return Err(format!(
                "a polygon has {points} points, of at most {MAX_POINTS}"
            ));
        }
        match points.as_flattened().iter().all(|value| value.is_finite()) {
            true => Ok(Self::Polygon(points.into())),
            false => Err("a point of a polygon is not finite".to_owned()),
        }
    }

    /// From x and y in turns.
    pub(crate) fn flat_polygon(values: &[f32]) -> Result<Self, String> {
        match values.as_chunks() {
            (points, []) => Self::polygon(points.to_vec()),
            _ => Err(format!(
                "a polygon has {} numbers: one lacks its pair",
                values.len()
            )),
        }
    }

    pub(crate) fn rectangle(edges: [f64; 4]) -> Self {
        let [left, top, right, bottom] = edges.map(|edge| edge as f32);
        Self::Polygon([[left, top], [right, top], [right, bottom], [left, bottom]].into())
    }

    pub(crate) fn ellipse([x, y]: [f64; 2], [across, down]: [f64; 2]) -> Self {
        let point = |index| {
            let angle = std::f64::consts::TAU * f64::from(index) / f64::from(ELLIPSE_POINTS);
            [x + across * libm::cos(angle), y + down * libm::sin(angle)].map(|value| value as f32)
        };
        Self::Polygon((0..ELLIPSE_POINTS).map(point).collect())
    }

    /// Rotates a polygon clockwise around a point.
    pub(crate) fn rotated(mut self, degrees: f64, [x, y]: [f64; 2]) -> Self {
        if let Self::Polygon(points) = &mut self {
            let (sin, cos) = libm::sincos(degrees.to_radians());
            for point in points {
                let (dx, dy) = (f64::from(point[0]) - x, f64::from(point[1]) - y);
                *point = [x + dx * cos - dy * sin, y + dx * sin + dy * cos].map(|one| one as f32);
            }
        }
        self
    }

    /// Left, top, right and bottom; none if it is empty, or counts through an unknown size.
    pub(crate) fn bounds(&self) -> Option<[f64; 4]> {
        match self {
            Self::Polygon(points) => {
                let edges = points.iter().map(|[x, y]| [*x, *y, *x, *y].map(f64::from));
                edges.reduce(around)
            }
            Self::Runs(runs) => {
                let mut bounds = None;
                runs.each_piece(runs.window?, &mut |piece| {
                    let piece = piece.map(|edge| edge as f64);
                    bounds = Some(around(bounds.unwrap_or(piece), piece));
                });
                bounds
            }
        }
    }
}

struct Canvas {
    values: Vec<f32>,
    width: usize,
    height: usize,
    /// From the unit of the annotation to pixels.
    scales: [f64; 2],
}

impl Canvas {
    fn fill(&mut self, row: usize, columns: Range<usize>, value: f32) {
        let end = columns.end.min(self.width);
        if row < self.height && columns.start < end {
            self.values[row * self.width..][columns.start..end].fill(value);
        }
    }

    fn polygon(&mut self, points: &[[f32; 2]], value: f32) {
        let scales = self.scales;
        let scaled = |[x, y]: &[f32; 2]| [f64::from(*x) * scales[0], f64::from(*y) * scales[1]];
        let points: Vec<[f64; 2]> = points.iter().map(scaled).collect();
        // The first pixel whose centre is not before this coordinate.
        let pixel = |at: f64| (at - 0.5).ceil() as usize;
        let rows = points.iter().map(|point| pixel(point[1]));
        let (top, bottom) = (rows.clone().min().unwrap_or(0), rows.max().unwrap_or(0));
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

    fn runs(&mut self, runs: &Runs, value: f32) -> Result<(), String> {
        let (width, height) = (self.width as u32, self.height as u32);
        let is_beyond = |[start, length]: &[u32; 2]| {
            u64::from(*start) + u64::from(*length) > self.values.len() as u64
        };
        if runs.window.is_none() && runs.runs.iter().any(is_beyond) {
            return Err(format!(
                "its run lengths go beyond its {width}x{height} pixels"
            ));
        }
        let window = runs.window.unwrap_or([0, 0, width, height]);
        runs.each_piece(window, &mut |piece| {
            let scaled =
                |edge: usize| (piece[edge] as f64 * self.scales[edge % 2]).round() as usize;
            let [left, top, right, bottom] = [0, 1, 2, 3].map(scaled);
            (top..bottom.min(self.height)).for_each(|row| self.fill(row, left..right, value));
        });
        Ok(())
    }
}

impl Regions {
    /// The class or instance of each pixel of an image of this size; 0 is the background.
    pub(crate) fn draw(
        &self,
        (width, height): (u32, u32),
        kind: &FieldKind,
    ) -> Result<Vec<f32>, String> {
        let scales = self.unit.scales([width, height].map(f64::from))?;
        let (width, height) = (width as usize, height as usize);
        let mut canvas = Canvas {
            values: vec![0.0; width * height],
            width,
            height,
            scales,
        };
        let are_instances = matches!(kind, FieldKind::Instances { .. });
        let is_ignored =
            |region: &&Region| region.class.is_none() || (are_instances && region.is_crowd);
        let ignored = self.regions.iter().filter(is_ignored);
        let others = (1_u32..).zip(self.regions.iter().filter(|region| !is_ignored(region)));
        let others = others.map(|(number, region)| {
            let class = region.class.filter(|_| !are_instances);
            (region, class.unwrap_or(number) as f32)
        });
        for (region, value) in ignored.map(|region| (region, MISSING)).chain(others) {
            for shape in &region.shapes {
                match shape {
                    Shape::Polygon(points) => canvas.polygon(points, value),
                    Shape::Runs(runs) => canvas.runs(runs, value)?,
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
