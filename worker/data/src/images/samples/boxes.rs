//! Bounding boxes: validation, scaling, and conversion to the fixed-size rows that a network
//! receives.

use convoy_common::task::{BOX_VALUES, MISSING};

use crate::images::view::Placement;

/// The row that fills a box target's unused entries.
pub(crate) const PADDING: [f32; BOX_VALUES] = [0.0, 0.0, 0.0, 0.0, MISSING, 0.0];
/// Rounding by labelling tools can put a box this far outside its image.
const TOLERANCE_PX: f64 = 1.5;

#[derive(Debug)]
pub struct BoundingBox {
    pub(crate) class: u32,
    /// Left, top, right, bottom.
    pub edges: [f64; 4],
    pub unit: CoordinateUnit,
    /// The box covers many objects of its class. Detections there count as neither right nor wrong.
    pub(crate) is_crowd: bool,
}

#[derive(Clone, Copy, Debug)]
pub enum CoordinateUnit {
    /// Fractions of the image's width and height.
    Normalized,
    /// Pixels, with the image's width and height at annotation time (0 if unknown).
    Pixels([f64; 2]),
}

impl CoordinateUnit {
    /// The x and y factors that convert coordinates to pixels in an image of this size.
    pub fn scales(self, [width, height]: [f64; 2]) -> Result<[f64; 2], String> {
        match self {
            Self::Normalized => Ok([width, height]),
            Self::Pixels([annotated_width, annotated_height])
                if annotated_width <= 0.0 || annotated_height <= 0.0 =>
            {
                Ok([1.0; 2])
            }
            // The aspect ratios match, allowing for rounding of both sides.
            Self::Pixels([annotated_width, annotated_height])
                if (width * annotated_height - height * annotated_width).abs()
                    <= annotated_width + annotated_height =>
            {
                Ok([width / annotated_width, height / annotated_height])
            }
            Self::Pixels([annotated_width, annotated_height]) => Err(format!(
                "the image is {width}x{height} pixels, but its boxes were annotated at \
                 {annotated_width}x{annotated_height}; the image was cropped or rotated, perhaps \
                 by its EXIF orientation tag"
            )),
        }
    }
}

impl BoundingBox {
    /// The row of a box target, with the given edges in place of the box's own.
    pub(crate) fn to_row(&self, [left, top, right, bottom]: [f64; 4]) -> [f64; BOX_VALUES] {
        [
            left,
            top,
            right,
            bottom,
            self.class.into(),
            self.is_crowd.into(),
        ]
    }
}

/// Builds a [`Kind::Boxes`](convoy_common::task::Kind::Boxes) target of `count` values. A box that
/// is cropped away becomes padding, so that the other boxes keep their rows.
pub(in crate::images) fn target_values(
    objects: &[BoundingBox],
    placement: &Placement,
    count: usize,
) -> Result<Vec<f32>, String> {
    let sides = [placement.source.0, placement.source.1].map(f64::from);
    let to_row = |bounding_box: &BoundingBox| {
        let scales = bounding_box.unit.scales(sides)?;
        // Even edges are x coordinates, and odd ones y.
        let visible_edges = placement.transform_box(std::array::from_fn(|edge| {
            bounding_box.edges[edge] * scales[edge % 2]
        }));
        Ok(visible_edges.map_or(PADDING, |edges| {
            bounding_box.to_row(edges).map(|value| value as f32)
        }))
    };
    let mut rows = objects
        .iter()
        .map(to_row)
        .collect::<Result<Vec<_>, String>>()?;
    rows.resize(count / BOX_VALUES, PADDING);
    Ok(rows.into_flattened())
}

/// Counts the boxes that extend beyond an image of this size and get clipped.
pub(crate) fn count_clipped(objects: &[BoundingBox], (width, height): (u32, u32)) -> u32 {
    let sides = [width, height].map(f64::from);
    let is_clipped = |bounding_box: &&BoundingBox| {
        let scales = bounding_box.unit.scales(sides).unwrap_or([1.0; 2]);
        (0..4).any(|edge| {
            let inside = -TOLERANCE_PX..=sides[edge % 2] + TOLERANCE_PX;
            !inside.contains(&(bounding_box.edges[edge] * scales[edge % 2]))
        })
    };
    objects.iter().filter(is_clipped).count() as u32
}

/// The smallest box that contains `a` and `b`.
pub(crate) fn enclosing_box(a: [f64; 4], b: [f64; 4]) -> [f64; 4] {
    [
        a[0].min(b[0]),
        a[1].min(b[1]),
        a[2].max(b[2]),
        a[3].max(b[3]),
    ]
}

/// Rejects inverted or non-finite boxes, and pixel coordinates that look like fractions of the
/// image size.
pub(crate) fn validate(objects: Vec<BoundingBox>) -> Result<Vec<BoundingBox>, String> {
    for (number, BoundingBox { edges, .. }) in (1..).zip(&objects) {
        if !edges.iter().all(|edge| edge.is_finite()) || edges[2] < edges[0] || edges[3] < edges[1]
        {
            return Err(format!(
                "box {number} has a negative or non-finite size: left, top, right and bottom are {edges:?}"
            ));
        }
    }
    let seems_normalized = |bounding_box: &BoundingBox| {
        matches!(bounding_box.unit, CoordinateUnit::Pixels(_))
            && bounding_box.edges.iter().all(|edge| *edge < 2.0)
            && bounding_box.edges[2].fract() > 0.0
    };
    if !objects.is_empty() && objects.iter().all(seems_normalized) {
        return Err(
            "the box coordinates look normalised, as all are below 2; give them in pixels, not \
             as fractions of the image size. For a table, you can instead set \
             data.labels.normalized_boxes = true"
                .to_owned(),
        );
    }
    Ok(objects)
}
