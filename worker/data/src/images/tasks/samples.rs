//! The checked samples of a split: a cell for each field, with the index of each class.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use convoy_common::task::{Field, FieldKind, Task};

use crate::batch::Split;
use crate::images::error::{ImagesError, listed, unusable};
use crate::images::listing::Listing;
use crate::images::located::Located;
use crate::images::samples::cells::Cell;
use crate::images::samples::classes;
use crate::images::samples::values::check_length;

pub(crate) struct Samples {
    /// In the place of a label each has the index of its row.
    pub(super) files: Listing,
    /// Where the files of cells lie.
    pub(super) folder: PathBuf,
    /// Row by row, also of the splits that were taken from the same list.
    cells: Arc<Vec<Cell>>,
    fields: usize,
}

impl Samples {
    /// Those of a split, and the names of their classes if these are not `known`.
    pub(super) fn read(
        located: &Located,
        split: Split,
        task: &Task,
        known: Option<&[String]>,
    ) -> Result<(Self, Vec<String>), ImagesError> {
        let mut list = located.read(split, task)?;
        let names = classes::assign(&mut list, task, known)?;
        if names.len() > task.classes as usize {
            let (found, own) = (names.len(), task.classes);
            let reason = format!(
                "it has {found} classes ({}), the network {own}; {}",
                listed(&names),
                task.how_to_set_classes(found)
            );
            return Err(unusable(&list.path, reason));
        }
        let fields = task.fields().count();
        for (index, (field, cell)) in task.fields().cycle().zip(&list.cells).enumerate() {
            if let (FieldKind::Boxes { length, .. }, Cell::Boxes(boxes)) = (&field.kind, cell) {
                check_length(boxes.len(), *length, "boxes").map_err(|reason| {
                    let image = list.files.path(index / fields);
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
            files: list.files.with_labels(0..),
            folder: list.folder,
            cells: list.cells.into(),
            fields,
        };
        Ok((samples, names))
    }

    pub(super) fn cells(&self, index: usize) -> &[Cell] {
        &self.cells[self.files.label(index) as usize * self.fields..][..self.fields]
    }

    /// See [`Listing::split`].
    pub(super) fn split(&self, shares: Range<f64>) -> (Self, Self) {
        let (others, taken) = self.files.split(shares);
        [others, taken]
            .map(|files| Self {
                files,
                folder: self.folder.clone(),
                cells: Arc::clone(&self.cells),
                fields: self.fields,
            })
            .into()
    }

    /// False for a task without targets.
    pub(super) fn lacks_all_targets(&self, task: &Task) -> bool {
        let lacks = |index| {
            let mut targets = self.cells(index)[task.inputs.len()..].iter();
            targets.all(|cell| matches!(cell, Cell::Missing))
        };
        let has_targets = task
            .targets
            .iter()
            .all(|field| field.kind != FieldKind::View);
        has_targets && !task.targets.is_empty() && (0..self.files.len()).all(lacks)
    }

    /// What may be meant so, and may be a mistake.
    pub(super) fn notes(&self, task: &Task) -> Vec<String> {
        let all = self.files.len();
        let count = |field: usize, is_so: fn(&Cell) -> bool| {
            (0..all)
                .filter(|index| is_so(&self.cells(*index)[field]))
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
                count(field, Cell::has_gaps),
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
        if task.inputs.is_empty() {
            let files: BTreeSet<PathBuf> = (0..all).map(|index| self.files.path(index)).collect();
            notes.push((
                all - files.len(),
                "repeat the image of another: all labels of an image belong into one row"
                    .to_owned(),
            ));
        }
        notes
            .into_iter()
            .filter(|(count, _)| *count > 0)
            .map(|(count, what)| format!("{count} of {all} samples {what}"))
            .collect()
    }
}
