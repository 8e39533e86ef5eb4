//! Supports tables with embedded image bytes, such as Hugging Face's Parquet files. The images of
//! each file (a *shard*) are unpacked into an archive, and their cells then hold paths such as
//! `train.parquet.tar/00000007.jpg`.

use std::path::PathBuf;

use convoy_common::task::FieldKind;
use serde_json::Value;

use super::columns::FieldColumns;
use crate::images::error::{ImagesError, format_names, invalid, quote_truncated, unusable};
use crate::images::layouts::{SplitRequest, parquet};
use crate::images::samples::SampleList;
use crate::images::sheet::{Sheet, column_name};

/// Unpacks the image columns that are in use, and registers the shard's class names with `list`.
pub(super) fn prepare_shard(
    sheet: &Sheet,
    image_column: Option<&String>,
    columns: &[FieldColumns],
    request: &SplitRequest<'_>,
    list: &mut SampleList,
) -> Result<(), ImagesError> {
    let (images, mut used) = (&sheet.types.images, Vec::from_iter(image_column.cloned()));
    for (field, column) in request.task.fields().zip(columns) {
        let is_class = matches!(field.kind, FieldKind::Class | FieldKind::Classes);
        if let Some(name) = column
            .name()
            .filter(|name| is_class && images.contains(name))
        {
            let reason = invalid(format!(
                "the column {} holds images, not classes",
                quote_truncated(name)
            ))
            .hint(
                "set model.task = \"segmentation\", or choose another column in \
                     data.labels.columns",
            );
            return Err(unusable(&sheet.path, reason));
        }
        used.extend(column.names());
    }
    let configured = request.spec.labels.image_column.as_deref().map(column_name);
    let is_explicit = configured.as_ref() == image_column;
    let unused = Vec::from_iter(images.iter().filter(|name| !used.contains(name)).cloned());
    if let Some(used_column) = image_column.filter(|_| !unused.is_empty() && !is_explicit) {
        request.files.audit.warn(format!(
            "images are read from the column {}, and the images in {} are not used; set \
             data.labels.image_column to choose the column",
            quote_truncated(used_column),
            format_names(&unused)
        ));
    }
    // Unless the labels are names already, they may be indexes into this shard's own class list.
    if !list.labels_are_names {
        let names = used
            .iter()
            .find_map(|name| sheet.types.class_names.get(name));
        list.start_shard(&sheet.path, names.map_or(&[], Vec::as_slice));
    }
    // Columns are unpacked in order, so unpack all up to the last one in use.
    let last = images.iter().rposition(|name| used.contains(name));
    last.map_or(Ok(()), |last| {
        parquet::unpack(request.files, &sheet.path, last + 1)
    })
}

pub(super) fn image_path(cell: &Value) -> Result<PathBuf, &'static str> {
    let reason = "the row has no image bytes; remove the row, or write the file again with the images embedded";
    cell.as_str().map(PathBuf::from).ok_or(reason)
}
