//! A table that names images and has their targets in columns: Kaggle's, Roboflow's, Label
//! Studio's, and the `metadata.csv` of Hugging Face.

pub(super) mod columns;
mod embedded;
mod fields;
mod guess;
mod notation;
mod profile;
mod splits;
mod types;

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::path::{Path, PathBuf};

use convoy_common::task::FieldKind;
use serde_json::Value;

use self::columns::Column;
use self::splits::{UnusedColumns, selects};
use super::Request;
use crate::files::audit;
use crate::images::error::{ImagesError, cut, unusable};
use crate::images::lookup::{Lookup, file_name, parent};
use crate::images::samples::SampleList;
use crate::images::samples::cells::Cell;
use crate::images::samples::values::{ValueReader, number, text};
use crate::images::sheet::{FILES, Sheet, column_name, scalar};

pub(crate) use embedded::parts as embedded_parts;
pub(crate) use guess::recognise;

/// Samples have the order of their rows.
pub(crate) fn read(request: &Request<'_>) -> Result<SampleList, ImagesError> {
    read_all(request, &[request.path.to_path_buf()])
}

/// Of several tables with the same columns, one after the other.
pub(crate) fn read_all(
    request: &Request<'_>,
    tables: &[PathBuf],
) -> Result<SampleList, ImagesError> {
    let images = request.lookup();
    let mut reader = Reader {
        request,
        list: request.list(&images.folder),
        images,
        files: Lookup::new(request.labels.unwrap_or(parent(request.path))),
        samples: HashMap::new(),
        unused: UnusedColumns::default(),
        unlabelled_rows: 0,
    };
    reader.list.folder.clone_from(&reader.files.folder);
    for table in tables {
        reader.add_table(table)?;
    }
    if reader.unlabelled_rows > 0 && reader.list.files.len() == 0 {
        let (rows, key) = (reader.unlabelled_rows, request.key);
        let reason = format!(
            "it has no samples, since none of its {rows} rows has a label; name a labelled split in {key}"
        );
        return Err(unusable(request.path, reason));
    }
    reader.unused.report(request);
    Ok(reader.list)
}

/// Goes through the rows of the split.
pub(crate) fn each_selected(
    request: &Request<'_>,
    sheet: &Sheet,
    take: &mut dyn FnMut(u64, &Value) -> Result<(), String>,
) -> Result<(), ImagesError> {
    let keys = &request.spec.labels;
    let Some((column, subset)) = keys.split_column.as_ref().zip(request.subset) else {
        return sheet.each_row(take);
    };
    let column = sheet.column(&[column], "split_column")?;
    let subsets = [
        &keys.train_subset,
        &keys.test_subset,
        &keys.validation_subset,
    ];
    sheet.each_row(&mut |line, row| {
        let value = text(&row[&column]).unwrap_or_default();
        let is_in = |subset: &str| selects(subset, &value);
        if is_in(subset) {
            return take(line, row);
        }
        let is_in_other = subsets.iter().copied().flatten().any(|other| is_in(other));
        if !is_in_other && keys.train_subset.as_deref() == Some(subset) {
            let reason = format!("of {:?} in no split, left out", file_name(&sheet.path));
            audit::count("row", &reason, || format!("line {line} ({})", cut(&value)));
        }
        Ok(())
    })
}

struct Reader<'a> {
    request: &'a Request<'a>,
    list: SampleList,
    images: Lookup,
    /// Those that cells name.
    files: Lookup,
    /// The first cell of each image, where an image has several rows.
    samples: HashMap<PathBuf, usize>,
    unused: UnusedColumns,
    unlabelled_rows: usize,
}

impl Reader<'_> {
    fn add_table(&mut self, path: &Path) -> Result<(), ImagesError> {
        let (request, task) = (self.request, self.request.task);
        let mut sheet = Sheet::open(path, !request.spec.labels.no_header)?;
        let image_column = match task.without_image {
            true => None,
            false => Some(request.image_column(&sheet)?),
        };
        let columns = task
            .fields()
            .map(|field| Column::new(field, request, &sheet));
        let columns: Vec<Column> = columns.collect::<Result<_, _>>()?;
        if let Some(names) = columns.iter().find_map(Column::class_names) {
            (self.list.class_names, self.list.are_names) = (names.to_vec(), true);
        }
        // Released builds dropped them, and rightly so after a last column that nobody reads.
        let last = sheet.header.last().map(|name| column_name(name));
        let is_last_read =
            image_column == last || columns.iter().any(|one| one.name() == last.as_ref());
        sheet.tolerates_extra_cells = !request.is_declared() && !is_last_read;
        if sheet.types.has_images() {
            embedded::prepare(
                &sheet,
                image_column.as_ref(),
                &columns,
                request,
                &mut self.list,
            )?;
        }
        self.add_rows(&sheet, image_column.as_ref(), &columns)
    }

    fn add_rows(
        &mut self,
        sheet: &Sheet,
        image_column: Option<&String>,
        columns: &[Column],
    ) -> Result<(), ImagesError> {
        let (request, task, path) = (self.request, self.request.task, &sheet.path);
        let is_checked =
            audit::is_active() && request.subset.is_none() && request.key == "data.train";
        let used = columns
            .iter()
            .flat_map(Column::names)
            .chain(image_column.cloned());
        let used = Vec::from_iter(used);
        let unused = sheet
            .header
            .iter()
            .map(|name| column_name(name))
            .take(profile::COLUMNS_TRIED);
        let unused = Vec::from_iter(unused.filter(|name| is_checked && !used.contains(name)));
        let are_tags = |kind: &FieldKind| matches!(kind, FieldKind::Classes | FieldKind::View);
        let merges = columns.iter().any(Column::has_row_for_each_object)
            || (request.is_declared() && task.fields().all(|field| are_tags(&field.kind)));
        self.list.labels.file = path.to_path_buf();
        let presence = request.spec.labels.presence_column.as_ref();
        let presence = presence
            .map(|name| sheet.column(&[name], "presence_column"))
            .transpose()?;
        each_selected(request, sheet, &mut |line, row| {
            self.unused.add(row, &unused);
            if presence
                .as_ref()
                .is_some_and(|name| number(&row[name], None) == Ok(0.0))
            {
                audit::count("row", "of a class that is absent, left out", || {
                    format!("line {line}")
                });
                return Ok(());
            }
            let image = match image_column {
                Some(column) if sheet.types.has_images() => Some(embedded::image(&row[column])?),
                Some(column) => self.image(row, column)?,
                None => Some(format!("{}:{line}", file_name(path)).into()),
            };
            let Some(image) = image else {
                return Ok(());
            };
            let cells = self.cells(row, columns)?;
            if task.is_classifier && matches!(cells[..], [Cell::Missing]) {
                self.unlabelled_rows += 1;
                let reason = format!("of {:?} without a label, left out", file_name(path));
                audit::count("row", &reason, || format!("line {line}"));
                audit::mark_used(&self.images.folder.join(image));
            } else {
                self.add(image, cells, merges);
            }
            Ok(())
        })
    }

    fn image(&mut self, row: &Value, column: &str) -> Result<Option<PathBuf>, String> {
        let others = FILES.into_iter().filter(|_| !self.request.is_declared());
        let name = [column]
            .into_iter()
            .chain(others)
            .find_map(|name| scalar(&row[name]));
        let name = name.ok_or("there is no file name")?;
        self.request.find(&mut self.images, &name)
    }

    fn cells(&mut self, row: &Value, columns: &[Column]) -> Result<Vec<Cell>, String> {
        let task = self.request.task;
        let mut reader = ValueReader {
            spec: &self.request.spec.labels,
            labels: &mut self.list.labels,
            files: &mut self.files,
        };
        let fields = task.fields().zip(columns).enumerate();
        let cells = fields.map(|(index, (field, column))| {
            let cell = column.cell(row, &field.kind, index < task.inputs.len(), &mut reader);
            cell.map_err(|reason| match task.is_classifier {
                true => reason,
                false => format!("{}: {reason}", field.name),
            })
        });
        cells.collect()
    }

    fn add(&mut self, image: PathBuf, cells: Vec<Cell>, merges: bool) {
        if merges {
            match self.samples.entry(image.clone()) {
                Entry::Occupied(first) => {
                    let own = self.list.cells[*first.get()..].iter_mut();
                    return own.zip(cells).for_each(|(own, more)| own.merge(more));
                }
                Entry::Vacant(first) => first.insert(self.list.cells.len()),
            };
        }
        self.list.push(&image, cells, self.request.task);
    }
}
