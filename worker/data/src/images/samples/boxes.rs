//! Boxes, and the rows that a network gets of them.

use convoy_common::task::{BOX_VALUES, MISSING};

use crate::images::view::Placement;

/// A row without a box.
pub(crate) const PADDING: [f32; BOX_VALUES] = [0.0, 0.0, 0.0, 0.0, MISSING, 0.0];
/// Tools round boxes so far beyond their image.
const TOLERANCE_PX: f64 = 1.5;

/// Something in an image.
#[derive(Debug)]
pub(crate) struct Object {
    pub(crate) class: u32,
    /// Left, top, right, bottom.
    pub(crate) edges: [f64; 4],
    pub(crate) unit: Unit,
    /// Many of a class in one box: finding them is neither right nor wrong.
    pub(crate) is_crowd: bool,
}

/// What the edges of a box are measured in.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Unit {
    /// Shares of the image's sides.
    Shares,
    /// Pixels of the image when it was annotated, at this width and height; 0 where the annotation does not say.
    Pixels([f64; 2]),
}

impl Unit {
    /// To pixels of an image with these sides.
    pub(crate) fn scales(self, [width, height]: [f64; 2]) -> Result<[f64; 2], String> {
        match self {
            Self::Shares => Ok([width, height]),
            Self::Pixels([across, down]) if across <= 0.0 || down <= 0.0 => Ok([1.0; 2]),
            // Up to the rounding of both sides.
            Self::Pixels([across, down])
                if (width * down - height * across).abs() <= across + down =>
            {
                Ok([width / across, height / down])
            }
            Self::Pixels([across, down]) => Err(format!(
                "it has {width}x{height} pixels as it is shown, and its boxes are for {across}x{down}: it was cropped or turned, perhaps by its EXIF tag"
            )),
        }
    }
}

impl Object {
    pub(crate) fn row(&self, [left, top, right, bottom]: [f64; 4]) -> [f64; BOX_VALUES] {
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

/// So many values of [`Kind::Boxes`](convoy_common::task::Kind::Boxes). A box that is cropped away leaves its row empty, so that the others keep theirs.
pub(crate) fn values(
    objects: &[Object],
    placement: &Placement,
    count: usize,
) -> Result<Vec<f32>, String> {
    let sides = [placement.source.0, placement.source.1].map(f64::from);
    let row = |object: &Object| {
        let scales = object.unit.scales(sides)?;
        let seen = placement.edges(std::array::from_fn(|edge| {
            object.edges[edge] * scales[edge % 2]
        }));
        Ok(seen.map_or(PADDING, |edges| object.row(edges).map(|value| value as f32)))
    };
    let mut rows = objects
        .iter()
        .map(row)
        .collect::<Result<Vec<_>, String>>()?;
    rows.resize(count / BOX_VALUES, PADDING);
    Ok(rows.into_flattened())
}

/// How many reach beyond an image of this size, and are clipped to it.
pub(crate) fn count_clipped(objects: &[Object], (width, height): (u32, u32)) -> u32 {
    let sides = [width, height].map(f64::from);
    let is_clipped = |object: &&Object| {
        let scales = object.unit.scales(sides).unwrap_or([1.0; 2]);
        (0..4).any(|edge| {
            let inside = -TOLERANCE_PX..=sides[edge % 2] + TOLERANCE_PX;
            !inside.contains(&(object.edges[edge] * scales[edge % 2]))
        })
    };
    objects.iter().filter(is_clipped).count() as u32
}

/// The smallest box around both.
pub(crate) fn around(a: [f64; 4], b: [f64; 4]) -> [f64; 4] {
    [
        a[0].min(b[0]),
        a[1].min(b[1]),
        a[2].max(b[2]),
        a[3].max(b[3]),
    ]
}

pub(crate) fn checked(objects: Vec<Object>) -> Result<Vec<Object>, String> {
    for (number, Object { edges, .. }) in (1..).zip(&objects) {
        if !edges.iter().all(|edge| edge.is_finite()) || edges[2] < edges[0] || edges[3] < edges[1]
        {
            return Err(format!(
                "box {number} ends before it begins: left, top, right and bottom are {edges:?}"
            ));
        }
    }
    let is_share = |object: &Object| {
        matches!(object.unit, Unit::Pixels(_))
            && object.edges.iter().all(|edge| *edge < 2.0)
            && object.edges[2].fract() > 0.0
    };
    if !objects.is_empty() && objects.iter().all(is_share) {
        return Err("its boxes lie within the first pixels: give them in pixels, not as shares of the image, or for a table set data.labels.normalized_boxes = true".to_owned());
    }
    Ok(objects)
}
