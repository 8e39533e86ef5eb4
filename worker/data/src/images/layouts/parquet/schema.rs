//! Detects which columns of a Parquet file hold images, and reads class names from Hugging Face's
//! metadata.

use std::collections::BTreeMap;

use parquet::basic::{ConvertedType, Type};
use parquet::column::reader::ColumnReader;
use parquet::file::reader::FileReader;
use parquet::schema::types::SchemaDescriptor;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Table;
use crate::images::names::has_label_word;
use crate::images::samples::objects::CLASS_KEYS;
use crate::images::sheet::{column_name, scalar};

/// Conventional names of image columns.
const IMAGE_COLUMN_NAMES: [&str; 6] = ["image", "img", "bytes", "image_bytes", "data", "content"];
/// Further names that identify the input among several image columns.
const INPUT_COLUMN_NAMES: [&str; 4] = ["pixel_values", "photo", "rgb", "jpg"];

/// The image columns of a table and its class names. Both are empty for a table without embedded
/// images. Column names are normalised with `column_name`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ColumnTypes {
    pub images: Vec<String>,
    /// For each column that holds class indexes, directly or inside objects, the classes' names.
    pub class_names: BTreeMap<String, Vec<String>>,
}

impl ColumnTypes {
    pub fn has_images(&self) -> bool {
        !self.images.is_empty()
    }

    /// The image column that is most likely the model's input. Columns in `targets` are the last
    /// choice, preceded by those whose names suggest labels, such as `mask`. Among the rest,
    /// conventional names come first.
    pub fn input_column(&self, targets: &[String]) -> Option<&String> {
        self.images.iter().min_by_key(|name| {
            let priority = IMAGE_COLUMN_NAMES
                .iter()
                .chain(&INPUT_COLUMN_NAMES)
                .position(|candidate| candidate == name);
            let is_target = targets
                .iter()
                .any(|candidate| column_name(candidate) == **name);
            (
                is_target,
                has_label_word(name),
                priority.unwrap_or(usize::MAX),
            )
        })
    }
}

/// Indexes of the image columns: first those identified by name, then other binary columns whose
/// first value is an image.
pub(super) fn image_columns(reader: &impl FileReader) -> Vec<usize> {
    let columns = reader.metadata().file_metadata().schema_descr().columns();
    let binary = (0..columns.len()).filter(|index| {
        let column = &columns[*index];
        column.physical_type() == Type::BYTE_ARRAY
            && column.converted_type() == ConvertedType::NONE
            && column.max_rep_level() == 0
    });
    let (named, mut others): (Vec<_>, Vec<_>) = binary.partition(|index| {
        let name = columns[*index].path().string();
        name.ends_with(".bytes") || IMAGE_COLUMN_NAMES.contains(&&*name.to_lowercase())
    });
    others.retain(|index| begins_with_image(reader, *index) == Some(true));
    [named, others].concat()
}

fn begins_with_image(reader: &impl FileReader, column: usize) -> Option<bool> {
    // A file without row groups has no first value.
    reader.metadata().row_groups().first()?;
    let group = reader.get_row_group(0).ok()?;
    let ColumnReader::ByteArrayColumnReader(mut reader) = group.get_column_reader(column).ok()?
    else {
        return None;
    };
    let mut values = Vec::new();
    reader
        .read_records(1, Some(&mut Vec::new()), None, &mut values)
        .ok()?;
    let bytes = values.first()?.data();
    // Also require a zero byte, since text such as "BMW" starts with an image's magic number.
    Some(image::guess_format(bytes).is_ok() && bytes.contains(&0))
}

impl Table {
    pub(super) fn schema(&self) -> &SchemaDescriptor {
        self.reader.metadata().file_metadata().schema_descr()
    }

    pub(super) fn row_count(&self) -> usize {
        usize::try_from(self.reader.metadata().file_metadata().num_rows()).unwrap_or(0)
    }

    pub(super) fn types(&self) -> ColumnTypes {
        let metadata = self.reader.metadata().file_metadata().key_value_metadata();
        let entry = metadata
            .into_iter()
            .flatten()
            .find(|entry| entry.key == "huggingface");
        let text = entry
            .and_then(|entry| entry.value.as_deref())
            .filter(|_| !self.image_columns.is_empty());
        let hub_metadata: Value =
            serde_json::from_str(text.unwrap_or_default()).unwrap_or_default();
        let features = hub_metadata["info"]["features"]
            .as_object()
            .into_iter()
            .flatten();
        let name = |index: &usize| {
            let path = self.schema().column(*index).path().string();
            column_name(path.strip_suffix(".bytes").unwrap_or(&path))
        };
        ColumnTypes {
            images: self.image_columns.iter().map(name).collect(),
            class_names: features
                .filter_map(|(name, feature)| Some((column_name(name), class_names(feature)?)))
                .collect(),
        }
    }
}

/// The names of a `ClassLabel` feature, which may be nested in a list or be the class of objects.
fn class_names(feature: &Value) -> Option<Vec<String>> {
    if let Some(names) = feature["names"].as_array() {
        return names.iter().map(scalar).collect();
    }
    let class = CLASS_KEYS.iter().find_map(|key| feature.get(key));
    class_names(feature.get("feature").or(feature.get(0)).or(class)?)
}
