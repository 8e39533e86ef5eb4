//! What a labelling tool says of one image, and the targets that follow from it.

use std::path::Path;

use convoy_common::task::FieldKind;

use super::boxes::{self, Object, Unit};
use super::cells::Cell;
use super::regions::{Region, Regions, Shape};
use crate::files::audit;

#[derive(Debug)]
pub(crate) struct Annotation {
    pub(crate) unit: Unit,
    /// Later ones cover earlier ones in a mask.
    pub(crate) objects: Vec<Annotated>,
    /// Labels of the whole image.
    pub(crate) tags: Vec<u32>,
}

#[derive(Debug)]
pub(crate) struct Annotated {
    pub(crate) label: u32,
    /// Left, top, right, bottom; without them, those of its shapes.
    pub(crate) edges: Option<[f64; 4]>,
    pub(crate) shapes: Vec<Shape>,
    pub(crate) is_crowd: bool,
}

impl Annotated {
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
        self.edges.or_else(|| shapes().reduce(boxes::around))
    }
}

impl Annotation {
    pub(crate) fn new(unit: Unit, objects: Vec<Annotated>) -> Self {
        Self {
            unit,
            objects,
            tags: Vec::new(),
        }
    }

    /// `image` is named in notes.
    pub(crate) fn cell(&self, kind: &FieldKind, image: &Path) -> Result<Cell, String> {
        Ok(match kind {
            FieldKind::View => Cell::Missing,
            FieldKind::Class => match self.tags[..] {
                [] => Cell::Missing,
                [label] => Cell::Class(label),
                [..] => {
                    return Err(format!(
                        "it has {} classes; for several, use a network with a target of the kind \"classes\"",
                        self.tags.len()
                    ));
                }
            },
            FieldKind::Classes => {
                let objects = self.objects.iter().map(|object| &object.label);
                let labels = self.tags.iter().chain(objects);
                Cell::Classes(labels.map(|label| (*label, 1.0)).collect())
            }
            FieldKind::Boxes { .. } => Cell::Boxes(boxes::checked(self.boxes(image))?),
            FieldKind::Mask { .. } | FieldKind::Instances { .. } => {
                Cell::Regions(self.regions(image).into())
            }
            FieldKind::Text { .. } | FieldKind::Numbers { .. } | FieldKind::Image => {
                let reason = "annotation files give classes, boxes and masks; list the samples in a table, with a column for it";
                return Err(reason.to_owned());
            }
        })
    }

    fn boxes(&self, image: &Path) -> Vec<Object> {
        let object = |annotated: &Annotated| {
            let edges = annotated.bounds();
            if edges.is_none() {
                audit::count("object", "without a box, left out", || example(image));
            }
            Some(Object {
                class: annotated.label,
                edges: edges?,
                unit: self.unit,
                is_crowd: annotated.is_crowd,
            })
        };
        self.objects.iter().filter_map(object).collect()
    }

    fn regions(&self, image: &Path) -> Regions {
        let region = |object: &Annotated| match object.edges.filter(|_| object.shapes.is_empty()) {
            Some(edges) => {
                let reason = "with a box and no outline, whose pixels are ignored";
                audit::count("object", reason, || example(image));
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
