//! Tables that hold their images, as Hugging Face's Parquet files do.

use std::path::PathBuf;

use convoy_common::task::FieldKind;
use serde_json::Value;

use super::columns::Column;
use super::guess;
use super::profile::Profile;
use crate::files::audit;
use crate::images::error::{ImagesError, cut, listed, unusable};
use crate::images::layouts::{Request, parquet};
use crate::images::recognition::names::shown;
use crate::images::recognition::{Fit, Part, Survey};
use crate::images::samples::SampleList;
use crate::images::sheet::{Sheet, column_name};

/// The ways to read a series of shards, which `whole` names. Paths are from the survey's root.
pub(crate) fn parts(survey: &Survey<'_>, whole: &Part, shards: &[PathBuf]) -> Vec<Part> {
    let table = Profile::read_shards(survey, &whole.path, shards);
    let Some(table) = survey.readable(&whole.path, table) else {
        return Vec::new();
    };
    let parts = guess::parts(survey, &table, whole);
    if parts.iter().all(|part| part.fit > Fit::LastResort) {
        survey.notes.borrow_mut().push(format!(
            "the split {} has no labels, or the same in every row, and is left out; if that label is true, name the split in data.test in place of data.test_share, or in `convoy evaluate --data`",
            shown(&whole.path)
        ));
    }
    parts
}

/// Unpacks the columns that are read, and gives `list` the classes of this shard.
pub(super) fn prepare(
    sheet: &Sheet,
    image_column: Option<&String>,
    columns: &[Column],
    request: &Request<'_>,
    list: &mut SampleList,
) -> Result<(), ImagesError> {
    let (images, mut used) = (&sheet.types.images, Vec::from_iter(image_column.cloned()));
    for (field, column) in request.task.fields().zip(columns) {
        let is_class = matches!(field.kind, FieldKind::Class | FieldKind::Classes);
        if let Some(name) = column
            .name()
            .filter(|name| is_class && images.contains(name))
        {
            let reason = format!(
                "the column {} holds images, not classes; set model.task = \"segmentation\", or name another in data.labels.columns",
                cut(name)
            );
            return Err(unusable(&sheet.path, reason));
        }
        used.extend(column.names());
    }
    let is_named = request
        .spec
        .labels
        .image_column
        .as_deref()
        .map(column_name)
        .as_ref()
        == image_column;
    let unused = Vec::from_iter(images.iter().filter(|name| !used.contains(name)).cloned());
    if let Some(own) = image_column.filter(|_| !unused.is_empty() && !is_named) {
        audit::note(format!(
            "images come from the column {}, and those in {} are not used; data.labels.image_column chooses",
            cut(own),
            listed(&unused)
        ));
    }
    if !list.are_names {
        let names = used
            .iter()
            .find_map(|name| sheet.types.class_names.get(name));
        list.begin_shard(&sheet.path, names.map_or(&[], Vec::as_slice));
    }
    let last = images.iter().rposition(|name| used.contains(name));
    last.map_or(Ok(()), |last| parquet::unpack(&sheet.path, last + 1))
}

pub(super) fn image(cell: &Value) -> Result<PathBuf, &'static str> {
    let reason = "the row has no bytes of an image; remove it, or write the file again with the images embedded";
    cell.as_str().map(PathBuf::from).ok_or(reason)
}
