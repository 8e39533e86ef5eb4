//! Reads a split whose Parquet files were indexed by their footers alone (`data.lazy_index`). Only
//! the number of samples is known in advance, and each sample is an image and a class. The same
//! holds for lazily indexed tar shards, so the WebDataset reader does the rest.

use std::path::{Path, PathBuf};

use convoy_common::task::{Field, FieldKind};

use super::footer::Columns;
use crate::images::error::{ImagesError, invalid, unusable};
use crate::images::layouts::table::splits::has_split_name;
use crate::images::layouts::{SplitRequest, field_aliases, webdataset};
use crate::images::samples::SampleList;
use crate::stream::shard_index::ShardIndex;

/// Reads the split, or returns `None` if the files have a full index and not a lazy one.
pub(super) fn read(
    request: &SplitRequest<'_>,
    tables: &[PathBuf],
) -> Result<Option<SampleList>, ImagesError> {
    let Some(columns) = common_columns(request, tables)? else {
        return Ok(None);
    };
    let is_lacking = |field: &&Field| !provides(&columns, field, request);
    if let Some(field) = request.task.fields().find(is_lacking) {
        let reason = invalid(format!(
            "the model needs {:?}, but data.lazy_index reads only the images and the classes \
                 in the column {:?}",
            field.name, columns.label
        ))
        .hint("remove data.lazy_index");
        return Err(unusable(request.path, reason));
    }
    if request.task.without_image {
        let reason =
            invalid("data.lazy_index requires a model that takes images").hint("remove that key");
        return Err(unusable(request.path, reason));
    }
    if let Some(name) = columns.names.iter().find(|name| has_split_name(name)) {
        request.files.audit.warn(format!(
            "the column {name:?} looks like a split column but is not used; to split the rows by it, set data.labels.split_column"
        ));
    }
    let mut list = webdataset::read_shards(request, tables)?;
    list.class_names = columns.class_names;
    Ok(Some(list))
}

pub(super) fn mixed_files_error(table: &Path) -> ImagesError {
    let reason = invalid("this dataset can't be indexed lazily").hint(
        "remove data.lazy_index. Lazy indexing needs the layout \"parquet\", separate files for \
         each split, the same columns in all files, and labels that are class indexes from 0",
    );
    unusable(table, reason)
}

/// The columns that all `tables` share. `None` if the files were not indexed by their footers.
fn common_columns(
    request: &SplitRequest<'_>,
    tables: &[PathBuf],
) -> Result<Option<Columns>, ImagesError> {
    let stream = request.files.streamed.as_ref();
    let Some(stream) = stream.filter(|_| request.spec.lazy_index) else {
        return Ok(None);
    };
    let mut common = None;
    // If a data check scanned only some files, assume that the labels are class indexes, since the
    // evidence for that may be in the other files.
    let mut has_class_indexes = request.files.is_sampled();
    for table in tables {
        request.files.progress().advance(0)?;
        request.files.audit.mark_used(table);
        match stream.read_index(table)? {
            ShardIndex::Footer(index) => {
                has_class_indexes |= index.has_class_indexes();
                // The first file sets the columns that all others must have.
                if *common.get_or_insert_with(|| index.columns.clone()) != index.columns {
                    return Err(mixed_files_error(table));
                }
            }
            // An empty index is the placeholder for a file that the data check did not scan.
            ShardIndex::Tar(tar) if tar.images.is_empty() => {}
            ShardIndex::Parquet(_)
            | ShardIndex::Tar(_)
            | ShardIndex::Counted(_)
            | ShardIndex::Divided(_)
            | ShardIndex::Raw(_) => return Ok(None),
        }
    }
    if !has_class_indexes {
        return Err(mixed_files_error(request.path));
    }
    Ok(common)
}

/// Whether the model's input or target `field` comes from the image or the label column, which are
/// all that a lazy index reads.
fn provides(columns: &Columns, field: &Field, request: &SplitRequest<'_>) -> bool {
    if field.kind != FieldKind::Class {
        return field.kind == FieldKind::View;
    }
    let is_named_by_spec = !request.spec.labels.columns.is_empty();
    let aliases = field_aliases(field, request.task);
    let found = aliases.iter().find(|name| columns.names.contains(name));
    is_named_by_spec || found == Some(&columns.label)
}
