//! Recognises dataset *layouts*: the ways in which images and labels are arranged, such as class
//! folders or COCO. Each submodule recognises one layout from a [`Survey`], a listing of the
//! dataset's files. The readers of the layouts are in [`convoy_data::images::layouts`].

mod class_folders;
mod coco;
mod cvat;
mod label_studio;
mod packed;
mod paired;
mod table;
mod yolo;

use std::path::Path;

use convoy_data::{Files, ImagesError};

use crate::part::DatasetPart;
use crate::survey::Survey;

pub(crate) use packed::packed_layout;
pub(crate) use table::{embedded_parts, have_embedded_images};

/// Number of bytes read to detect a file's format.
const HEAD_BYTES: u64 = 64 << 10;

/// With fewer loose images than this, the archives in the folder are searched too.
const MAX_STRAY_IMAGES: usize = 10;

/// The ASCII characters at the start of a file, without leading whitespace.
fn read_head(files: &Files, path: &Path) -> String {
    let mut bytes = files.read(path, HEAD_BYTES).unwrap_or_default();
    // Dropping zero bytes makes this work for UTF-16 too.
    bytes.retain(|byte| byte.is_ascii() && *byte != 0);
    String::from_utf8_lossy(&bytes).trim_start().to_owned()
}

/// Returns the sets of labelled images that any layout finds.
pub(crate) fn find_parts(survey: &mut Survey<'_>) -> Result<Vec<DatasetPart>, ImagesError> {
    let mut parts = [
        packed::recognise_shards(survey),
        packed::recognise_parquet(survey),
    ]
    .concat();
    if parts.is_empty() && survey.images.len() < MAX_STRAY_IMAGES {
        survey.expand_archives()?;
    }
    let layouts = [
        table::recognise,
        coco::recognise,
        cvat::recognise,
        label_studio::recognise,
        paired::recognise,
        class_folders::recognise,
        paired::unlabelled,
    ];
    parts.extend(layouts.iter().flat_map(|recognise| recognise(survey)));
    Ok(parts)
}
