//! One image's annotation, independent of the labelling tool's format, and its conversion to
//! targets.

use std::path::Path;

use convoy_common::task::FieldKind;

use super::boxes::{self, BoundingBox, CoordinateUnit};
use super::cells::Cell;
use super::regions::{Region, Regions, Shape};
use crate::files::Audit;

#[derive(Debug)]
pub struct Annotation {
    pub(crate) unit: CoordinateUnit,
    /// In a mask, later objects are drawn over earlier ones.
    pub(crate) objects: Vec<AnnotatedObject>,
    /// Labels of the whole image.
    pub(crate) tags: Vec<u32>,
}

#[derive(Debug)]
pub(crate) struct AnnotatedObject {
    pub(crate) label: u32,
    /// Left, top, right, bottom. If `None`, the bounds of `shapes` are used.
    pub(crate) edges: Option<[f64; 4]>,
    pub(crate) shapes: Vec<Shape>,
    pub(crate) is_crowd: bool,
}

impl AnnotatedObject {
    pub(crate) fn from_box(label: u32, edges: [f64; 4]) -> Self {
        Self {
            label,
            edges: Some(edges),
            shapes: Vec::new(),
            is_crowd: false,
        }
    }

    pub(crate) fn from_shape(label: u32, shape: Shape) -> Self {
        Self {
            label,
            edges: None,
            shapes: vec![shape],
            is_crowd: false,
        }
    }

    fn bounds(&self) -> Option<[f64; 4]> {
        let shapes = || self.shapes.iter().filter_map(Shape::bounds);
        self.edges.or_else(|| shapes().reduce(boxes::enclosing_box))
    }
}

impl Annotation {
    pub(crate) fn new(unit: CoordinateUnit, objects: Vec<AnnotatedObject>) -> Self {
        Self {
            unit,
            objects,
            tags: Vec::new(),
        }
    }

    /// Converts to a target of this `kind`. `image` is only used in notes for the user.
    pub fn to_cell(&self, audit: &Audit, kind: &FieldKind, image: &Path) -> Result<Cell, String> {
        Ok(match kind {
            FieldKind::View => Cell::Missing,
            FieldKind::Class => match self.tags[..] {
                [] => Cell::Missing,
                [label] => Cell::Class(label),
                [..] => {
                    return Err(format!(
                        "the image has {} classes, but the model expects one; for multi-label \
                         data, use a model whose target has the kind \"classes\"",
                        self.tags.len()
                    ));
                }
            },
            FieldKind::Classes => {
                let objects = self.objects.iter().map(|object| &object.label);
                let labels = self.tags.iter().chain(objects);
                Cell::Classes(labels.map(|label| (*label, 1.0)).collect())
            }
            FieldKind::Boxes { .. } => Cell::Boxes(boxes::validate(self.boxes(audit, image))?),
            FieldKind::Mask { .. } | FieldKind::Instances { .. } => {
                Cell::Regions(self.regions(audit, image).into())
            }
            FieldKind::Text { .. } | FieldKind::Numbers { .. } | FieldKind::Image => {
                let reason = "annotation files provide only classes, boxes and masks; list the samples in a table with a column for this field";
                return Err(reason.to_owned());
            }
        })
    }

    fn boxes(&self, audit: &Audit, image: &Path) -> Vec<BoundingBox> {
        let bounding_box = |annotated: &AnnotatedObject| {
            let edges = annotated.bounds();
            if edges.is_none() {
                audit.count("object", "skipped (no bounding box)", || example(image));
            }
            Some(BoundingBox {
                class: annotated.label,
                edges: edges?,
                unit: self.unit,
                is_crowd: annotated.is_crowd,
            })
        };
        self.objects.iter().filter_map(bounding_box).collect()
    }

    /// Converts the objects to mask regions. An object that has a box but no outline becomes a
    /// region without a class, so that its pixels are ignored.
    fn regions(&self, audit: &Audit, image: &Path) -> Regions {
        let region =
            |object: &AnnotatedObject| match object.edges.filter(|_| object.shapes.is_empty()) {
                Some(edges) => {
                    let reason =
                        "with a box but no segmentation (the pixels in the box are ignored)";
                    audit.count("object", reason, || example(image));
                    Region {
                        class: None,
                        shapes: [Shape::rectangle(edges)].into(),
                        is_crowd: false,
                    }
                }
                None => Region {
                    class: Some(object.label),
                    shapes: object.shapes.as_slice().into(),
                    is_crowd: object.is_crowd,
                },
            };
        Regions {
            unit: self.unit,
            regions: self.objects.iter().map(region).collect(),
        }
    }
}

fn example(image: &Path) -> String {
    format!("in {image:?}")
}
