//! Indexes a streamed Parquet file of images and class numbers by reading only its footer, which is
//! what `data.lazy_index` asks for. The labels of a row group are then fetched together with its
//! images, during training.

use std::ops::RangeInclusive;
use std::path::Path;

use convoy_common::limits::MAX_CLASSES;
use parquet::basic::Type;
use parquet::file::statistics::Statistics;
use serde::{Deserialize, Serialize};

use super::chunks::byte_range;
use super::row_groups::{LabelChunk, RowGroups};
use super::{ChunkFormat, Table, catch_reader_panic};
use crate::files::Files;
use crate::images::error::ImagesError;
use crate::images::sheet::{LABEL_COLUMNS, column_name};
use crate::stream::range_reader::RangeReader;

/// The index of such a file, which is stored with the job's inputs.
#[derive(Serialize, Deserialize)]
pub(crate) struct FooterIndex {
    pub(crate) columns: Columns,
    lowest_label: u32,
    pub(crate) groups: RowGroups,
}

/// The file's columns, which must be the same in all files of a split. Names are normalised by
/// [`column_name`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Columns {
    pub(super) names: Vec<String>,
    pub(crate) image: String,
    pub(super) label: String,
    /// Empty unless the file has Hugging Face's metadata.
    pub(super) class_names: Vec<String>,
}

impl FooterIndex {
    /// Returns `None` unless the footer shows that each row has one image and a class number. If
    /// `label_column` is not given, the label column must have a conventional name.
    pub(crate) fn read(
        files: &Files,
        reader: RangeReader,
        path: &Path,
        label_column: Option<&str>,
    ) -> Result<Option<Self>, ImagesError> {
        catch_reader_panic(path, || {
            let table = Table::new(files, reader, path)?;
            table.check_counts()?;
            Ok(table.footer_index(label_column))
        })
    }

    /// Whether the file shows that its split's labels are zero-based class indexes, as opposed to
    /// class names that happen to be numbers.
    pub(crate) fn has_class_indexes(&self) -> bool {
        self.lowest_label == 0 || !self.columns.class_names.is_empty()
    }
}

impl Table {
    fn footer_index(&self, label_column: Option<&str>) -> Option<FooterIndex> {
        let [image_leaf] = self.image_columns[..] else {
            return None;
        };
        let columns = self.columns(label_column)?;
        // A *leaf* is a physical column. Repetition level 0 means that it is not inside a list.
        let label_leaf = self.schema().columns().iter().position(|leaf| {
            leaf.max_rep_level() == 0 && column_name(&leaf.path().string()) == columns.label
        })?;
        let mut lowest_label = u32::MAX;
        let mut groups = RowGroups::new(self.bytes);
        for group in self.reader.metadata().row_groups() {
            let images = group.column(image_leaf);
            let labels = group.column(label_leaf);
            let null_images = images.statistics().and_then(Statistics::null_count_opt);
            if null_images.unwrap_or(0) > 0 || images.num_values() != labels.num_values() {
                return None;
            }
            if images.num_values() == 0 {
                continue;
            }
            let range = label_range(labels.statistics()?)?;
            lowest_label = lowest_label.min(*range.start());
            groups.classes = groups.classes.max(range.end() + 1);
            let label_bytes = byte_range(labels);
            let labels = LabelChunk {
                start: label_bytes.start,
                end: label_bytes.end,
                format: ChunkFormat::new(labels)?,
                has_64_bits: labels.column_type() == Type::INT64,
            };
            groups.push(byte_range(images), ChunkFormat::new(images)?, labels);
        }
        let named_classes = columns.class_names.len();
        // The file names some classes, but fewer than its labels need.
        let has_unnamed_label = (1..groups.classes as usize).contains(&named_classes);
        (groups.is_consistent() && !has_unnamed_label).then_some(FooterIndex {
            columns,
            lowest_label,
            groups,
        })
    }

    fn columns(&self, label_column: Option<&str>) -> Option<Columns> {
        let fields = self.schema().root_schema().get_fields().iter();
        let names = Vec::from_iter(fields.map(|field| column_name(field.name())));
        let is_present = |wanted: &&str| names.iter().any(|name| name == wanted);
        let conventional = LABEL_COLUMNS.into_iter().find(is_present);
        let label = column_name(label_column.or(conventional)?);
        let mut types = self.types();
        let class_names = types.class_names.remove(&label);
        Some(Columns {
            names,
            image: types.images.pop()?,
            label,
            class_names: class_names.unwrap_or_default(),
        })
    }
}

/// The lowest and highest label of a row group. `None` unless all labels are valid class indexes.
fn label_range(statistics: &Statistics) -> Option<RangeInclusive<u32>> {
    let (lowest, highest) = if let Statistics::Int32(values) = statistics {
        (i64::from(*values.min_opt()?), i64::from(*values.max_opt()?))
    } else if let Statistics::Int64(values) = statistics {
        (*values.min_opt()?, *values.max_opt()?)
    } else {
        return None;
    };
    let range = u32::try_from(lowest).ok()?..=u32::try_from(highest).ok()?;
    (statistics.null_count_opt() == Some(0) && *range.end() < MAX_CLASSES).then_some(range)
}
