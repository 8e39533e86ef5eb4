//! The validated samples of a split: one cell per field of the task, with labels resolved to class
//! indexes.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use convoy_common::task::{Field, FieldKind, Task};

use crate::batch::Split;
use crate::images::error::{ImagesError, format_names, unusable};
use crate::images::listing::Listing;
use crate::images::read_classified;
use crate::images::resolved::ResolvedSpec;
use crate::images::samples::cells::Cell;
use crate::images::samples::classes;
use crate::images::samples::values::check_length;

#[derive(Default)]
pub(crate) struct Samples {
    /// The listing's label is each image's row index in `cells`, unless `labels_are_classes`.
    pub(super) images: Listing,
    /// The base folder of the files that cells refer to.
    pub(super) folder: PathBuf,
    /// One row per sample. Shared by all splits that were taken from the same list.
    cells: Arc<Vec<Cell>>,
    field_count: usize,
    /// True for a classifier, whose samples have no cells. That saves memory on large datasets.
    pub(super) labels_are_classes: bool,
}

impl Samples {
    /// Reads a split. Also returns the class names, which come from the data unless `known_classes`
    /// is given. `task` is `None` for a classifier.
    pub(super) fn read(
        resolved: &ResolvedSpec,
        split: Split,
        task: Option<&Task>,
        known_classes: Option<&[String]>,
    ) -> Result<(Self, Vec<String>), ImagesError> {
        let Some(task) = task else {
            let (images, names) = read_classified(resolved, split, known_classes)?;
            let samples = Self {
                images,
                labels_are_classes: true,
                ..Self::default()
            };
            return Ok((samples, names));
        };
        let mut list = resolved.read(split, task)?;
        let names = classes::assign(&mut list, task, known_classes)?;
        if names.len() > task.classes as usize {
            let (data_classes, network_classes) = (names.len(), task.classes);
            let reason = format!(
                "it has {data_classes} classes ({}), the network {network_classes}; {}",
                format_names(&names),
                task.how_to_set_classes(data_classes)
            );
            return Err(unusable(&list.path, reason));
        }
        let field_count = task.fields().count();
        for (index, (field, cell)) in task.fields().cycle().zip(&list.cells).enumerate() {
            if let (FieldKind::Boxes { length, .. }, Cell::Boxes(boxes)) = (&field.kind, cell) {
                check_length(boxes.len(), *length, "boxes").map_err(|reason| {
                    let image = list.images.path(index / field_count);
                    let reason = match task.is_built_in {
                        true => format!(
                            "it has {} boxes, and model.max_boxes is {length}; raise that key",
                            boxes.len()
                        ),
                        false => format!("{}: {reason}", field.name),
                    };
                    unusable(&image, reason)
                })?;
            }
        }
        let samples = Self {
            images: list.images.with_labels(0..),
            folder: list.folder,
            cells: list.cells.into(),
            field_count,
            labels_are_classes: false,
        };
        Ok((samples, names))
    }

    pub(super) fn cells(&self, index: usize) -> &[Cell] {
        &self.cells[self.images.label(index) as usize * self.field_count..][..self.field_count]
    }

    /// See [`Listing::split`].
    pub(super) fn split(&self, shares: Range<f64>) -> (Self, Self) {
        let (rest, selected) = self.images.split(shares);
        [rest, selected]
            .map(|images| Self {
                images,
                folder: self.folder.clone(),
                cells: Arc::clone(&self.cells),
                ..*self
            })
            .into()
    }

    /// Whether no sample has any target. False if the task needs no labels: it has no targets, or
    /// one of them is a view of the image.
    pub(super) fn lacks_all_targets(&self, task: &Task) -> bool {
        let lacks_targets = |index| {
            let mut targets = self.cells(index)[task.inputs.len()..].iter();
            targets.all(|cell| matches!(cell, Cell::Missing))
        };
        let has_no_view_target = task
            .targets
            .iter()
            .all(|field| field.kind != FieldKind::View);
        has_no_view_target && !task.targets.is_empty() && (0..self.images.len()).all(lacks_targets)
    }

    /// Notes for the user about data that is valid but may be a mistake.
    pub(super) fn notes(&self, task: &Task) -> Vec<String> {
        let total = self.images.len();
        let count = |field: usize, predicate: fn(&Cell) -> bool| {
            (0..total)
                .filter(|index| predicate(&self.cells(*index)[field]))
                .count()
        };
        let mut notes = Vec::new();
        let loss = if task.is_built_in {
            "so does the loss"
        } else {
            "loss() has to"
        };
        for (field, Field { name, .. }) in task
            .fields()
            .enumerate()
            .filter(|(_, field)| field.kind != FieldKind::View)
        {
            notes.push((
                count(field, Cell::has_missing_values),
                format!("lack {name:?} or a part of it: metrics leave that out, and {loss}"),
            ));
            notes.push((
                count(
                    field,
                    |cell| matches!(cell, Cell::Boxes(boxes) if boxes.is_empty()),
                ),
                format!("have no box in {name:?}"),
            ));
        }
        if task.inputs.is_empty() && !self.labels_are_classes {
            let files: BTreeSet<PathBuf> =
                (0..total).map(|index| self.images.path(index)).collect();
            notes.push((
                total - files.len(),
                "repeat the image of another: all labels of an image belong in one row".to_owned(),
            ));
        }
        notes
            .into_iter()
            .filter(|(count, _)| *count > 0)
            .map(|(count, problem)| format!("{count} of {total} samples {problem}"))
            .collect()
    }
}
