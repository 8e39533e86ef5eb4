//! Reads the rows of a Parquet file as JSON objects.
//!
//! Parquet stores a nested column as one *leaf* column per scalar: `objects.bbox` and
//! `objects.category` are leaves of the *root* `objects`. A leaf inside a list has a repetition
//! level above 0.

use parquet::basic::Type;
use parquet::column::reader::ColumnReader;
use parquet::errors::ParquetError;
use parquet::schema::types::Type as Schema;
use serde_json::Value;

use super::{ColumnTypes, Table, archive_entry_name};
use crate::images::error::ImagesError;
use crate::images::lookup::file_name;
use crate::images::sheet::column_name;

/// Number of labels or names read at once.
const VALUE_BATCH_SIZE: usize = 1 << 10;
/// Limit on the rows of a file, and on the total values in a list column.
const MAX_VALUES: usize = 50_000_000;
/// A list with at least this many floats per row is an embedding: slow to read, and not a label.
const EMBEDDING_LENGTH: usize = 64;
/// The class that Hugging Face uses for unlabelled samples.
const NO_CLASS: &str = "-1";

impl Table {
    /// Returns the header, rows and column types. Scalars become strings, and nested columns get
    /// dotted names.
    pub(super) fn rows(&self) -> Result<(Vec<String>, Vec<Value>, ColumnTypes), ImagesError> {
        let (types, count) = (self.types(), self.row_count());
        self.check_counts()?;
        let (mut header, mut rows) = (Vec::new(), Vec::new());
        // Appends one column: its name to `header`, and one cell to each row.
        let mut add = |raw_name: String, cells: Vec<Value>| {
            if cells.len() != count {
                return Err(self.error(format!(
                    "row count mismatch in the column {raw_name:?}: expected {count}, got {}; download the file again",
                    cells.len()
                )));
            }
            let name = column_name(&raw_name);
            rows.resize(count, Value::Null);
            for (row, cell) in rows.iter_mut().zip(cells) {
                let is_unlabelled = cell == NO_CLASS && types.class_names.contains_key(&name);
                row[&name] = if is_unlabelled { Value::Null } else { cell };
            }
            header.push(raw_name);
            Ok(())
        };
        // Add the scalar columns first, then the lists, then the images.
        let mut nested = Vec::new();
        for (index, column) in self.schema().columns().iter().enumerate() {
            let root = self.schema().get_column_root(index);
            let is_unsupported =
                [Type::INT96, Type::FIXED_LEN_BYTE_ARRAY].contains(&column.physical_type());
            let is_image = self.image_columns.contains(&index)
                || types.images.contains(&column_name(root.name()));
            if column.max_rep_level() > 0 {
                nested.push(index);
            } else if !is_unsupported && !is_image {
                add(
                    column.path().string(),
                    self.read_scalar_column(index)?
                        .into_iter()
                        .map(Value::from)
                        .collect(),
                )?;
            }
        }
        // `nested` has the leaves inside lists. Those of one root are adjacent, and are read
        // together.
        let root = |index: &usize| self.schema().get_column_root_idx(*index);
        for leaves in nested
            .chunk_by(|a, b| root(a) == root(b))
            .filter(|leaves| self.may_be_labels(leaves))
        {
            let name = self.schema().get_column_root(leaves[0]).name();
            add(
                name.to_owned(),
                self.read_list_column(leaves[0])
                    .map_err(|error| self.error(error))?,
            )?;
        }
        for (image_column, name) in types.images.iter().enumerate() {
            add(
                name.clone(),
                self.image_cells(image_column)
                    .map_err(|error| self.error(error))?,
            )?;
        }
        Ok((header, rows, types))
    }

    /// Validates the counts in the footer, since memory is allocated based on them.
    pub(super) fn check_counts(&self) -> Result<(), ImagesError> {
        let (rows, bytes) = (self.row_count(), self.bytes);
        if rows > MAX_VALUES {
            return Err(self.error(format!(
                "it has {rows} rows, more than the limit of {MAX_VALUES}: split it"
            )));
        }
        match self
            .image_columns
            .iter()
            .all(|column| self.value_count(*column) == rows && rows as u64 <= bytes)
        {
            true => Ok(()),
            false => Err(self.error(format!(
                "its row count ({rows}) does not match its number of images; download it again"
            ))),
        }
    }

    fn value_count(&self, column: usize) -> usize {
        let groups = self.reader.metadata().row_groups().iter();
        groups
            .map(|group| group.column(column).num_values() as usize)
            .fold(0, usize::saturating_add)
    }

    /// Whether the list column with these leaves holds neither images nor embeddings.
    fn may_be_labels(&self, leaves: &[usize]) -> bool {
        leaves.iter().all(|index| {
            let (column, values) = (self.schema().column(*index), self.value_count(*index));
            let is_embedding = (leaves.len(), column.max_rep_level()) == (1, 1)
                && [Type::FLOAT, Type::DOUBLE].contains(&column.physical_type())
                && values >= EMBEDDING_LENGTH * self.row_count();
            values <= MAX_VALUES && column.name() != "bytes" && !is_embedding
        })
    }

    /// Reads the whole top-level column that contains `leaf`.
    fn read_list_column(&self, leaf: usize) -> Result<Vec<Value>, ParquetError> {
        let field = self.schema().get_column_root_ptr(leaf);
        let projection =
            Schema::group_type_builder(self.schema().name()).with_fields(vec![field.clone()]);
        let rows = self.reader.get_row_iter(Some(projection.build()?))?;
        rows.take(self.row_count())
            .map(|row| {
                self.files.report_progress()?;
                Ok(row?.to_json_value()[field.name()].take())
            })
            .collect()
    }

    /// The archive path of each row's image. Reads the images only if the column statistics report
    /// nulls.
    fn image_cells(&self, image_column: usize) -> Result<Vec<Value>, ParquetError> {
        let (column, file) = (self.image_columns[image_column], file_name(&self.path));
        let path = |row| {
            Value::from(format!(
                "{file}.tar/{}",
                archive_entry_name(row, image_column)
            ))
        };
        let mut cells = Vec::from_iter((0..self.row_count()).map(path));
        let groups = self.reader.metadata().row_groups().iter();
        let mut nulls =
            groups.filter_map(|group| group.column(column).statistics()?.null_count_opt());
        if nulls.any(|count| count > 0) {
            // `true` skips the row groups that have no nulls.
            self.for_each_image(column, true, &mut |row, image| {
                if image.is_none() {
                    cells[row] = Value::Null;
                }
                Ok(())
            })?;
        }
        Ok(cells)
    }

    /// Reads a whole column as strings, with `None` for nulls.
    fn read_scalar_column(&self, column: usize) -> Result<Vec<Option<String>>, ImagesError> {
        let schema = self.reader.metadata().file_metadata().schema_descr();
        let (mut values, non_null_level) = (Vec::new(), schema.column(column).max_def_level());
        for group in 0..self.reader.num_row_groups() {
            let group = self.reader.get_row_group(group);
            let read = group.and_then(|group| {
                read_chunk(group.get_column_reader(column)?, non_null_level, MAX_VALUES)
            });
            values.extend(read.map_err(|error| self.error(error))?);
        }
        Ok(values)
    }
}

/// Reads one column chunk as strings. A row is null unless its definition level is
/// `non_null_level`. Stops soon after `max_rows`.
pub(super) fn read_chunk(
    reader: ColumnReader,
    non_null_level: i16,
    max_rows: usize,
) -> Result<Vec<Option<String>>, ParquetError> {
    // A macro, because each value type has its own reader type. `$text` formats one value.
    macro_rules! texts {
        ($reader:ident, $text:expr) => {{
            let mut texts = Vec::new();
            loop {
                let (mut levels, mut values) = (Vec::new(), Vec::new());
                let read =
                    $reader.read_records(VALUE_BATCH_SIZE, Some(&mut levels), None, &mut values)?;
                if read.0 == 0 || texts.len() > max_rows {
                    break Ok(texts);
                }
                // `read.0` is the number of rows read. A required column has no levels, and null
                // rows have no entry in `values`.
                levels.resize(read.0, non_null_level);
                let mut values = values.iter().map($text);
                texts.extend(
                    levels
                        .iter()
                        .map(|level| (*level == non_null_level).then(|| values.next())?),
                );
            }
        }};
    }
    match reader {
        ColumnReader::ByteArrayColumnReader(mut reader) => {
            texts!(reader, |value| String::from_utf8_lossy(value.data())
                .into_owned())
        }
        ColumnReader::Int64ColumnReader(mut reader) => texts!(reader, |value| value.to_string()),
        ColumnReader::Int32ColumnReader(mut reader) => texts!(reader, |value| value.to_string()),
        ColumnReader::BoolColumnReader(mut reader) => texts!(reader, |value| value.to_string()),
        ColumnReader::FloatColumnReader(mut reader) => texts!(reader, |value| value.to_string()),
        ColumnReader::DoubleColumnReader(mut reader) => texts!(reader, |value| value.to_string()),
        ColumnReader::Int96ColumnReader(_) | ColumnReader::FixedLenByteArrayColumnReader(_) => Err(
            ParquetError::General("labels and names must be strings or numbers".to_owned()),
        ),
    }
}
