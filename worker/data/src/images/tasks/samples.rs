//! From a table to checked samples: a cell for each field, and an index for each class.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use convoy_common::task::{Field, Kind, Task};
use serde_json::Value;

use super::cells::{Cell, Label};
use super::layouts::{self, Row, Table, names_of};
use super::masks::{self, WHITE};
use crate::images::classes::Classes;
use crate::images::decode;
use crate::images::error::{ImagesError, listed, unusable};
use crate::images::listing::Listing;
use crate::images::manifest::{column_name, wrong};

/// Masks that are looked at when a dataset is opened.
const MASKS_TRIED: usize = 32;

/// Those of a split.
pub(super) struct Samples {
    /// In the place of a label each has the index of its row.
    pub(super) files: Listing,
    /// Where the files of cells lie.
    pub(super) folder: PathBuf,
    rows: Arc<[Vec<Cell>]>,
}

/// Where a table has a field.
enum Column<'a> {
    /// It is made of the image.
    None,
    One(String),
    /// A column for each of these classes.
    EachClass(&'a [String]),
}

impl Samples {
    /// All at `path`, and the names of their classes if these are not `known`.
    pub(super) fn read(
        key: &'static str,
        path: &Path,
        task: &Task,
        known: Option<&[String]>,
    ) -> Result<(Self, Vec<String>), ImagesError> {
        let table = layouts::read(key, path, task)?;
        if table.rows.is_empty() {
            return Err(unusable(&table.path, "it has no samples"));
        }
        let mut rows = cells(&table, task)?;
        let mut labels: Vec<_> = rows.iter_mut().flatten().flat_map(Cell::labels).collect();
        let named = if labels.is_empty() && table.class_names.len() > task.classes as usize {
            Vec::new()
        } else {
            table.class_names
        };
        // Indexes stay what they are, also where some never occur.
        let is_index = |label: &&mut Label| {
            label
                .written
                .parse()
                .is_ok_and(|index: u32| index < task.classes)
        };
        let are_indexes = named.is_empty() && !labels.is_empty() && labels.iter().all(is_index);
        let named = if are_indexes {
            (0..task.classes).map(|index| index.to_string()).collect()
        } else {
            named
        };
        let classes = Classes::new(
            known,
            named,
            labels.iter().map(|label| label.written.as_str()),
        );
        for label in &mut labels {
            label.class = classes.number(&table.path, &std::mem::take(&mut label.written))?;
        }
        let names = classes.into_names();
        if names.len() > task.classes as usize {
            let (found, own) = (names.len(), task.classes);
            let reason = format!(
                "it has {found} classes ({}), the network {own}; export the network again with --classes {found}",
                listed(&names)
            );
            return Err(unusable(&table.path, reason));
        }
        Ok((
            Self {
                files: table.files.numbered(),
                folder: table.folder,
                rows: rows.into(),
            },
            names,
        ))
    }

    pub(super) fn cells(&self, index: usize) -> &[Cell] {
        &self.rows[self.files.label(index) as usize]
    }

    /// See [`Listing::split`].
    pub(super) fn split(&self, shares: Range<f64>) -> (Self, Self) {
        let (others, taken) = self.files.split(shares);
        [others, taken]
            .map(|files| Self {
                files,
                folder: self.folder.clone(),
                rows: Arc::clone(&self.rows),
            })
            .into()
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
        for (field, Field { name, .. }) in task
            .fields()
            .enumerate()
            .filter(|(_, field)| field.kind != Kind::View)
        {
            notes.push((
                count(field, Cell::has_gaps),
                format!("lack {name:?} or a part of it: metrics leave that out, and loss() has to"),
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
            let files: BTreeSet<&Path> = (0..all).map(|index| self.files.name(index)).collect();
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

    /// Black and white masks would train in silence with all of their foreground ignored.
    pub(super) fn check_masks(&self, task: &Task) -> Result<(), ImagesError> {
        let ignores_white = |(_, field): &(usize, &Field)| {
            field.kind
                == Kind::Mask {
                    ignore: Some(WHITE),
                }
        };
        for (index, Field { name, .. }) in task.fields().enumerate().filter(ignores_white) {
            let numbers = |row: &Vec<Cell>| {
                let Cell::File(name) = &row[index] else {
                    return None;
                };
                Some(
                    masks::decode(&decode::read(&self.folder.join(name)).ok()?)
                        .ok()?
                        .1,
                )
            };
            let tried = self
                .rows
                .iter()
                .step_by(self.rows.len().div_ceil(MASKS_TRIED));
            let mut foreground = tried
                .filter_map(numbers)
                .flatten()
                .filter(|number| *number != 0)
                .peekable();
            if foreground.peek().is_some() && foreground.all(|number| number == WHITE) {
                let reason = format!(
                    "the masks of {name:?} hold only 0 and 255, which is ignored; for black and white masks declare \"ignore\": None, and export the network with --classes 2"
                );
                return Err(unusable(&self.folder, reason));
            }
        }
        Ok(())
    }
}

fn cells(table: &Table, task: &Task) -> Result<Vec<Vec<Cell>>, ImagesError> {
    let objects = table.rows.iter().filter_map(|row| row.cells.as_object());
    let present: BTreeSet<&String> = objects.flat_map(|cells| cells.keys()).collect();
    let columns = task
        .fields()
        .map(|field| column(field, task, &present).map_err(|reason| unusable(&table.path, reason)));
    let columns: Vec<Column<'_>> = columns.collect::<Result<_, _>>()?;
    let of_row = |(sample, Row { line, cells }): (usize, &Row)| {
        let cell = |(index, (field, column)): (usize, (&Field, &Column<'_>))| {
            let parsed = parse(
                cells,
                column,
                &field.kind,
                index < task.inputs.len(),
                &table.folder,
            );
            parsed.map_err(|reason| match line {
                Some(line) => wrong(&table.path, *line, format!("{}: {reason}", field.name)),
                None => unusable(
                    &table.files.path(sample),
                    format!("{}: {reason}", field.name),
                ),
            })
        };
        task.fields().zip(&columns).enumerate().map(cell).collect()
    };
    table.rows.iter().enumerate().map(of_row).collect()
}

fn parse(
    cells: &Value,
    column: &Column<'_>,
    kind: &Kind,
    is_input: bool,
    folder: &Path,
) -> Result<Cell, String> {
    let parse = |value: &Value| Cell::parse(value, kind, folder);
    match column {
        Column::None => Ok(Cell::Missing),
        Column::EachClass(names) => parse(
            &names
                .iter()
                .map(|name| (name.clone(), cells[column_name(name)].clone()))
                .collect(),
        ),
        Column::One(name)
            if cells[name].is_null() && is_input && matches!(kind, Kind::Text { .. }) =>
        {
            parse(&"".into())
        }
        Column::One(name) if cells[name].is_null() && (is_input || *kind == Kind::Image) => {
            Err("it is missing, and inputs and images are needed for every sample".to_owned())
        }
        Column::One(name) => Some(parse(&cells[name])?)
            .filter(|cell| !is_input || !cell.has_gaps())
            .ok_or_else(|| "a part of it is missing, and inputs are needed whole".to_owned()),
    }
}

fn column<'t>(
    field: &Field,
    task: &'t Task,
    present: &BTreeSet<&String>,
) -> Result<Column<'t>, String> {
    if field.kind == Kind::View {
        return Ok(Column::None);
    }
    if let Some(name) = names_of(field, task)
        .into_iter()
        .find(|name| present.contains(name))
    {
        return Ok(Column::One(name));
    }
    let classes = &task.class_names;
    if field.kind == Kind::Classes
        && !classes.is_empty()
        && classes
            .iter()
            .all(|name| present.contains(&column_name(name)))
    {
        return Ok(Column::EachClass(classes));
    }
    let found = match Vec::from_iter(present.iter().copied().cloned()).as_slice() {
        [] => "nothing but images".to_owned(),
        names => listed(names),
    };
    Err(format!(
        "the network takes {:?}, and the data have {found}; give a column of the manifest that name, or a folder beside \"images\" with a file for each (a.txt, a.xml or a.png for a.jpg); of COCO, name the .json file",
        field.name
    ))
}
