//! Parquet files that are partitioned as by Hive, Spark, pandas and Polars. Each folder's name
//! gives the value of one column, which most writers leave out of the files.
//!
//! ```text
//! split=train/label=apple/0.parquet
//! split=train/label=lime/0.parquet
//! ```

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use percent_encoding::percent_decode_str;
use serde_json::Value;

use crate::files::Files;
use crate::images::error::ImagesError;
use crate::images::folders::{MAX_LEVELS, entries, has_extension, images_within};
use crate::images::lookup::parent;
use crate::images::sheet::Sheet;

/// What a folder's name has in place of the value if the column is null.
const NULL_VALUE: &str = "__HIVE_DEFAULT_PARTITION__";

/// Splits a folder name `column=value` into the column and the percent-encoded value.
fn parse(name: &OsStr) -> Option<(&str, &str)> {
    let pair = name.to_str()?.split_once('=');
    pair.filter(|(column, _)| !column.is_empty())
}

/// Whether the folder is named like a partition.
pub fn is_partition(folder: &Path) -> bool {
    folder.file_name().and_then(parse).is_some()
}

/// The folder with all partitions of the dataset, if `file` is a Parquet file in one of them. This
/// goes by names alone: the caller must check that no images lie below the partitions.
pub fn root(file: &Path) -> Option<&Path> {
    if !has_extension(file, &["parquet"]) || !is_partition(parent(file)) {
        return None;
    }
    parent(file)
        .ancestors()
        .find(|folder| !is_partition(folder))
}

/// The Parquet files in the partitions of `root`, sorted. Returns none if a folder that is named
/// like a partition contains images, since it is then the folder of a class or a split.
pub(crate) fn tables(files: &Files, root: &Path) -> Result<Vec<PathBuf>, ImagesError> {
    let mut tables = Vec::new();
    let mut pending = vec![PathBuf::new()];
    while let Some(name) = pending.pop() {
        let level = name.iter().count();
        let path = root.join(&name);
        if level > MAX_LEVELS {
            return Err(ImagesError::too_deep(&path, MAX_LEVELS));
        }
        // Level 0 is `root`. Each top-level partition is searched for images once, recursively.
        if level == 1 && !images_within(files, &path)?.is_empty() {
            return Ok(Vec::new());
        }
        let children = entries(files, &path)?;
        if level > 0 {
            tables.extend(children.packed.iter().map(|file| path.join(file)));
        }
        let partitions = children.folders.iter().filter(|child| is_partition(child));
        pending.extend(partitions.map(|child| name.join(child)));
    }
    tables.retain(|file| has_extension(file, &["parquet"]));
    tables.sort_unstable();
    Ok(tables)
}

/// Opens a Parquet file as a table, and adds a column for each partition folder between `root` and
/// the file. The paths of its embedded images are relative to `base`.
pub fn open(files: &Files, table: &Path, root: &Path, base: &Path) -> Result<Sheet, ImagesError> {
    let mut sheet = Sheet::open(files, table, true)?;
    let below = |folder: &Path| parent(table).strip_prefix(folder).unwrap_or(Path::new(""));
    let decode = |text| percent_decode_str(text).decode_utf8_lossy();
    for (column, value) in below(root).iter().filter_map(parse) {
        let cell = match value {
            "" | NULL_VALUE => Value::Null,
            _ => decode(value).into(),
        };
        sheet.add_constant_column(&decode(column), &cell);
    }
    sheet.prefix_images(below(base));
    Ok(sheet)
}
