//! The keys of `[data.pixels]` and `[data.masks]` that the files of a dataset need.

use std::path::PathBuf;

use convoy_common::spec::ImagesSpec;
use convoy_common::task::Task;

use crate::images::class_list::ClassList;
use crate::images::error::ImagesError;

/// Files from all over the training split; [`crate::files::read`] reads them.
pub(super) struct Examples<'a> {
    pub(super) images: Vec<PathBuf>,
    pub(super) masks: Vec<PathBuf>,
    pub(super) classes: Option<&'a ClassList>,
}

/// Sets the keys, and returns a sentence for each guess.
pub(super) fn suggest(
    examples: &Examples<'_>,
    _task: &Task,
    spec: &mut ImagesSpec,
) -> Result<Vec<String>, ImagesError> {
    let colours = examples.classes.iter().flat_map(|list| &list.colours);
    let colours = colours.filter(|_| !examples.masks.is_empty() && !examples.images.is_empty());
    let written = |[red, green, blue]: &[u8; 3]| format!("#{red:02x}{green:02x}{blue:02x}");
    spec.masks.palette = colours.map(written).collect();
    Ok(Vec::new())
}
