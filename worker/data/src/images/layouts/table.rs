//! The table layout: each row names an image and has its targets in other columns. Covers the
//! tables of Kaggle, Roboflow and Label Studio, and Hugging Face's `metadata.csv`.
//!
//! ```text
//! file_name,label    one row per image
//! a.jpg,cat
//!
//! file_name,class,xmin,ymin,xmax,ymax    one row per object; an image's rows are merged
//! a.jpg,cat,4,8,60,90
//! a.jpg,dog,70,8,120,90
//! ```

pub mod columns;
mod embedded;
pub mod geometry;
pub mod splits;

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::path::PathBuf;

use convoy_common::task::FieldKind;
use serde_json::Value;

use self::columns::FieldColumns;
use self::splits::{UnusedColumns, subset_matches};
use super::SplitRequest;
use crate::images::error::{ImagesError, Reason, invalid, quote_truncated, unusable};
use crate::images::lookup::{FileLookup, file_name, parent};
use crate::images::samples::SampleList;
use crate::images::samples::cells::Cell;
use crate::images::samples::values::{ValueReader, cell_text, parse_number};
use crate::images::sheet::{FILE_COLUMNS, Sheet, column_name, scalar};

/// Only this many leading columns are inspected, since a table may go on to have one column for
/// each of thousands of classes.
pub const MAX_COLUMNS_INSPECTED: usize = 64;

/// Reads one table. Samples are in row order.
pub(crate) fn read(request: &SplitRequest<'_>) -> Result<SampleList, ImagesError> {
    read_all(request, [request.open_sheet(request.path)])
}

/// Reads and concatenates several tables that have the same columns.
pub(crate) fn read_all(
    request: &SplitRequest<'_>,
    sheets: impl IntoIterator<Item = Result<Sheet, ImagesError>>,
) -> Result<SampleList, ImagesError> {
    let images = request.lookup();
    let mut reader = TableReader {
        request,
        list: request.empty_list(&images.folder),
        images,
        label_files: FileLookup::new(
            request.files,
            request.labels.unwrap_or(parent(request.path)),
        ),
        first_cell_by_image: HashMap::new(),
        unused: UnusedColumns::default(),
        unlabelled_rows: 0,
    };
    // Files that cells name, such as masks, are relative to the label folder.
    reader.list.folder.clone_from(&reader.label_files.folder);
    for sheet in sheets {
        reader.add_table(sheet?)?;
    }
    if reader.unlabelled_rows > 0 && reader.list.images.is_empty() {
        let (rows, key) = (reader.unlabelled_rows, request.key);
        let reason = invalid(format!(
            "it has no samples, since none of its {rows} rows has a label"
        ))
        .hint(format!("set {key} to a labelled split"));
        return Err(unusable(request.path, reason));
    }
    reader.unused.report(request);
    Ok(reader.list)
}

/// Calls `visit` with the line number and cells of each row in the requested split.
pub(crate) fn for_each_split_row(
    request: &SplitRequest<'_>,
    sheet: &Sheet,
    visit: &mut dyn FnMut(u64, &Value) -> Result<(), Reason>,
) -> Result<(), ImagesError> {
    let labels_spec = &request.spec.labels;
    let Some((column, subset)) = labels_spec.split_column.as_ref().zip(request.subset) else {
        return sheet.for_each_row(visit);
    };
    let column = sheet.require_column(&[column], "split_column")?;
    let subsets = [
        &labels_spec.train_subset,
        &labels_spec.test_subset,
        &labels_spec.validation_subset,
    ];
    sheet.for_each_row(&mut |line, row| {
        let value = cell_text(&row[&column]).unwrap_or_default();
        let is_in = |subset: &str| subset_matches(subset, &value);
        if is_in(subset) {
            return visit(line, row);
        }
        // Report rows that belong to no split, but only once: while reading the training split.
        let is_in_other = subsets.iter().copied().flatten().any(|other| is_in(other));
        if !is_in_other && labels_spec.train_subset.as_deref() == Some(subset) {
            let reason = format!("of {:?} skipped (not in any split)", file_name(&sheet.path));
            request.files.audit.count("row", &reason, || {
                format!("line {line} ({})", quote_truncated(&value))
            });
        }
        Ok(())
    })
}

struct TableReader<'a> {
    request: &'a SplitRequest<'a>,
    list: SampleList,
    images: FileLookup,
    /// Finds the files that cells refer to, such as masks.
    label_files: FileLookup,
    /// For each image, the index of its sample's first cell in `list.cells`. It is used to merge
    /// several rows for the same image.
    first_cell_by_image: HashMap<PathBuf, usize>,
    unused: UnusedColumns,
    unlabelled_rows: usize,
}

impl TableReader<'_> {
    fn add_table(&mut self, mut sheet: Sheet) -> Result<(), ImagesError> {
        let request = self.request;
        let task = request.task;
        let image_column = match task.without_image {
            true => None,
            false => Some(request.image_column(&sheet)?),
        };
        let columns = task
            .fields()
            .map(|field| FieldColumns::new(field, request, &sheet));
        let columns: Vec<FieldColumns> = columns.collect::<Result<_, _>>()?;
        if let Some(names) = columns.iter().find_map(FieldColumns::class_names) {
            (self.list.class_names, self.list.labels_are_names) = (names.to_vec(), true);
        }
        // For backward compatibility, a row may have more cells than the header. That is harmless
        // unless the last column is read, since its value may have been cut at a separator.
        let last = sheet.header.last().map(|name| column_name(name));
        let reads_last_column =
            image_column == last || columns.iter().any(|column| column.name() == last.as_ref());
        sheet.tolerates_extra_cells = !request.has_explicit_layout() && !reads_last_column;
        if sheet.types.has_images() {
            embedded::prepare_shard(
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
        columns: &[FieldColumns],
    ) -> Result<(), ImagesError> {
        let (request, task, path) = (self.request, self.request.task, &sheet.path);
        let audit = &request.files.audit;
        // If the spec selects no subset, collect the values of unused columns, so that the user can
        // be warned if one of them assigns rows to splits.
        let checks_unused =
            audit.is_active() && request.subset.is_none() && request.key == "data.train";
        let used = columns
            .iter()
            .flat_map(FieldColumns::names)
            .chain(image_column.cloned());
        let used = Vec::from_iter(used);
        let unused = sheet
            .header
            .iter()
            .map(|name| column_name(name))
            .take(MAX_COLUMNS_INSPECTED);
        let unused = Vec::from_iter(unused.filter(|name| checks_unused && !used.contains(name)));
        let are_tags = |kind: &FieldKind| matches!(kind, FieldKind::Classes | FieldKind::View);
        // An image may have several rows if each holds one object, or one of its tags.
        let merges_rows = columns.iter().any(FieldColumns::has_row_for_each_object)
            || (request.has_explicit_layout() && task.fields().all(|field| are_tags(&field.kind)));
        self.list.labels.file = path.to_path_buf();
        // A 0 in the presence column says that the row's class is not in the image.
        let presence = request.spec.labels.presence_column.as_ref();
        let presence = presence
            .map(|name| sheet.require_column(&[name], "presence_column"))
            .transpose()?;
        for_each_split_row(request, sheet, &mut |line, row| {
            self.unused.add(row, &unused);
            if presence
                .as_ref()
                .is_some_and(|name| parse_number(&row[name]) == Ok(0.0))
            {
                audit.count(
                    "row",
                    "skipped (class marked as absent from the image)",
                    || format!("line {line}"),
                );
                return Ok(());
            }
            let image = match image_column {
                Some(column) if sheet.types.has_images() => {
                    Some(embedded::image_path(&row[column])?)
                }
                Some(column) => self.find_image(row, column)?,
                // A task without images names each sample after its row.
                None => Some(format!("{}:{line}", file_name(path)).into()),
            };
            // The image is missing, and the spec says to skip such rows.
            let Some(image) = image else {
                return Ok(());
            };
            // Remember the line, so that warnings about this row's labels can name it.
            self.list.labels.line = audit.is_active().then_some(line);
            let cells = self.parse_cells(row, columns)?;
            if task.is_classifier && matches!(cells[..], [Cell::Missing]) {
                self.unlabelled_rows += 1;
                let reason = format!("of {:?} skipped (no label)", file_name(path));
                audit.count("row", &reason, || format!("line {line}"));
                // Don't also report the skipped image as an unused file.
                audit.mark_used(&self.images.folder.join(image));
            } else {
                self.add_sample(image, cells, merges_rows);
            }
            Ok(())
        })
    }

    fn find_image(&mut self, row: &Value, column: &str) -> Result<Option<PathBuf>, Reason> {
        // Without `data.layout`, an empty cell falls back to the other conventional columns.
        let fallback_columns = FILE_COLUMNS
            .into_iter()
            .filter(|_| !self.request.has_explicit_layout());
        let name = [column]
            .into_iter()
            .chain(fallback_columns)
            .find_map(|name| scalar(&row[name]));
        let name = name.ok_or("the row has no image file name")?;
        self.request.find_image(&mut self.images, &name)
    }

    fn parse_cells(&mut self, row: &Value, columns: &[FieldColumns]) -> Result<Vec<Cell>, String> {
        let task = self.request.task;
        let mut reader = ValueReader {
            spec: &self.request.spec.labels,
            labels: &mut self.list.labels,
            lookup: &mut self.label_files,
            files: self.request.files,
        };
        let fields = task.fields().zip(columns).enumerate();
        let cells = fields.map(|(index, (field, column))| {
            let cell = column.parse_cell(row, &field.kind, index < task.inputs.len(), &mut reader);
            cell.map_err(|reason| match task.is_classifier {
                true => reason,
                false => format!("{}: {reason}", field.name),
            })
        });
        cells.collect()
    }

    /// Adds a sample or, with `merges_rows`, merges `cells` into an earlier sample of the same
    /// image.
    fn add_sample(&mut self, image: PathBuf, cells: Vec<Cell>, merges_rows: bool) {
        if merges_rows {
            match self.first_cell_by_image.entry(image.clone()) {
                Entry::Occupied(entry) => {
                    let existing = self.list.cells[*entry.get()..].iter_mut();
                    return existing
                        .zip(cells)
                        .for_each(|(existing, added)| existing.merge(added));
                }
                Entry::Vacant(entry) => entry.insert(self.list.cells.len()),
            };
        }
        self.list.push(&image, cells, self.request.task);
    }
}
